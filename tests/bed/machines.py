"""Machines with a Docker engine in the swarm and a Skep manager beside it, and the steps of a takeover."""

import re
from functools import partial

from cluster import ENGINE, Cluster, Node, lines_with
from waiting import wait

SKEP = "/run/swarmd-docker.sock"


def use(node: Node, socket: str) -> None:
    """Directs the clients of a machine to its engine or to its swarmd."""
    node.kind, node.api_socket = "stock" if socket == ENGINE else "docker", socket
    node.environment["DOCKER_HOST"] = f"unix://{socket}"


def add_manager(cluster: Cluster, node: Node) -> None:
    """Starts a Skep manager beside an engine of a Docker swarm."""
    node.settings |= {
        "SWARM_JOIN_ADDR": f"{cluster.manager.address}:2377",
        "SWARM_JOIN_TOKEN": cluster.api("swarm", ENGINE)["JoinTokens"]["Manager"],
        "SWARM_AVAILABILITY": "drain",
    }
    use(node, SKEP)
    node.start_swarmd()
    wait("the pair", lambda: "skep.machine.swarmd" in node.api(f"nodes/{node.name}")["Spec"]["Labels"])


def take_over(cluster: Cluster) -> None:
    """Runs the commands that `swarmctl takeover` prints."""

    def step() -> bool:
        text = cluster.manager.run("swarmctl takeover")
        for command in re.findall("swarmctl node demote .*", text):
            cluster.manager.run(command)
        return "complete" in text

    wait("the takeover", step, pause=1)
    for node in cluster.nodes:
        wait("a worker", partial(has_role, node, False))
    cluster.wait_ready()


def has_role(node: Node, is_manager: bool) -> bool:
    swarm = node.api("info", ENGINE)["Swarm"]
    return bool(swarm["LocalNodeState"] == "active" and swarm["ControlAvailable"] == is_manager)


def hand_back(cluster: Cluster, nodes: list[Node]) -> None:
    """Goes the way back of the manual."""
    ids = [cluster.api(f"nodes/{it.name}")["Spec"]["Labels"]["skep.machine.swarmd"] for it in nodes]
    cluster.manager.run(f"swarmctl node drain {' '.join(ids)}")
    for node in nodes:
        cluster.manager.run(f"swarmctl node promote --engine {node.name}")
        use(node, ENGINE)
        wait("a manager", partial(has_role, node, True))
    wait("all managers", lambda: len(lines_with(cluster.docker("node ls"), "(Reachable|Leader)")) == 2 * len(nodes))
    for node, swarmd in zip(nodes, ids, strict=True):
        wait("the end of swarmd", partial(node.run, "swarmd leave && echo left"))
        wait("its removal", partial(cluster.docker, f"node rm --force {swarmd}"))
    cluster.wait_ready()
