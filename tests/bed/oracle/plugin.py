"""A volume plugin with the name in its first argument. Its volumes are directories, and it logs the calls for each."""

import json
import socketserver
import sys
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

HOME = Path("/var/lib/plugins", sys.argv[1])
mounted: set[str] = set()


def answer(method: str, request: dict[str, Any]) -> dict[str, Any]:
    if method in ("Activate", "Capabilities", "List"):
        return {"Implements": ["VolumeDriver"], "Capabilities": {"Scope": "global"}}
    volume = HOME / request["Name"]
    if method == "Create" and "fail" not in (request["Opts"] or {}):
        volume.mkdir(exist_ok=True)
    if not volume.exists():
        return {"Err": "the plugin has no such volume"}
    if method == "Mount":
        mounted.add(request["ID"])
    if method == "Unmount":
        mounted.remove(request["ID"])
    if method in ("Create", "Mount", "Unmount"):
        with Path(f"{volume}.calls").open("a") as calls:
            print(method, request.get("Opts") or "", file=calls)
    return {"Mountpoint": str(volume), "Volume": {"Name": volume.name}}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        result = answer(self.path.split(".")[-1], json.loads(body or "{}"))
        self.send_response_only(500 if "Err" in result else 200)
        self.end_headers()
        self.wfile.write(json.dumps(result).encode())


(HOME / "existing").mkdir(parents=True, exist_ok=True)
(HOME / "existing/file").write_text("from another node\n")
Path("/run/docker/plugins").mkdir(parents=True, exist_ok=True)
socketserver.ThreadingUnixStreamServer(f"/run/docker/plugins/{sys.argv[1]}.sock", Handler).serve_forever()
