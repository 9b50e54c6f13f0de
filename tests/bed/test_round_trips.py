"""A client that reads a service and writes it back changes nothing, whoever has stored it and whoever leads."""

import json
import socket
from functools import partial
from typing import Any

import pytest
from cluster import PROBE_IMAGE, Cluster, Node, lines_with, request
from servers import Bed
from stacks import create_probe
from waiting import wait

# The options of `docker service create`. Settings that are only partly given have several stored forms.
OPTIONS = [
    "",
    "--health-cmd true --health-interval 2s",
    "--health-retries 2",
    "--no-healthcheck",
    "--restart-condition on-failure --restart-delay 0s --stop-grace-period 0s",
    "--update-parallelism 0 --update-monitor 0s --rollback-delay 1s",
    "--limit-pids 9 --reserve-memory 8m --generic-resource gpu=1 --oom-score-adj 5 --ulimit nofile=9:9",
    "--mount type=tmpfs,dst=/a --mount type=tmpfs,dst=/b,tmpfs-size=1m --mount src=v,dst=/c,volume-nocopy",
    "--mount type=bind,src=/etc,dst=/d,ro,bind-recursive=writable --mount src=v,dst=/e,volume-subpath=f",
    "--mount type=bind,src=/etc,dst=/d,bind-propagation=rslave,consistency=cached",
    "--dns-search a.test --host a:10.0.0.1 --sysctl net.core.somaxconn=9 --cap-drop ALL --init=false --group 7",
    "--secret key --config motd --log-driver none --placement-pref spread=node.labels.a --replicas-max-per-node 3",
    "--network name=net,alias=a --endpoint-mode dnsrr --publish mode=host,target=80",
]


def call(node: Node, version: str, path: str, body: Any = None) -> Any:
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(str(node.path(node.api_socket)))
    return request(connection, f"/v{version}/{path}", None if body is None else json.dumps(body))


def create(node: Node, prefix: str) -> None:
    """Creates services whose tasks find no node. These are replaced after a change like any other."""
    for number, options in enumerate(OPTIONS):
        node.run(
            f"docker service create -d --name {prefix}{number} --constraint node.hostname==none {options} {PROBE_IMAGE}"
        )


def write_back(node: Node, version: str) -> None:
    """Adds a replica to each service. When its task exists, the leader has also compared the others with the spec."""

    def scale(name: str) -> bool:
        service = call(node, version, f"services/{name}")
        service["Spec"]["Mode"]["Replicated"]["Replicas"] += 1
        call(node, version, f"services/{name}/update?version={service['Version']['Index']}", service["Spec"])
        return True

    def specs() -> dict[str, Any]:
        return {it["ID"]: it["Spec"] for it in call(node, "1.50", "services")}

    def replicas() -> int:
        return sum(it["Mode"]["Replicated"]["Replicas"] for it in specs().values())

    def tasks() -> set[str]:
        return {it["ID"] for it in call(node, "1.50", "tasks") if it["DesiredState"] == "running"}

    wait("the first tasks", lambda: len(tasks()) == replicas())
    old_specs, old_tasks = specs(), tasks()
    for name, spec in old_specs.items():
        # The request fails if the leader changes the service at the same time.
        wait("the update", partial(scale, name))
        spec["Mode"]["Replicated"]["Replicas"] += 1
    wait("the new tasks", lambda: len(tasks()) == replicas())
    assert specs() == old_specs, f"{node} in {version}"
    assert [it["Spec"]["Name"] for it in call(node, "1.50", "services") if it.get("UpdateStatus")] == []
    assert old_tasks <= tasks(), f"{node} in {version}"


def change_role(cluster: Cluster, through: Node, change: str, node: Node) -> None:
    wait(f"the request to {change}", lambda: through.run(f"docker node {change} {node.name}"))
    other = next(it for it in cluster.nodes if it is not node)

    def is_changed() -> bool:
        managers = [it["ManagerStatus"] for it in other.api("nodes") if it.get("ManagerStatus")]
        return [it["Reachability"] for it in managers] == ["reachable"] * (2 if change == "promote" else 1)

    wait(f"the role of {node}", is_changed)


@pytest.mark.slow
def test_specs_survive_a_takeover_and_the_way_back(bed: Bed) -> None:
    cluster = Cluster(bed, "stock+oci").start(managers=2)
    engine, skep = cluster.nodes
    wait("the second manager", lambda: skep.api("services") == [])
    engine.run("echo a | docker secret create key - && echo b | docker config create motd -")
    engine.run("docker network create --driver overlay net")
    create(engine, "engine")
    write_back(skep, "1.50")

    change_role(cluster, skep, "demote", engine)
    create(skep, "skep")
    for version in "1.24", "1.30", "1.40", "1.41", "1.44", "1.46", "1.55":
        write_back(skep, version)

    # The API of engine 28 erases these options in each update.
    erased = [f"skep{number}" for number, it in enumerate(OPTIONS) if "bind-recursive" in it or "consistency" in it]
    skep.run(f"docker service rm {' '.join(erased)}")
    change_role(cluster, skep, "promote", engine)
    wait("the engine's store", lambda: len(engine.api("services")) == 2 * len(OPTIONS) - len(erased))
    write_back(engine, "1.50")
    change_role(cluster, engine, "demote", skep)
    write_back(engine, "1.50")


@pytest.mark.slow
def test_a_service_on_an_engine_stays_with_its_data_after_a_takeover(bed: Bed) -> None:
    cluster = Cluster(bed, "stock+oci").start(managers=2)
    engine, skep = cluster.nodes
    wait("the second manager", lambda: skep.api("services") == [])
    wait("the pause", lambda: engine.run(f"docker node update --availability pause {skep}"))
    create_probe(cluster, "db", "--mount src=orders,dst=/data --stop-signal KILL")
    cluster.tasks("db")[0].run("echo honey >/data/order")
    cluster.manager, cluster.api = skep, skep.api
    assert cluster.findings("node1", "volumes")

    change_role(cluster, skep, "demote", engine)
    wait("the advice", lambda: cluster.findings("swarmctl volume bind"))
    assert lines_with(skep.run("swarmctl volume ls"), "orders", "node1", "db")
    # Otherwise, the scheduler would choose the node without tasks.
    create_probe(cluster, "crowd", "--replicas 2 --stop-signal KILL")
    cluster.tasks("crowd")
    skep.run(f"swarmctl node activate {skep}")
    cluster.update("db")
    [task] = cluster.tasks("db")
    assert task.run("cat /data/order") == "honey"
    assert "node1" in skep.run(f"swarmctl volume move orders --to {skep} 2>&1", check=False)
    skep.run(f"swarmctl volume bind && swarmctl node drain {engine}")
    assert cluster.tasks("db") == [task]

    change_role(cluster, skep, "promote", engine)
    wait("the engine's store", lambda: len(engine.api("services")) == 2)


def test_an_older_client_keeps_what_it_cannot_see(bed: Bed) -> None:
    node = Cluster(bed, "oci", size=1).start().manager
    node.run(f"swarmctl service create -d --name a --limit-memory 64m --memory-swap 32m --image {PROBE_IMAGE}")
    wait("the update", lambda: node.run("DOCKER_API_VERSION=1.41 docker service update -d --label-add a=b a"))
    assert call(node, "1.55", "services/a")["Spec"]["TaskTemplate"]["Resources"]["SwapBytes"] == 32 << 20
