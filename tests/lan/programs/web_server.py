"""Answers HTTP at port 8080 with its host name. SIGUSR1 makes `/health` fail, and SIGTERM ends it at once."""

import os
import signal
import socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    is_ill = False

    def do_GET(self):
        body = b"requests 1\n" if self.path == "/metrics" else socket.gethostname().encode()
        self.send_response(503 if self.is_ill and self.path == "/health" else 200)
        self.send_header("Content-Type", "text/plain")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


if __name__ == "__main__":
    signal.signal(signal.SIGUSR1, lambda *_: setattr(Handler, "is_ill", not Handler.is_ill))
    server = ThreadingHTTPServer(("", 8080), Handler)
    print(os.getpid(), flush=True)
    server.serve_forever()
