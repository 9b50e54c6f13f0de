"""A shop that stores orders in PostgreSQL and counts visits in Redis.

It uses only the standard library, so it needs no image of its own. A real application would use database drivers.
"""

import hashlib
import hmac
import json
import secrets
import select
import signal
import socket
import socketserver
import threading
from base64 import b64decode, b64encode
from http.server import BaseHTTPRequestHandler
from pathlib import Path

TIMEOUT = 8
MAX_ITEM = 1000
# The lock keeps two replicas from creating the table at the same time.
SCHEMA = "SELECT pg_advisory_xact_lock(1); CREATE TABLE IF NOT EXISTS orders (id serial, item text)"


def count_visit() -> int:
    with socket.create_connection(("cache", 6379), TIMEOUT) as cache:
        cache.sendall(b"INCR visits\r\n")
        return int(cache.makefile().readline()[1:])


def prove_password(greeting: bytes, challenge: bytes) -> bytes:
    """Returns the client's final message of SCRAM-SHA-256 (RFC 5802)."""
    password = Path("/run/secrets/db_password").read_bytes().rstrip(b"\n")
    nonce, salt, rounds = (field[2:] for field in challenge.split(b","))
    salted = hashlib.pbkdf2_hmac("sha256", password, b64decode(salt), int(rounds))
    key = hmac.digest(salted, b"Client Key", "sha256")
    final = b"c=biws,r=" + nonce
    signature = hmac.digest(hashlib.sha256(key).digest(), b",".join([greeting, challenge, final]), "sha256")
    return final + b",p=" + b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True)))


def query(statement: str) -> object:
    """Runs a statement whose result is one JSON value."""
    with (
        socket.create_connection(("db", 5432), TIMEOUT) as db,
        db.makefile("rb") as replies,
    ):

        def exchange(tag: bytes, body: bytes, until: bytes) -> dict[bytes, bytes]:
            """Sends a message. Returns the last reply of each type."""
            db.sendall(tag + (len(body) + 4).to_bytes(4) + body)
            received: dict[bytes, bytes] = {}
            while until not in received and (head := replies.read(5)):
                received[head[:1]] = replies.read(int.from_bytes(head[1:]) - 4)
            if b"E" in received or until not in received:
                raise OSError(f"the database failed: {received.get(b'E')!r}")
            return received

        exchange(b"", b"\0\3\0\0user\0postgres\0\0", b"R")
        greeting = b"n=,r=" + secrets.token_hex().encode()
        first = b"n,," + greeting
        challenge = exchange(b"p", b"SCRAM-SHA-256\0" + len(first).to_bytes(4) + first, b"R")[b"R"][4:]
        exchange(b"p", prove_password(greeting, challenge), b"Z")
        return json.loads(exchange(b"Q", f"{SCHEMA}; {statement}\0".encode(), b"Z")[b"D"][6:])


class Handler(BaseHTTPRequestHandler):
    timeout = TIMEOUT

    def route(self) -> tuple[int, object]:
        match self.command, self.path:
            case "GET", "/health":
                return 200, "ok"
            case "GET", "/":
                return 200, {"visits": count_visit(), "served_by": socket.gethostname()}
            case "GET", "/orders":
                return 200, query("SELECT coalesce(json_agg(orders ORDER BY id), '[]') FROM orders")
            case "POST", "/orders":
                length = int(self.headers.get("Content-Length", 0))
                if not 0 < length <= MAX_ITEM:
                    return 400, f"an item has 1 to {MAX_ITEM} bytes"
                # Hexadecimal digits cannot inject SQL.
                item = f"convert_from(decode('{self.rfile.read(length).hex()}', 'hex'), 'UTF8')"
                return 201, query(f"INSERT INTO orders (item) VALUES ({item}) RETURNING to_json(orders)")
        return 404, "not found"

    def do_GET(self) -> None:
        try:
            status, value = self.route()
        except (OSError, ValueError) as error:
            self.log_error("%s", error)
            status, value = 503, str(error)
        body = json.dumps(value).encode() + b"\n"
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET


class Server(socketserver.ThreadingTCPServer):
    request_queue_size = 128
    timeout = 0.2


if __name__ == "__main__":
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    # After SIGTERM, the server still accepts the connections in its queue. Closing it waits for all open requests.
    with Server(("", 8000), Handler) as server:
        while not stopping.is_set() or select.select([server], [], [], 0)[0]:
            server.handle_request()
