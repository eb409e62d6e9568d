"""Imports covey once, and forks a process for each Python program that `forking.py` requests.

The server's only argument is the descriptor of a socket. A request is a JSON object with four descriptors: the
program's standard streams, and a pipe that receives two lines, its process ID and its exit status.
"""

import atexit
import ctypes
import gc
import io
import json
import os
import runpy
import signal
import socket
import sys
from contextlib import suppress
from importlib import import_module
from types import ModuleType

_MODULES = (
    "covey.mesh.node",
    "covey.mesh.runtime",
    "covey.mesh.trust.secret",
    "covey.discovery.beacon.sealed",
    "covey.security.mesh_trust",
    "covey.tools.commands.agent",
    "covey.tools.commands.doctor",
    "covey.tools.doctor.network",
    "covey.tools.main",
    "covey.tools.options",
    "covey.tools.input",
)
_PACKAGES = ("aiohttp.web", "dns.message", "prometheus_client", "rich.console", "rich.table")
_MAX_REQUEST_SIZE = 1 << 17
_SET_PARENT_DEATH_SIGNAL = 1
_libc = ctypes.CDLL(None, use_errno=True)


def forget_packages(names):
    """Spare third-party modules the clean-up at exit, for which a child would copy the memory that it shares."""
    for name in names:
        sys.modules.pop(name, None)


def import_modules():
    third_party = []
    atexit.register(forget_packages, third_party)  # The first handler runs last.
    preload = import_module("covey.mesh.preload")
    for name in (*_MODULES, *preload.CONNECTING, *preload.PROTECTED, *preload.MDNS):
        import_module(name)
    for name in _PACKAGES:
        with suppress(ImportError):
            import_module(name)
    cleaned_up = {"__main__", "covey", *sys.stdlib_module_names}
    third_party.extend(name for name in sys.modules if name.partition(".")[0] not in cleaned_up)
    gc.freeze()  # A collection would make each child copy the memory that it shares.


def serve(requests):
    """Return a request and its descriptors in each child, and exit in the server once the socket is closed."""
    reports = {}

    def report_exits(*_):
        with suppress(ChildProcessError):
            while (child := os.waitpid(-1, os.WNOHANG))[0]:
                with suppress(BrokenPipeError), open(reports.pop(child[0]), "w") as report:
                    print(os.waitstatus_to_exitcode(child[1]), file=report)

    signal.signal(signal.SIGCHLD, report_exits)
    while True:
        request, descriptors, *_ = socket.recv_fds(requests, _MAX_REQUEST_SIZE, 4)
        if not request:
            sys.exit()
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
        if not (pid := os.fork()):
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
            for report in reports.values():
                os.close(report)
            return json.loads(request), descriptors
        reports[pid] = descriptors.pop()
        for descriptor in descriptors:
            os.close(descriptor)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])


def enter_host(pid):
    """Do what the prefix of `Host.command` does."""
    names = ("root", "ns/net", "ns/uts", "ns/mnt")
    root, *namespaces = opened = [os.open(f"/proc/{pid}/{name}", os.O_RDONLY) for name in names]
    for namespace in namespaces:
        if _libc.setns(namespace, 0):
            raise OSError(ctypes.get_errno(), "cannot enter the host's namespaces")
    os.fchdir(root)
    os.chroot(".")
    for descriptor in opened:
        os.close(descriptor)
    _libc.prctl(_SET_PARENT_DEATH_SIGNAL, signal.SIGKILL, 0, 0, 0)


def reopen_streams():
    """Create the standard streams as Python does at its start. The old ones remember the server's kind of file."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        old = getattr(sys, name)
        is_buffered = name == "stdin" or not old.write_through
        binary = open(number, f"{old.mode}b", -1 if is_buffered else 0, closefd=False)  # noqa: SIM115
        stream = io.TextIOWrapper(
            binary,
            old.encoding,
            old.errors,
            newline="\n",
            line_buffering=not old.write_through and (name == "stderr" or binary.isatty()),
            write_through=old.write_through,
        )
        stream.mode = old.mode
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def become(request, descriptors):
    os.setsid()
    for number, descriptor in enumerate(descriptors[:3]):
        os.dup2(descriptor, number)
        os.close(descriptor)
    reopen_streams()
    with open(descriptors[3], "w") as report:
        print(os.getpid(), file=report)
    enter_host(request["host"])
    os.chdir(request["cwd"])
    os.environ.clear()
    os.environ.update(request["env"])


def run(arguments):
    """Do what `python ARGUMENTS` does."""
    sys.orig_argv[1:] = arguments
    if arguments[0] == "-P":
        first, *arguments = arguments[1:]
    else:
        first, *arguments = arguments
        sys.path.insert(0, os.getcwd() if first in ("-c", "-m") else os.path.dirname(first))
    if first == "-c":
        sys.argv[:] = first, *arguments[1:]
        module = sys.modules["__main__"] = ModuleType("__main__")
        exec(arguments[0], vars(module))
    elif first == "-m":
        sys.argv[:] = arguments
        runpy.run_module(arguments[0], run_name="__main__", alter_sys=True)
    else:
        sys.argv[:] = first, *arguments
        runpy.run_path(first, run_name="__main__")


def main():
    import_modules()
    with socket.socket(fileno=int(sys.argv[1])) as requests:
        request, descriptors = serve(requests)
    become(request, descriptors)
    run(request["arguments"])


if __name__ == "__main__":
    main()
