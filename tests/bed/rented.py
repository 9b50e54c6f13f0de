"""The cluster that users run: servers with systemd and disks of their own, which `swarmctl cluster setup` has joined."""

import json
import re
from typing import Any, Literal, NamedTuple

from bare import Bare, User
from disks import break_disk
from host import execute
from servers import REGISTRY, Bed
from waiting import wait

Role = Literal["leader", "follower", "worker", "all"]

DISK_BYTES = 3 << 30
# This stands in for the answer of systemd during a shutdown.
STOPPING = """#!/bin/sh
[ "$1" != is-system-running ] || { echo stopping; exit 1; }
exec /usr/bin/systemctl "$@"
"""


class Rented(Bare):
    """A server whose power cut loses the writes that no program has synchronised."""

    disk_bytes = DISK_BYTES

    def __hash__(self) -> int:
        return self.number

    def power_on(self) -> None:
        disk = self.directory / "disk.ext4"
        if not disk.exists():
            size = f"{self.disk_bytes >> 10}k"
            execute(["mkfs.ext4", "-q", "-m", "0", "-E", "lazy_journal_init=1", str(disk), size])
        wait("the end of the last mount", lambda: not execute(["losetup", "--associated", str(disk)]))
        super().power_on()

    def cut_power(self) -> None:
        self.run("ip link delete eth0")
        break_disk(self)
        self.halt()

    def shut_down(self) -> None:
        """Does what systemd does at a shutdown. A real one needs the emulated machine: see test_shutdown.py."""
        self.path("/usr/local/bin/systemctl").write_text(STOPPING)
        self.run("chmod +x /usr/local/bin/systemctl; systemctl stop swarmd; rm /usr/local/bin/systemctl")
        self.run("sync --file-system /var/lib")
        self.cut_power()

    def rows(self, arguments: str) -> list[Any]:
        return [json.loads(line) for line in self.run(f"swarmctl --format json {arguments}").splitlines()]

    def manager_address(self) -> str:
        """Returns the address of the manager with which the node has opened its last session."""
        return str(re.findall(r'session opened.*manager="?([\d.]+)', self.run("journalctl -o cat -u swarmd"))[-1])


class Process(NamedTuple):
    """The first process of a task."""

    task: str
    server: Rented
    pid: int
    start_time: str


def start_time(server: Rented, pid: int) -> str | None:
    try:
        return server.path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19]
    except OSError:
        return None


class RentedCluster:
    """Three managers and a worker."""

    def __init__(self, bed: Bed) -> None:
        self.bed, self.user = bed, User(bed)
        self.servers = [Rented(self.user, number) for number in (1, 2, 3, 4)]
        self.managers, self.worker = self.servers[:3], self.servers[3]
        # Each command has a time limit, and copying the programs takes long on a busy machine.
        for count in 3, 4:
            hosts = " ".join(server.name for server in self.servers[:count])
            self.user.swarmctl(f"cluster setup --env SWARM_INSECURE_REGISTRY={REGISTRY} {hosts}")

    def nodes(self, through: Rented) -> dict[Rented, Any]:
        rows = {row["description"]["hostname"]: row for row in through.rows("node ls")}
        return {server: rows[server.name] for server in self.servers}

    def state(self, server: Rented, through: Rented) -> str:
        return str(self.nodes(through)[server]["status"]["state"]).lower()

    def leader(self) -> Rented:
        nodes = self.nodes(self.managers[0])
        return next(server for server in self.managers if nodes[server]["managerStatus"].get("leader"))

    def wait_whole(self) -> None:
        """Waits until each manager answers and is reachable, and each node is ready."""

        def is_whole() -> bool:
            for manager in self.managers:
                nodes = self.nodes(manager)
                assert {node["status"]["state"].lower() for node in nodes.values()} == {"ready"}, nodes
                members = [nodes[other]["managerStatus"] for other in self.managers]
                assert {member["reachability"].lower() for member in members} == {"reachable"}, members
            return True

        wait("all nodes", is_whole, pause=1)

    def with_role(self, role: Role) -> list[Rented]:
        """Returns the servers with a role. The follower is the manager through which the worker is connected."""
        if role != "follower":
            return {"leader": [self.leader()], "worker": [self.worker], "all": self.servers}[role]

        def follower_of_worker() -> list[Rented]:
            found = [server for server in self.managers if server.address == self.worker.manager_address()]
            if found != [self.leader()]:
                return found
            sessions = self.worker.run("journalctl -u swarmd").count("session opened")
            self.worker.run("systemctl restart swarmd")
            wait("a session", lambda: self.worker.run("journalctl -u swarmd").count("session opened") > sessions)
            return []

        # The leader allows a node three registrations in eight seconds.
        return wait("a session through a follower", follower_of_worker, pause=3)

    def processes(self, count: int) -> set[Process]:
        """Waits until this many tasks run, and no other one should. Returns their processes."""
        through = self.managers[0]
        servers = {node["id"]: server for server, node in self.nodes(through).items()}

        def running() -> set[Process]:
            found = set()
            for task in through.rows("task ls"):
                if task["desiredState"].lower() in ("ready", "running"):
                    assert task["status"]["state"].lower() == "running", task["status"]
                    server, pid = servers[task["nodeId"]], task["status"]["container"]["pid"]
                    started = start_time(server, pid)
                    assert started, f"task {task['id']} has no process"
                    found.add(Process(task["id"], server, pid, started))
            assert len(found) == count, found
            return found

        return wait("all tasks", running, pause=1)
