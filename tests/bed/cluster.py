"""Clusters on a test bed. The stock `docker` client makes all changes. Polling uses the API, which is cheaper."""

import http.client
import json
import os
import re
import socket
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self
from urllib.parse import quote

from host import Host
from servers import REGISTRY, Bed, Server
from waiting import DEADLINE, wait

PROBE_IMAGE = f"{REGISTRY}/probe:1"
ENGINE = "/run/docker.sock"


def request(connection: socket.socket, path: str, body: str | None = None, host: str = "localhost") -> Any:
    """Sends a GET request, or POST if there is a body. Returns the JSON of the answer and closes the connection."""
    with connection:
        client = http.client.HTTPConnection(host)
        client.sock = connection
        client.request("GET" if body is None else "POST", path, body, {"Content-Type": "application/json"})
        response = client.getresponse()
        content = response.read()
    assert response.status < 300, f"{path}: {response.status} {content!r}"
    return json.loads(content)


def lines_with(text: str, *words: str) -> list[str]:
    """Returns the lines that contain all words, which are regular expressions."""
    return [line for line in text.splitlines() if all(re.search(rf"\b{word}\b", line) for word in words)]


class Node(Server):
    """A server of one of the kinds that README.md lists."""

    def __init__(self, bed: Bed, number: int, kind: str) -> None:
        super().__init__(bed, f"node{number}", number)
        self.kind = kind
        self.has_engine = kind in ("docker", "stock")
        self.engine_options = ""
        if kind == "package":
            assert os.getenv("SKEP_BED_EMULATED"), "servers with systemd run only in the emulated machine"
            self.environment["BED_SYSTEMD"] = "1"
        self.api_socket = ENGINE if kind == "stock" else "/run/swarmd-docker.sock"
        self.environment |= {"DOCKER_HOST": f"unix://{self.api_socket}", "REGISTRY": f"{REGISTRY}/"}
        # The content of /etc/default/swarmd. The daemon chooses its executor itself.
        self.settings = {"SWARM_STATE_DIR": "/var/lib/swarmd", "SWARM_INSECURE_REGISTRY": REGISTRY}

    def api(self, path: str, address: str | None = None, body: object = None) -> Any:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(DEADLINE)
            connection.connect(str(self.path(address or self.api_socket)))
            return request(connection, quote(f"/v1.41/{path}", safe="/?=&"), json.dumps(body) if body else None)

    def start_engine(self) -> None:
        if self.has_engine:
            # Tests read in the log what a member knows about the others.
            self.start_dockerd("--log-level info" if self.kind == "stock" else self.engine_options)

    def wait_for_plugin(self, name: str) -> None:
        """Waits for a volume plugin. An engine reports one only after it has asked it for its volumes."""
        wait(name, self.path(f"/run/docker/plugins/{name}.sock").exists)
        if self.has_engine:
            wait("the engine", lambda: self.api("volumes", ENGINE))

    def start_swarmd(self) -> None:
        """Starts swarmd when the engine is ready, as the systemd unit does."""
        if self.has_engine:
            wait("the engine", lambda: self.api("info", ENGINE))
        if self.kind == "package":
            self.install()
        elif self.kind != "stock":
            self.run("mkdir -p -m 700 /var/lib/swarmd")
            self.start("swarmd", f"env {' '.join(map('='.join, self.settings.items()))} swarmd")

    def install(self) -> None:
        """Installs and enables the package, unless the server has it already. systemd starts it at each later boot."""
        wait("systemd", lambda: self.run("systemctl is-active multi-user.target"))
        self.start("swarmd", "journalctl --follow --output cat --unit swarmd")
        if not self.path("/etc/default/swarmd").exists():
            # The server has the packages of its host.
            self.run("mkdir -p /var/lib/dpkg/info /var/lib/dpkg/updates")
            self.path("/var/lib/dpkg/status").write_bytes(Path("/var/lib/dpkg/status").read_bytes())
            self.run(f"dpkg --no-triggers --install {os.environ['SKEP_BED_PACKAGE']}")
            self.path("/etc/default/swarmd").write_text("".join(f"{a}={b}\n" for a, b in self.settings.items()))
            self.run("systemctl enable --now swarmd")

    def namespaces(self) -> list[str]:
        """Returns the files of Skep's network namespaces."""
        mounts = [line.split() for line in (self.proc / "mounts").read_text().splitlines()]
        return [it[1] for it in mounts if it[2] == "nsfs" and it[1].startswith("/run/skep/")]


@dataclass
class Task(Host):
    """A running container of a service."""

    id: str
    name: str
    node: Node
    # The address on each network, by the name of the network.
    addresses: dict[str, str]


