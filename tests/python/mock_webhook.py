"""A webhook receiver that runs until the script exits. Uses only the standard library."""

import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def start_webhook(receive: Callable[[bytes], int | None]) -> int:
    """Returns the port. `receive` gets each request body and returns the status, or None for 204."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.send_response(receive(self.rfile.read(int(self.headers["Content-Length"]))) or 204)
            self.end_headers()

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port
