"""Imitates the webhooks of Discord and the Bot API of Telegram, and refuses what their documentation says they refuse.

It runs on a server of the bed, and logs each request in /run/chats/TOKEN. If TOKEN.word exists, it refuses messages with
that word, as a moderation rule does. If TOKEN.limit exists, it removes that file and refuses one message for that many seconds.
"""

import json
import re
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

PORT, DIRECTORY, CHAT = 8098, Path("/run/chats"), "-1001234"
# SUPPRESS_EMBEDS, SUPPRESS_NOTIFICATIONS and IS_COMPONENTS_V2.
DISCORD_FLAGS = 1 << 2 | 1 << 12 | 1 << 15


def length(text: str) -> int:
    """Counts UTF-16 code units, which is the stricter reading of "characters"."""
    return len(text.encode("utf-16-le")) // 2


def discord(text: str, fields: dict[str, Any]) -> str | None:
    if not text.strip():
        return "Cannot send an empty message"
    if length(text) > 2000:
        return "Must be 2000 or fewer in length."
    return "Invalid Form Body" if fields.get("flags", 0) & ~DISCORD_FLAGS else None


def telegram(text: str, fields: dict[str, Any]) -> str | None:
    if str(fields.get("chat_id")) != CHAT:
        return "Bad Request: chat not found"
    if not 1 <= length(text.strip()) <= 4096:
        return "Bad Request: message text is empty or too long"
    return "Bad Request: can't parse entities" if "parse_mode" in fields else None


class Chat(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        url = urlsplit(self.path)
        fields = json.loads(self.rfile.read(int(self.headers["content-length"]))) | dict(parse_qsl(url.query))
        if path := re.fullmatch(r"/api/(?:v\d+/)?webhooks/\d+/(\w+)(/slack)?", url.path):
            text, check = fields.get("text" if path[2] else "content", ""), discord
        elif path := re.fullmatch(r"/bot\d+:(\w+)/sendMessage", url.path):
            text, check = fields.get("text", ""), telegram
        else:
            self.answer(404, {})
            return
        log = DIRECTORY / path[1]
        word, limit = log.with_suffix(".word"), log.with_suffix(".limit")
        error = "blocked" if word.exists() and word.read_text() in text else check(text, fields)
        status, body = (400, {"description": error}) if error else (200, dict[str, Any](ok=True))
        if limit.exists():
            seconds = int(limit.read_text())
            limit.unlink()
            status, body = 429, {"retry_after": seconds - 0.5}
            body = body if check is discord else {"parameters": {"retry_after": seconds}}
        with log.open("a") as file:
            print(json.dumps({"status": status, "time": time.time(), "text": text, "fields": fields}), file=file)
        self.answer(status, body)

    def answer(self, status: int, body: dict[str, Any]) -> None:
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


if __name__ == "__main__":
    ThreadingHTTPServer(("", PORT), Chat).serve_forever()
