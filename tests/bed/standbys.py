"""A stack with the ledger and a standby, as its user sees it."""

import contextlib
import json
import time
from datetime import datetime
from pathlib import Path
from typing import Any

from cluster import request
from host import execute
from registry import HERE
from servers import REGISTRY, Server
from waiting import DEADLINE, wait

PORT = 7100
VOLUMES = ["books_data", "books_more"]


def moment(point: dict[str, Any]) -> float:
    return datetime.fromisoformat(point["time"]).timestamp()


def check_copy(data: Path, more: Path) -> int:
    """Returns the last transfer of a copy, which must be sound. A damaged LMDB can crash its reader."""
    return int(execute(["python3", "-B", str(HERE / "ledger.py"), str(data), str(more)]))


class Books:
    """`user` runs swarmctl. The client calls the ledger through the servers."""

    def __init__(self, user: Server, servers: list[Server]) -> None:
        self.user, self.servers = user, servers
        # The times at which the client has seen transfers, with their numbers.
        self.acknowledged: list[tuple[float, int]] = []

    def ctl(self, arguments: str, check: bool = True) -> str:
        return self.user.run(f"mkdir -p /run/books; cd /run/books; swarmctl {arguments} 2>&1", check)

    def rows(self, arguments: str) -> list[Any]:
        return [json.loads(line) for line in self.user.run(f"swarmctl --format json {arguments}").splitlines()]

    def deploy(self, labels: dict[str, str], others: dict[str, Any] | None = None, **settings: object) -> str:
        ledger: dict[str, Any] = {
            "image": f"{REGISTRY}/ledger:1",
            "restart": "always",
            "ports": [f"{PORT}:{PORT}"],
            "volumes": ["data:/data", "more:/more"],
            "labels": {f"skep.volumes.{name}": value for name, value in labels.items()},
        }
        services: dict[str, Any] = {"ledger": ledger | settings} | (others or {})
        volumes: dict[str, object] = {mount.split(":")[0]: {} for it in services.values() for mount in it["volumes"]}
        self.user.run("mkdir -p /run/books")
        self.user.path("/run/books/compose.yaml").write_text(json.dumps({"services": services, "volumes": volumes}))
        return self.ctl("deploy")

    def status(self, through: Server) -> dict[str, Any]:
        found: dict[str, Any] = request(self.user.bed.client.connect(through.address, PORT, timeout=3), "/")
        self.acknowledged.append((time.time(), found["last"]))
        return found

    def watch(self) -> None:
        """Notes the last transfer, if the ledger answers."""
        for server in self.servers:
            with contextlib.suppress(OSError, AssertionError, ValueError):
                self.status(server)
                return

    def wait_started(self, through: Server, after: float) -> dict[str, Any]:
        """Waits for a ledger that has started after this time. Its check must have passed."""

        def started() -> dict[str, Any] | None:
            found = self.status(through)
            return found if found["started"] > after else None

        found = wait("a new ledger", started, 2 * DEADLINE, pause=0.3)
        assert not found["problem"], found
        return found

    def check_has(self, status: dict[str, Any], point: dict[str, Any]) -> None:
        """Checks that a ledger has started with each transfer that was acknowledged before a point."""
        before = [number for seen, number in self.acknowledged if seen < moment(point)]
        assert before and status["first"] >= before[-1] > 0, (status, before[-3:])

    def standby(self) -> dict[str, Any]:
        found: list[dict[str, Any]] = [it for it in self.rows("volume points books_data") if not it["replaced"]]
        assert found, "there is no standby"
        return found[0]

    def wait_point(self, seconds: float = DEADLINE) -> dict[str, Any]:
        """Waits for a point that is taken from now on, and returns its standby."""
        began = time.time()

        def new() -> dict[str, Any]:
            self.watch()
            standby = self.standby()
            assert standby.get("point") and moment(standby["point"]) > began, standby
            return standby

        return wait("a new point", new, seconds, pause=0.5)

    def server(self, node_id: str) -> Server:
        (name,) = [node["description"]["hostname"] for node in self.rows("node ls") if node["id"] == node_id]
        return next(server for server in self.servers if server.name == name)

    def ends(self) -> tuple[Server, Server]:
        """Waits for a new point, and returns the servers of the original and of the standby."""
        standby = self.wait_point()
        return self.server(standby["sourceNodeId"]), self.server(standby["nodeId"])

    def task(self) -> str:
        """Returns the ID of the ledger's task that should run."""
        tasks = self.rows("service ps books_ledger")
        (found,) = [task["id"] for task in tasks if task["desiredState"].lower() == "running"]
        return str(found)

    def copies(self) -> dict[str, str]:
        """Returns the status of each copy of the first volume by its node."""
        lines = self.user.run("swarmctl volume ls --format '{{.Name}}={{.Node}}={{.Status}}'").splitlines()
        return dict(line.split("=")[1:] for line in lines if line.startswith("books_data="))
