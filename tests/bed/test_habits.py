"""Habits of real programs and checkouts that Compose tolerates, on both executors."""

import itertools
from collections.abc import Iterator
from typing import Any

import pytest
from cluster import PROBE_IMAGE, Cluster, Node, lines_with
from compose.case import shell
from laptops import Checkout
from oracle.image import image
from waiting import wait

ONLY_KINDS = "oci+docker"
NUMBERS = itertools.count(1)
BUSYBOX = {"Cmd": ["sleep", "9999"], "StopSignal": "SIGKILL", "Env": ["PATH=/bin"]}
# Like standalone Next.js, it listens only on the address of its host name.
BOUND = """
import os, socket
listener = socket.create_server((socket.gethostbyname(socket.gethostname()), 3000))
while True:
    connection, client = listener.accept()
    connection.sendall(f"app {client[0]} ".encode() + connection.makefile("rb").readline())
    connection.close()
"""


@pytest.fixture(scope="module")
def cluster(booted: Cluster) -> Cluster:
    return booted.start()


@pytest.fixture(params=[0, 1], ids=["oci", "docker"])
def node(cluster: Cluster, request: pytest.FixtureRequest) -> Node:
    return cluster.nodes[int(request.param)]


@pytest.fixture
def checkout(cluster: Cluster) -> Iterator[Checkout]:
    name = f"shop{next(NUMBERS)}"
    yield Checkout(cluster, name, "admin")
    cluster.manager.run(f"swarmctl stack rm --volumes --yes {name}", check=False)


def service(node: Node | None, **settings: object) -> dict[str, Any]:
    placement = {"constraints": [f"node.hostname == {node.name}"] if node else []}
    return {"image": image(BUSYBOX), "deploy": {"placement": placement, "update_config": {"monitor": "1s"}}, **settings}


def test_a_server_on_its_host_name_answers_on_each_port_and_network(
    cluster: Cluster, checkout: Checkout, node: Node
) -> None:
    ports = ["8000:3000", {"published": 8001, "target": 3000, "mode": "host"}]
    app = service(node, image=PROBE_IMAGE, init=True, command=["python3", "-c", BOUND], ports=ports)
    services = {"app": app | {"networks": ["front", "back"]}} | {
        name: service(cluster.manager, networks=[name]) for name in ("front", "back")
    }
    checkout.write("compose.yaml", {"services": services, "networks": {"front": {}, "back": {}}})
    for server in cluster.nodes:
        server.run("sysctl -q net.ipv4.conf.all.rp_filter=1")
    checkout.run("deploy")
    client = cluster.client
    for server in cluster.nodes:
        assert wait("the mesh", lambda: client.ask(server.address, 8000)).client == client.address  # noqa: B023 (it is called at once)
        client.ask(server.address6, 8000)
    client.ask(node.address, 8001)
    [task] = cluster.tasks(f"{checkout.stack}_app")
    own = checkout.run("exec -n app -- python3 -c 'import socket; print(socket.gethostbyname(socket.gethostname()))'")
    assert own in [task.addresses[f"{checkout.stack}_{name}"] for name in ("front", "back")]
    for name in "front", "back":
        [task] = cluster.tasks(f"{checkout.stack}_{name}")
        task.ask(cluster.virtual_ip(f"{checkout.stack}_app", f"{checkout.stack}_{name}"), 3000)


