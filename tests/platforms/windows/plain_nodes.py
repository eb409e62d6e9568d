"""Two nodes of `covey.blocking` on Windows, in a program with a signal handler in C. Prints what arrives."""

import ctypes
import signal
import threading

import covey.blocking as covey

SIG_GET = 2
set_c_handler = ctypes.CDLL("ucrtbase").signal
set_c_handler.argtypes = ctypes.c_int, ctypes.c_void_p
set_c_handler.restype = ctypes.c_void_p
handler = ctypes.CFUNCTYPE(None, ctypes.c_int)(print)
set_c_handler(signal.SIGINT, handler)

options = {"secret": covey.Secret.generate(), "interface": "lo"}
with (
    covey.Node("a", **options) as a,
    covey.Node("b", **options) as b,
    b.subscribe("t") as numbers,
    b.serve("double", lambda call: 2 * call.value),
):
    a.wait_subscribed("t", timeout=60)
    a.publish("t", "alone")
    print(numbers.next(timeout=60).value)
    sending = threading.Thread(target=lambda: [a.publish("t", number) for number in range(2000)])
    sending.start()
    print(sum(numbers.next(timeout=60).value for _ in range(2000)))
    sending.join()
    a.wait_for_service("double", timeout=60)
    print([a.call("double", number, timeout=60) for number in range(3)])
print(set_c_handler(signal.SIGINT, SIG_GET) == ctypes.cast(handler, ctypes.c_void_p).value)
