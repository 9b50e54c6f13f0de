"""A web server that tells what has reached it: the request, its connection, an upload's digest, or a WebSocket's message."""

import hashlib
import json
import os
import signal
import socket
import socketserver
from base64 import b64encode
from http.server import BaseHTTPRequestHandler

# From RFC 6455.
WEBSOCKET = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def echo(self) -> None:
        """Returns each short frame."""
        self.send_response_only(101)
        accept = hashlib.sha1(self.headers["Sec-WebSocket-Key"].encode() + WEBSOCKET).digest()
        for name, value in ("Upgrade", "websocket"), ("Connection", "Upgrade"):
            self.send_header(name, value)
        self.send_header("Sec-WebSocket-Accept", b64encode(accept).decode())
        self.end_headers()
        while head := self.rfile.read(6):
            masked = self.rfile.read(head[1] & 127)
            text = bytes(byte ^ head[2 + index % 4] for index, byte in enumerate(masked))
            self.wfile.write(bytes([head[0], len(text)]) + text)

    def do_GET(self) -> None:
        if self.headers.get("Upgrade") == "websocket":
            self.close_connection = True
            return self.echo()
        digest, left = hashlib.sha256(), int(self.headers.get("Content-Length", 0))
        while left and (piece := self.rfile.read(min(left, 1 << 20))):
            digest.update(piece)
            left -= len(piece)
        facts = {"client": self.headers["X-Forwarded-For"], "digest": digest.hexdigest(), "name": os.getenv("NAME")}
        facts |= {"path": self.path, "headers": json.dumps(dict(self.headers)), "task": socket.gethostname()}
        facts |= {"port": str(self.connection.getsockname()[1]), "connection": str(self.client_address)}
        body = json.dumps(facts).encode()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    socketserver.ThreadingTCPServer.request_queue_size = 128
    socketserver.ThreadingTCPServer(("", int(os.getenv("PORT", "8000"))), Handler).serve_forever()
