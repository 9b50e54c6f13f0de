"""A running release outlives its registry, a private image stays private, and unused images go."""

import base64
import json

import pytest
from cluster import ENGINE, Cluster, Node, lines_with
from laptops import Checkout
from oracle.image import image
from registry import registry_storage
from servers import REGISTRY, SWITCH
from test_node_socket import PASSWORDS
from waiting import wait

ONLY_KINDS = "oci+docker"
PRIVATE = f"{SWITCH}:5001"
LOGIN = {"auths": {PRIVATE: {"auth": base64.b64encode(b"bee:honey").decode()}}}


@pytest.fixture(scope="module")
def cluster(booted: Cluster) -> Cluster:
    for node in booted.nodes:
        node.settings["SWARM_INSECURE_REGISTRY"] = f"{SWITCH}/32"
    booted.nodes[1].engine_options = f"--insecure-registry {PRIVATE}"
    return booted.start()


def start_registry(cluster: Cluster, passwords: str) -> None:
    switch = cluster.bed.switch
    switch.path("/run/passwords").write_text(passwords)
    storage = {"filesystem": {"rootdirectory": str(registry_storage())}}
    auth = {"htpasswd": {"realm": "bed", "path": "/run/passwords"}}
    settings = {"version": "0.1", "storage": storage, "http": {"addr": PRIVATE}, "auth": auth}
    switch.path("/run/private.yml").write_text(json.dumps(settings))
    switch.start("private", "docker-registry serve /run/private.yml")
    wait("the registry", lambda: switch.reaches(SWITCH, 5001))


def sleeper(word: str) -> str:
    return image({"Cmd": ["sleep", "9999"], "StopSignal": "SIGKILL", "Env": ["PATH=/bin", f"WORD={word}"]})


def write(checkout: Checkout, reference: str, node: Node, **more: object) -> None:
    deploy = {"placement": {"constraints": [f"node.hostname == {node.name}"]}, "update_config": {"monitor": "100ms"}}
    checkout.write("compose.yaml", {"services": {"app": {"image": reference, "deploy": deploy, **more}}})


def local_images(node: Node) -> str:
    listing = f"docker -H unix://{ENGINE} image ls" if node.has_engine else "swarmd image ls"
    return node.run(listing)


@pytest.mark.parametrize("first", [0, 1], ids=["from-oci", "from-docker"])
def test_a_release_starts_on_another_node_after_its_login_has_expired(cluster: Cluster, first: int) -> None:
    source, target = cluster.nodes[first], cluster.nodes[1 - first]
    reference = sleeper(source.name).replace(REGISTRY, PRIVATE)
    owner, stranger = (Checkout(cluster, f"{name}{first}", name, "deployer") for name in ("shop", "blog"))
    start_registry(cluster, PASSWORDS)
    owner.write("docker/config.json", LOGIN)
    write(owner, reference, source)
    owner.shell("DOCKER_CONFIG=docker swarmctl deploy --with-registry-auth")
    log = cluster.manager.directory / "swarmd.log"
    wait("the copy", lambda: log.read_text().count("stored another copy of an image") > first)
    write(stranger, reference, source)
    stranger.run("deploy", 4)

    cluster.bed.switch.kill("private")
    start_registry(cluster, PASSWORDS.replace("bee", "wasp"))
    assert reference.rsplit(":", 1)[1] not in local_images(target)
    write(owner, reference, target)
    owner.run("deploy")
    [task] = cluster.tasks(f"{owner.stack}_app")
    assert task.node == target and task.path("/data/file").stat().st_uid == 7
    assert f"WORD={source.name}" in (task.proc / "environ").read_text()

    cluster.bed.switch.kill("private")
    for node in source, target:
        write(stranger, reference, node)
        stranger.run("deploy", 4)
    cluster.power_cycle()
    wait("a new task", lambda: cluster.tasks(f"{owner.stack}_app")[0].id != task.id)
    cluster.manager.run(f"swarmctl stack rm {owner.stack}")


@pytest.mark.parametrize("index", [0, 1], ids=["oci", "docker"])
def test_a_prune_keeps_what_a_rollback_needs_and_what_others_have_pulled(cluster: Cluster, index: int) -> None:
    node, checkout = cluster.nodes[index], Checkout(cluster, f"app{index}", "admin")
    old, previous, current, foreign = (sleeper(f"{word}{index}") for word in ("old", "previous", "current", "foreign"))
    cluster.nodes[1].run(f"docker -H unix://{ENGINE} pull {foreign}; docker -H unix://{ENGINE} save {foreign} >/opt/a")
    cluster.manager.path("/opt/a").write_bytes(cluster.nodes[1].path("/opt/a").read_bytes())
    cluster.manager.run("swarmctl image push --as spare:1 /opt/a; swarmd image load /opt/a")
    for reference in old, None, previous, current:
        if reference:
            write(checkout, reference, node)
        checkout.run("deploy" if reference else "stack rm")

    def kept() -> list[bool]:
        listed = local_images(node)
        return [reference.rsplit(":", 1)[1] in listed for reference in (old, previous, current, foreign)]

    assert checkout.run("image prune --dry-run") == "spare:1" and all(kept())
    wait("the prune", lambda: checkout.run("image prune --yes") and kept() == [False, True, True, True])
    assert not lines_with(checkout.run("image ls"), "spare")
    checkout.run("stack rm")
