"""`covey.blocking` on Windows: answers two questions, then passes messages between threads, and prints their sum."""

import threading

import covey.blocking as covey

with covey.Rep() as rep:
    print(rep.bind("tcp://127.0.0.1:*").rpartition(":")[2], flush=True)
    for _ in range(2):
        rep.send(rep.recv())
with covey.Push() as push, covey.Pull() as pull:
    push.connect(pull.bind("tcp://127.0.0.1:*"))
    sending = threading.Thread(target=lambda: [push.send(b"%d" % number) for number in range(2000)])
    sending.start()
    print(sum(int(pull.recv()) for _ in range(2000)))
    sending.join()
    try:
        pull.recv(timeout=0.1)
    except TimeoutError:
        print("nothing more")
