"""The shop, and stacks whose services run probe.py."""

import json
import os
from collections.abc import Callable
from functools import partial
from typing import Any

from cluster import PROBE_IMAGE, Cluster, Task, lines_with, request
from host import PROBE, Answer
from registry import SHOP
from servers import Server
from waiting import DEADLINE, wait

# The published ports of the stack `lab`.
ECHO, SINGLE, IPV4_ONLY = 8000, 8001, 8002

# Changes to the shop for kernels without IPVS. The engine on the third node then runs a task but balances nothing.
WITHOUT_IPVS = {
    "web": {"deploy": {"placement": {"constraints": ["node.hostname != node3"]}}},
    "app": {"deploy": {"placement": {"constraints": ["node.hostname != node2"]}}},
    "db": {"deploy": {"endpoint_mode": "dnsrr"}},
    "cache": {"deploy": {"endpoint_mode": "dnsrr"}},
}
# In the emulated machine, one health check takes about as long as the usual interval.
RARE_CHECKS = {name: {"healthcheck": {"interval": "20s"}} for name in ("web", "app")}


def probe(node: str | None = None, port: int | None = None, **settings: object) -> dict[str, Any]:
    """Returns a service with a task on one node, or on each. It publishes `port` for TCP and UDP."""
    return {
        "image": PROBE_IMAGE,
        "environment": {"TASK": "{{.Task.ID}}"},
        "deploy": {"placement": {"constraints": [f"node.hostname == {node}"]}} if node else {"mode": "global"},
        "ports": [f"{port}:{PROBE}/tcp", f"{port}:{PROBE}/udp"] if port else [],
        **settings,
    }


def create_probe(cluster: Cluster, name: str, options: str, check: bool = True) -> str:
    """Creates a service outside of a stack. Returns the output, with the warnings that `stack deploy` would omit."""
    return cluster.docker(
        f"service create -d --name {name} -e 'TASK={{{{.Task.ID}}}}' {options} {PROBE_IMAGE} 2>&1", check
    )


def wait_warning(cluster: Cluster, options: str, *words: str) -> None:
    """Creates and removes a service until it causes a warning. A node may report its problems only after it is ready."""

    def is_warned() -> bool:
        output = create_probe(cluster, "warned", options)
        cluster.docker("service rm warned")
        assert lines_with(output, *words), output
        return True

    wait(f"a warning with {words}", is_warned, pause=1)


def responders(ask: Callable[[], Answer]) -> set[str]:
    """Returns the tasks that answer. A random choice among three tasks misses one with a probability below 1e-10."""
    return {ask().task for _ in range(60)}


def wait_served(ask: Callable[..., Answer], tasks: list[Task]) -> None:
    """Waits until exactly these tasks answer."""

    def is_served() -> bool:
        found = responders(partial(ask, timeout=1))
        assert found == {task.id for task in tasks}, f"the answers came from {found}"
        return True

    wait(f"answers from {[task.name for task in tasks]}", is_served)


class Lab:
    """The stack `lab`, which most tests of the network share."""

    def __init__(self, cluster: Cluster) -> None:
        services = {
            "echo": probe(port=ECHO, networks={"front": {"aliases": ["mirror"]}, "back": {"aliases": ["rear"]}}),
            "single": probe("node3", SINGLE, networks=["front"]),
            "plain": probe(networks=["front"], deploy={"replicas": 2, "endpoint_mode": "dnsrr"}),
            "inner": probe("node2", networks=["back"]),
            "stranger": probe("node3", 8003, networks=["other"]),
        }
        services["single"]["ports"].append(f"{IPV4_ONLY}:{PROBE + 1}")
        cluster.deploy("lab", services, {"front": {"attachable": True}, "back": {"internal": True}, "other": {}})
        self.echo, self.plain = cluster.tasks("lab_echo"), cluster.tasks("lab_plain")
        [self.single], [self.inner] = cluster.tasks("lab_single"), cluster.tasks("lab_inner")
        [self.stranger] = cluster.tasks("lab_stranger")
        self.echo_ip = cluster.virtual_ip("lab_echo", "lab_front")
        self.single_ip = cluster.virtual_ip("lab_single", "lab_front")
        for task in [*self.echo, *self.plain, self.single, self.inner, self.stranger]:
            wait(f"the program of {task.name}", partial(task.ask, "127.0.0.1"))
        # Once each node knows all tasks, the tests need no retries.
        counts = {"echo": 3, "plain": 2, "single": 1, "inner": 1}
        wait(
            "all names",
            lambda: all(len(it.dig(f"tasks.{name}")) >= counts[name] for it in self.echo for name in counts),
        )


class Shop:
    """The example, deployed as its README says. The first node has the databases."""

    file = SHOP / "compose.yaml"

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.entrances, files = cluster, cluster.nodes, f"-c '{self.file}'"
        if cluster.nodes[-1].kind == "stock" and not os.getenv("SKEP_BED_EMULATED"):
            cluster.manager.path("/run/more.yaml").write_text(json.dumps({"version": "3.8", "services": WITHOUT_IPVS}))
            self.entrances, files = cluster.nodes[:-1], f"{files} -c /run/more.yaml"
        elif cluster.kind == "package":
            cluster.manager.path("/run/more.yaml").write_text(json.dumps({"version": "3.8", "services": RARE_CHECKS}))
            files = f"{files} -c /run/more.yaml"
        # The request fails if the manager changes the node at the same time.
        wait("the label", lambda: cluster.docker("node update --label-add shop=data node1"))
        cluster.manager.run("echo beeswax | docker secret create shop_db_password -")
        cluster.docker(f"stack deploy {files} shop")
        self.wait_open()

    def call(self, node: Server, path: str = "/", body: str | None = None) -> Any:
        """Sends a request from the client to the port of a node, on a new connection."""
        return request(self.cluster.client.connect(node.address, 8080), path, body)

    def wait_open(self) -> None:
        calls = [(node, path) for node in self.entrances for path in ["/", "/orders"]] * 4
        wait("the shop", lambda: [self.call(*it) for it in calls], 2 * DEADLINE, pause=0.5)
        for service in "web", "app", "db", "cache":
            self.cluster.tasks(f"shop_{service}")