def test_hooks_run_around_a_task_and_a_failed_one_stops_a_release(
    cluster: Cluster, checkout: Checkout, node: Node
) -> None:
    pipeline = Checkout(cluster, checkout.stack, "ci", "deployer")

    def write(version: int, start: str = "true", stop: str = "true") -> None:
        def hook(event: str, end: str) -> list[dict[str, Any]]:
            command = shell(f"echo {event}$VERSION-$(id -u)-$WORD >>/store/events; {end}")
            return [{"command": command, "user": "root", "environment": {"WORD": "beeswax"}}]

        check = {"test": ["CMD", "grep", f"start{version}", "/store/events"], "interval": "1s", "retries": 60}
        app = service(node, user="7", environment=[f"VERSION={version}"], volumes=["data:/store"], healthcheck=check)
        app |= {"post_start": hook("start", start), "pre_stop": hook("stop", stop), "stop_grace_period": "3s"}
        pipeline.write("compose.yaml", {"services": {"app": app}, "volumes": {"data": {}}})

    write(1, stop="sleep 9999")
    pipeline.run("deploy")
    node.kill("swarmd")
    node.start_swarmd()
    cluster.wait_ready()
    write(2)
    pipeline.run("deploy")
    events = checkout.run(f"exec -n {checkout.stack}_app -- cat /store/events").split()
    assert events == [f"{event}-0-beeswax" for event in ("start1", "stop1", "start2")]
    viewer = Checkout(cluster, checkout.stack, "viewer", "viewer")
    assert "beeswax" not in viewer.run(f"service inspect {checkout.stack}_app")
    write(3, start="exit 7")
    assert "post_start has exited with 7" in pipeline.run("deploy", 4)


def test_a_checkout_without_a_umask_changes_nothing_and_its_user_can_write(
    cluster: Cluster, checkout: Checkout
) -> None:
    mounts = ["./my.cnf:/etc/my.cnf:ro", "./conf:/conf:ro", "./data:/store"]
    pipeline = Checkout(cluster, checkout.stack, "ci", "deployer")
    for clone in pipeline, checkout:
        clone.write("compose.yaml", {"services": {"app": service(None, user="472", volumes=mounts)}})
        clone.shell("mkdir conf data; echo a | tee my.cnf conf/my.cnf data/settings")
    pipeline.shell("chmod -R go+w .")
    checkout.shell("chown -R 501:20 .")
    pipeline.run("deploy")
    assert "is up to date" in checkout.run("deploy")
    modes = checkout.run("exec -n app -- stat -c %a /etc/my.cnf /conf/my.cnf /store/settings")
    assert modes.split() == ["644"] * 3
    checkout.run("stack rm --volumes --yes")
    checkout.run("deploy")
    checkout.run("exec -n app -- sh -c 'echo b >>/store/settings && touch /store/new'")


def test_an_anonymous_volume_gets_the_files_of_the_image_on_request(checkout: Checkout, node: Node) -> None:
    def deploy(version: int, flags: str = "") -> str:
        app = service(node, image=image(BUSYBOX | {"Labels": {"version": str(version)}}), volumes=["/data"])
        checkout.write("compose.yaml", {"services": {"app": app}})
        return checkout.run(f"deploy {flags}")

    deploy(1)
    checkout.run("exec -n app -- sh -c 'echo old >/data/file'")
    assert lines_with(deploy(2), "warning", "renew-anon-volumes")
    deploy(2, "--renew-anon-volumes")
    assert "is up to date" in deploy(2)
    assert checkout.run("exec -n app -- cat /data/file") == "from the image"
    checkout.run("stack rollback")
    assert checkout.run("exec -n app -- cat /data/file") == "old"


@pytest.mark.parametrize("volumes", [[], ["data:/store"]], ids=["stateless", "with-data"])
def test_a_proxy_with_the_socket_runs_beside_its_backends(
    cluster: Cluster, checkout: Checkout, volumes: list[str]
) -> None:
    services = {name: service(None, environment=[f"VIRTUAL_HOST={name}.example"]) for name in ("a", "b", "z")}
    services["z"]["volumes"] = volumes
    services["proxy"] = service(None, volumes=["/var/run/docker.sock:/tmp/docker.sock:ro"])
    checkout.write("compose.yaml", {"services": services, "volumes": {"data": {}}})
    checkout.run("deploy")
    assert len({cluster.tasks(f"{checkout.stack}_{name}")[0].node.name for name in services}) == 1
    assert "is up to date" in checkout.run("deploy")
