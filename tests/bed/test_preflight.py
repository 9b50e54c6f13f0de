"""A release that can be known to be bad changes nothing, and a command outlasts an election.

All three nodes are managers. Only node2 runs its tasks in Docker.
"""

import itertools
import json
from collections.abc import Iterator
from typing import Any

import pytest
from cluster import PROBE_IMAGE, Cluster, lines_with
from host import PROBE
from laptops import Checkout
from servers import REGISTRY
from waiting import Load, wait

ONLY_KINDS = "oci+docker+oci"
PORT, TAKEN = 8000, 8001
NUMBERS = itertools.count(1)

BAD_RELEASES: dict[str, tuple[dict[str, Any], str]] = {
    "tag": ({"image": f"{PROBE_IMAGE}-mistyped"}, "mistyped"),
    "registry": ({"image": f"{REGISTRY.split(':')[0]}:1/app:2"}, "app:2"),
    "program": ({"command": "pyhton3 probe.py"}, "no program"),
    "user": ({"user": "nobody-at-all"}, "nobody-at-all"),
    "device": ({"devices": ["/dev/missing"]}, "/dev/missing"),
    "directory": (
        {"volumes": [{"type": "bind", "source": "/opt/missing", "target": "/m", "bind": {"create_host_path": False}}]},
        "/opt/missing",
    ),
    "log-driver": ({"logging": {"driver": "jornald"}}, "jornald"),
    "port": ({"ports": [f"{TAKEN}:{PROBE}"]}, f"port {TAKEN}"),
    "host-port": ({"ports": [{"published": TAKEN, "target": PROBE, "mode": "host"}]}, f"port {TAKEN}"),
    "address": ({"ports": [f"192.0.2.77:{PORT}:{PROBE}"]}, "192.0.2.77"),
    "memory": ({"mem_reservation": "9000g"}, "no node could run"),
    "architecture": ({"platform": "linux/s390x"}, "no node could run"),
}


@pytest.fixture(scope="module")
def cluster(booted: Cluster) -> Cluster:
    return booted.start(managers=3)


def service(node: str, **settings: object) -> dict[str, Any]:
    deploy = {"placement": {"constraints": [f"node.hostname == {node}"]}, "update_config": {"monitor": "100ms"}}
    return {"image": PROBE_IMAGE, "init": True, "deploy": deploy, **settings}


@pytest.fixture
def checkout(cluster: Cluster) -> Iterator[Checkout]:
    name = f"shop{next(NUMBERS)}"
    yield Checkout(cluster, name, "admin")
    cluster.manager.run(f"swarmctl stack rm --volumes --yes {name}", check=False)


@pytest.mark.parametrize("index", [0, 1], ids=["oci", "docker"])
def test_a_bad_release_fails_no_request(cluster: Cluster, checkout: Checkout, index: int) -> None:
    node = cluster.nodes[index]
    database = service(node.name, volumes=["data:/data"], ports=[f"{PORT}:{PROBE}"])

    def write(version: int, changes: dict[str, Any]) -> None:
        services = {"db": database | changes, "worker": service(node.name, environment=[f"VERSION={version}"])}
        checkout.write("compose.yaml", {"services": services, "volumes": {"data": {}}})

    write(1, {})
    checkout.run("deploy")
    node.start_probe(TAKEN)
    wait("the port", lambda: cluster.client.ask(node.address, PORT))
    before = [it["Version"] for it in cluster.api("services")]
    with Load(lambda: cluster.client.ask(node.address, PORT), pause=0.1):
        for name, (changes, words) in BAD_RELEASES.items():
            write(2, changes)
            refusal = checkout.run("deploy", 4)
            assert words in refusal and "No service was changed" in refusal, f"{name}: {refusal}"
    assert [it["Version"] for it in cluster.api("services")] == before
    assert not list(node.path("/var/lib/swarmd/worker/preflight").glob("*"))
    node.kill(f"probe-{TAKEN}")


def test_another_services_trouble_does_not_stop_a_release(cluster: Cluster, checkout: Checkout) -> None:
    def write(version: int, **changes: object) -> None:
        spread = {"replicas": 3, "placement": {"max_replicas_per_node": 1}, "update_config": {"monitor": "100ms"}}
        services = {
            "cache": service("node1", deploy=spread, **changes),
            "web": service("node1", environment=[f"VERSION={version}"], depends_on=["cache"], ports=[f"{PORT}:1"]),
        }
        checkout.write("compose.yaml", {"services": services})

    write(1)
    checkout.run("deploy")
    write(2, ports=[f"{PORT}:2"])
    assert lines_with(checkout.run("deploy web"), "warning", "both publish")
    write(3)
    checkout.run("node drain node3")
    try:
        cluster.tasks(f"{checkout.stack}_cache", 2)
        assert lines_with(checkout.run("deploy"), "warning", "is unchanged", "2 out of 3")
    finally:
        checkout.run("node activate node3")


def test_a_deploy_and_a_removal_outlast_an_election(cluster: Cluster, checkout: Checkout) -> None:
    services = {f"s{n}": service("node3", depends_on=[f"s{n - 1}"] * (n > 0), secrets=["key"]) for n in range(3)}
    checkout.write("compose.yaml", {"services": services, "secrets": {"key": {"file": "compose.yaml"}}})
    watcher = cluster.nodes[2]

    def leader() -> str:
        [node] = [it for it in watcher.api("nodes") if it["ManagerStatus"].get("Leader")]
        return str(node["Description"]["Hostname"])

    def restart_leader() -> None:
        node = next(it for it in cluster.nodes if it.name == wait("a leader", leader))
        node.kill("swarmd")
        node.start_swarmd()

    assert "runs revision 1" in checkout.disturb("deploy", "checking on the nodes", lambda _: restart_leader())
    cluster.wait_ready()
    checkout.write("compose.yaml", {"services": services, "secrets": {"key": {"file": "compose.yaml"}}, "x-new": 1})
    assert "runs revision 2" in checkout.disturb("deploy", "out of", lambda _: restart_leader())
    cluster.wait_ready()
    checkout.disturb("stack rm", "", lambda _: restart_leader())
    assert checkout.stack not in json.dumps(
        wait("the lists", lambda: [watcher.api("services"), watcher.api("secrets")])
    )
