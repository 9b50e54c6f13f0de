"""Receivers of notifications on a server of the bed."""

import json
import shlex
from typing import Any

import chats
from registry import HERE
from servers import Server
from waiting import wait

NTFY = HERE.parents[1] / "target/ntfy/bin/ntfy"
# Logs each request in a file that is named after the end of its path. Another file may have the status, or `hang`.
HOOKS = """
import http.server, pathlib, threading
class Hook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        log = pathlib.Path("/run/hooks", self.path.rpartition("/")[2])
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        answer = log.with_suffix(".answer")
        status = answer.read_text() if answer.exists() else "200"
        if status == "hang":
            threading.Event().wait()
        if status == "200":
            with log.open("ab") as file:
                file.write((body or b"null") + b"\\n")
        self.send_response(int(status))
        self.end_headers()
    do_GET = do_POST
http.server.ThreadingHTTPServer(("", 8099), Hook).serve_forever()
"""


class Hooks:
    """Webhooks and monitors, each with a name."""

    SECRET = "s3cr3t-p4th"

    def __init__(self, server: Server) -> None:
        self.server = server
        server.run("mkdir /run/hooks")
        server.path("/run/hooks/serve.py").write_text(HOOKS)
        server.start("hooks", "python3 /run/hooks/serve.py")
        wait("the hooks", lambda: server.run("curl --silent --fail http://127.0.0.1:8099/ready") == "")

    def url(self, name: str) -> str:
        return f"http://{self.server.address}:8099/{self.SECRET}/{name}"

    def set_answer(self, name: str, status: str) -> None:
        self.server.path(f"/run/hooks/{name}.answer").write_text(status)

    def bodies(self, name: str) -> list[Any]:
        return [json.loads(line) for line in self.server.path(f"/run/hooks/{name}").read_text().splitlines()]


class Chats:
    """Channels of Discord and Telegram, each with a name. `chats.py` describes their rules."""

    def __init__(self, server: Server) -> None:
        self.server, self.origin = server, f"http://{server.address}:{chats.PORT}"
        server.run(f"mkdir {chats.DIRECTORY}")
        server.start("chats", f"python3 -B {shlex.quote(chats.__file__)}")
        wait("the chats", lambda: server.run(f"curl --silent --data {{}} {self.origin}") == "{}")

    def discord(self, name: str) -> str:
        return f"{self.origin}/api/webhooks/1/{name}"

    def telegram(self, name: str, chat: str = chats.CHAT) -> str:
        return f"'{self.origin}/bot1:{name}/sendMessage?chat_id={chat}'"

    def set_rule(self, name: str, rule: str, value: object) -> None:
        self.server.path(f"{chats.DIRECTORY}/{name}.{rule}").write_text(str(value))

    def requests(self, name: str) -> list[Any]:
        return [json.loads(line) for line in self.server.path(f"{chats.DIRECTORY}/{name}").read_text().splitlines()]

    def alerts(self, name: str) -> list[Any]:
        """Returns the accepted requests after the test."""
        return [request for request in self.requests(name) if request["status"] == 200][1:]


class Ntfy:
    """A real ntfy with one topic."""

    def __init__(self, server: Server) -> None:
        self.server, self.url = server, f"http://{server.address}:2586/{Hooks.SECRET}"
        server.start("ntfy", f"{shlex.quote(str(NTFY))} serve --listen-http :2586 --visitor-request-limit-burst 9999")
        wait("ntfy", lambda: self.messages() == [])

    def messages(self) -> list[Any]:
        lines = self.server.run(f"curl --silent --fail '{self.url}/json?poll=1'").splitlines()
        return [json.loads(line) for line in lines]
