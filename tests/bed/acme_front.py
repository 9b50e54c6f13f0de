"""A front for Pebble with what Debian's version lacks: ARI (RFC 9773), overload, and Boulder's rule for contacts."""

import http.client
import json
import socket
import ssl
import subprocess
import threading
import time
from base64 import urlsafe_b64decode, urlsafe_b64encode
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from authority import CERTIFICATE, KEY, Authority
from servers import SWITCH

PORT = 14100
ORIGIN = f"https://{SWITCH}:{PORT}"


@dataclass
class Answer:
    status: int
    body: bytes
    headers: dict[str, str] = field(default_factory=dict)


@dataclass
class Issued:
    """A certificate, with its suggested window and the times of the requests for that."""

    account: str
    window: tuple[int, int]
    checks: list[float] = field(default_factory=list)
    replaced_at: float | None = None


def problem(status: int, kind: str, detail: str) -> Answer:
    body = json.dumps({"type": f"urn:ietf:params:acme:error:{kind}", "detail": detail, "status": status})
    return Answer(status, body.encode(), {"Content-Type": "application/problem+json"})


def decode(text: str) -> Any:
    return json.loads(urlsafe_b64decode(text + "==") or "{}")


def identify(chain: bytes) -> str:
    """Returns the ARI identifier of the first certificate."""
    command = ["openssl", "x509", "-noout", "-serial", "-ext", "authorityKeyIdentifier"]
    words = subprocess.run(command, input=chain, capture_output=True, check=True).stdout.decode().split()
    serial = int(words[0].removeprefix("serial="), 16)
    parts = [bytes.fromhex(words[-1].replace(":", "")), serial.to_bytes(serial.bit_length() // 8 + 1)]
    return ".".join(urlsafe_b64encode(part).decode().rstrip("=") for part in parts)


class Front:
    """Serves on the switch, in threads of the test."""

    def __init__(self, authority: Authority) -> None:
        self.authority, self.url = authority, f"{ORIGIN}/dir"
        # The window of the next certificate, in seconds after its issuance.
        self.window = (60 * 86400, 62 * 86400)
        # The next requests get these answers.
        self.refusals: list[Answer] = []
        self.refuses_replacements = False
        self.requests: list[float] = []
        self.certificates: dict[str, Issued] = {}
        self.replacements: dict[str, str] = {}
        front = self

        class Handler(BaseHTTPRequestHandler):
            def serve(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                answer = front.answer(self.command, self.path, dict(self.headers), body)
                self.send_response(answer.status)
                for name, value in (answer.headers | {"Content-Length": str(len(answer.body))}).items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(answer.body if self.command != "HEAD" else b"")

            do_GET = do_HEAD = do_POST = serve

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(CERTIFICATE, KEY)
        self.server = ThreadingHTTPServer((SWITCH, PORT), Handler, bind_and_activate=False)
        self.server.socket.close()
        listener = authority.bed.switch.inside(lambda: socket.create_server((SWITCH, PORT)))
        self.server.socket = context.wrap_socket(listener, server_side=True)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.server.shutdown()
        self.server.server_close()

    def answer(self, method: str, path: str, headers: dict[str, str], body: bytes) -> Answer:
        self.requests.append(time.time())
        if self.refusals:
            return self.refusals.pop(0)
        if path == "/welcome":
            return Answer(200, b"<html>Welcome</html>")
        if path.startswith("/renewal-info/"):
            return self.renewal_info(path.removeprefix("/renewal-info/"))
        signed = json.loads(body or "{}")
        account, payload = decode(signed.get("protected", "")).get("kid", ""), decode(signed.get("payload", ""))
        if any(contact.endswith("@example.com") for contact in payload.get("contact") or []):
            return problem(400, "invalidContact", 'contact email has forbidden domain "example.com"')
        if (replaces := payload.get("replaces")) and (refusal := self.replace(replaces, account)):
            return refusal
        answer = self.forward(method, path, headers, body)
        order = answer.headers.get("Location", ORIGIN + path)
        if replaces:
            self.replacements[order] = replaces
        if path == "/dir":
            answer.body = json.dumps(json.loads(answer.body) | {"renewalInfo": f"{ORIGIN}/renewal-info"}).encode()
        elif order in self.replacements:
            answer.body = json.dumps(json.loads(answer.body) | {"replaces": self.replacements[order]}).encode()
        elif answer.body.startswith(b"-----BEGIN"):
            now = int(time.time())
            self.certificates[identify(answer.body)] = Issued(account, (now + self.window[0], now + self.window[1]))
        return answer

    def renewal_info(self, identifier: str) -> Answer:
        if not (issued := self.certificates.get(identifier)):
            return problem(404, "malformed", "no such certificate")
        issued.checks.append(time.time())
        start, end = (time.strftime("%FT%TZ", time.gmtime(moment)) for moment in issued.window)
        body = json.dumps({"suggestedWindow": {"start": start, "end": end}})
        return Answer(200, body.encode(), {"Retry-After": "21600"})

    def replace(self, identifier: str, account: str) -> Answer | None:
        if not (issued := self.certificates.get(identifier)):
            return problem(404, "malformed", "no such certificate")
        if issued.account != account:
            return problem(403, "unauthorized", "another account has ordered the certificate")
        if issued.replaced_at or self.refuses_replacements:
            return problem(409, "alreadyReplaced", "the certificate already has a replacement order")
        issued.replaced_at = time.time()
        return None

    def forward(self, method: str, path: str, headers: dict[str, str], body: bytes) -> Answer:
        """Keeps the header Host, from which Pebble makes its URLs."""
        client, context = http.client.HTTPConnection(SWITCH), ssl.create_default_context(cafile=CERTIFICATE)
        connection = self.authority.bed.switch.connect(SWITCH, self.authority.port)
        with context.wrap_socket(connection, server_hostname=SWITCH) as client.sock:
            client.request(method, path, body or None, headers)
            answer = client.getresponse()
            kept = {name: value for name, value in answer.getheaders() if name != "Transfer-Encoding"}
            return Answer(answer.status, answer.read(), kept)
