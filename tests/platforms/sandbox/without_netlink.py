"""Runs a program that may not use netlink: `without_netlink.py ERROR COMMAND...`.

`ERROR` is the errno that its calls fail with: 97 as in a systemd service with `RestrictAddressFamilies=`, 13 as on
Android. It replaces this process.
"""

import ctypes
import os
import platform
import struct
import sys

SOCKET = {"x86_64": 41, "aarch64": 198}
"""Number of the system call `socket`."""
NETLINK = 16
NO_NEW_PRIVILEGES, SECCOMP, FILTER = 38, 22, 2
LOAD, IS_EQUAL, RETURN = 0x20, 0x15, 0x06  # instructions of classic BPF
ALLOWED, REFUSED = 0x7FFF0000, 0x00050000

number = int(sys.argv[1])
code = [
    (LOAD, 0, 0, 0),  # the call
    (IS_EQUAL, 0, 3, SOCKET[platform.machine()]),
    (LOAD, 0, 0, 16),  # its first argument
    (IS_EQUAL, 0, 1, NETLINK),
    (RETURN, 0, 0, REFUSED | number),
    (RETURN, 0, 0, ALLOWED),
]
program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in code))
filter_ = struct.pack("@HP", len(code), ctypes.addressof(program))
libc = ctypes.CDLL(None)
assert libc.prctl(NO_NEW_PRIVILEGES, 1, 0, 0, 0) == 0
assert libc.prctl(SECCOMP, FILTER, filter_, 0, 0) == 0
os.execvp(sys.argv[2], sys.argv[2:])