class Cluster:
    """Booted nodes, which a test can prepare before it calls `start`. The first nodes are the managers.

    The kind is that of all nodes, or one for each, such as `oci+stock`.
    """

    def __init__(self, bed: Bed, kind: str, size: int = 3) -> None:
        self.bed, self.client, self.kind = bed, bed.client, kind
        kinds = kind.split("+") if "+" in kind else [kind] * size
        self.nodes = [Node(bed, number, it).boot() for number, it in enumerate(kinds, 1)]
        self.manager = self.nodes[0]
        self.api = self.manager.api

    def start(self, managers: int = 1, join_options: str = "") -> Self:
        for node in self.nodes:
            node.start_engine()
        self.manager.start_swarmd()
        port = 2377 if self.manager.kind == "stock" else 4242
        if self.manager.kind == "stock":
            self.docker(f"swarm init --advertise-addr {self.manager.address}")
        tokens = wait("the manager", lambda: self.api("swarm"))["JoinTokens"]
        for node in self.nodes[1:]:
            token = tokens["Manager" if node.number <= managers else "Worker"]
            node.settings |= {"SWARM_JOIN_ADDR": f"{self.manager.address}:{port}", "SWARM_JOIN_TOKEN": token}
            node.start_swarmd()
            if node.kind == "stock":
                node.run(f"docker swarm join {join_options} --token {token} {self.manager.address}:{port}")
        self.wait_ready()
        return self

    def wait_ready(self) -> None:
        wait("all nodes", lambda: [it["Status"]["State"] for it in self.api("nodes")] == ["ready"] * len(self.nodes))

    def power_cycle(self) -> None:
        """Cuts the power of all nodes, and boots them again."""
        for step in Node.cut_power, Node.boot, Node.start_engine, Node.start_swarmd:
            for node in self.nodes:
                step(node)

    def docker(self, arguments: str, check: bool = True) -> str:
        return self.manager.run(f"docker {arguments}", check)

    def findings(self, *words: str) -> list[str]:
        """Returns the lines of `swarmctl doctor` that contain all words."""
        report = self.manager.run("swarmctl doctor", check=False)
        # Failed tests print all logs.
        (self.manager.directory / "doctor.log").write_text(report)
        return lines_with(report, *words)

    def deploy(self, stack: str, services: dict[str, Any], networks: dict[str, Any] | None = None) -> None:
        content = {"version": "3.8", "services": services, "networks": networks or {}}
        self.manager.path("/run/stack.yaml").write_text(json.dumps(content))
        self.docker(f"stack deploy -c /run/stack.yaml {stack}")

    def remove(self, stack: str) -> None:
        self.docker(f"stack rm {stack}")
        wait("the removal", lambda: not any(it["Name"].startswith(f"{stack}_") for it in self.api("networks")))

    def update(self, service: str) -> None:
        """Replaces all tasks of a service."""
        old = {task.id for task in self.tasks(service)}
        # The request fails if the manager changes the service at the same time.
        wait("the update", lambda: self.docker(f"service update --detach --force {service}"))
        wait("new tasks", lambda: old.isdisjoint(task.id for task in self.tasks(service, len(old))))

    def tasks(self, service: str, count: int | None = None) -> list[Task]:
        """Waits until exactly `count` tasks run, by default the wanted number. Returns them, sorted by node."""
        mode = self.api(f"services/{service}")["Spec"]["Mode"]
        count = count or mode.get("Replicated", {}).get("Replicas", len(self.nodes))
        names = {node.name: node for node in self.nodes}
        nodes = {it["ID"]: names[it["Description"]["Hostname"]] for it in self.api("nodes")}

        def running() -> list[Any]:
            listed = self.api(f'tasks?filters={{"service":["{service}"]}}')
            found = [it for it in listed if it["Status"]["State"] == "running"]
            assert [it["DesiredState"] for it in found] == ["running"] * count, [it["Status"] for it in listed]
            return found

        tasks = []
        for task in wait(f"{count} tasks of {service}", running):
            node = nodes[task["NodeID"]]
            proc = node.path(f"/proc/{task['Status']['ContainerStatus']['PID']}")
            name = f"{service}.{task.get('Slot') or task['NodeID']}.{task['ID']}"
            attached = [it for it in task.get("NetworksAttachments", []) if it.get("Addresses")]
            addresses = {it["Network"]["Spec"]["Name"]: it["Addresses"][0].split("/")[0] for it in attached}
            tasks.append(Task(proc, task["ID"], name, node, addresses))
        return sorted(tasks, key=lambda task: task.node.number)

    def virtual_ip(self, service: str, network: str) -> str:
        network_id = self.api(f"networks/{network}")["Id"]
        addresses = wait("a virtual IP", lambda: self.api(f"services/{service}")["Endpoint"].get("VirtualIPs"))
        return next(str(it["Addr"]).split("/")[0] for it in addresses if it["NetworkID"] == network_id)
