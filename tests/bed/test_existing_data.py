"""A deploy finds the data that servers have, and neither starts without it nor beside another writer.

Both nodes have a Docker engine. Only node2 runs its tasks there.
"""

import json
import os
import re
from collections.abc import Iterator

import pytest
from cluster import ENGINE, PROBE_IMAGE, Cluster, Node, lines_with
from compose.targets import COMPOSE
from waiting import wait

ONLY_KINDS = "docker+docker"
DOCKER = f"docker --host unix://{ENGINE}"


@pytest.fixture(scope="module")
def cluster(booted: Cluster) -> Cluster:
    booted.manager.settings["SWARM_EXECUTOR"] = "oci"
    return booted.start()


class Stack:
    """A stack whose service `db` has one mount."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster, self.name, self.service = cluster, name, f"{name}_db"

    def ctl(self, arguments: str, fails: bool = False) -> str:
        return self.cluster.manager.run(f"cd /run/{self.name}; {'!' * fails} swarmctl {arguments} 2>&1")

    def write(self, source: str, node: Node | None = None) -> None:
        deploy = {
            "update_config": {"monitor": "100ms"},
            "restart_policy": {"delay": "100ms"},
            "placement": {"constraints": [f"node.hostname=={node}"] if node else []},
        }
        service = {"image": PROBE_IMAGE, "command": "sleep 9999", "stop_signal": "KILL", "deploy": deploy}
        content = {"services": {"db": service | {"volumes": [f"{source}:/data"]}}, "volumes": {"data": {}}}
        for server in self.cluster.nodes:
            server.run(f"mkdir -p /run/{self.name}")
            server.path(f"/run/{self.name}/compose.yaml").write_text(json.dumps(content))

    def run(self, script: str) -> str:
        return self.cluster.tasks(self.service)[0].run(script)

    def stop(self) -> None:
        self.ctl(f"service scale --detach {self.service}=0")
        wait("the end of the task", lambda: not self.cluster.api(f'tasks?filters={{"service":["{self.service}"]}}'))

    def start_in_vain(self, reason: str) -> None:
        self.ctl(f"service scale --detach {self.service}=1")

        def settled() -> list[str]:
            tasks = self.cluster.api(f'tasks?filters={{"service":["{self.service}"]}}')
            return lines_with(json.dumps([task["Status"] for task in tasks]), f"(running|{reason})")

        assert reason in wait("the task", settled)[0]


@pytest.fixture
def stack(cluster: Cluster) -> Iterator[Stack]:
    stack = Stack(cluster, f"app{len(list(cluster.manager.path('/run').glob('app*')))}")
    yield stack
    cluster.docker(f"service rm {stack.service}", check=False)


@pytest.mark.parametrize("index", [0, 1], ids=["oci", "docker"])
def test_a_host_directory_waits_for_its_disk_after_a_clean_stop(cluster: Cluster, stack: Stack, index: int) -> None:
    node, path = cluster.nodes[index], f"/opt/{stack.name}"
    mount = f"mkdir -p /var/lib/second {path}; mount --bind /var/lib/second {path}"
    node.run(mount)
    stack.write(path, node)
    stack.ctl("deploy")
    stack.run("echo honey >/data/order")
    stack.stop()
    node.kill("swarmd", "TERM")
    node.run(f"umount {path}")
    node.start_swarmd()
    wait("the node", lambda: stack.ctl(f"volume create --node {node} {stack.name}_connected"))
    stack.start_in_vain("mount the disk")
    node.run(mount)
    assert stack.run("cat /data/order") == "honey"

    stack.stop()
    node.run(f"umount {path}; mkdir {path}/dumps")
    stack.start_in_vain("mount the disk")
    stack.ctl(f"volume use {path} --empty --node {node} --yes")
    stack.run("test ! -e /data/order")


def test_a_host_directory_is_chosen_only_as_it_is(cluster: Cluster, stack: Stack) -> None:
    path = f"/opt/{stack.name}"
    stack.write(path)
    cluster.manager.run(f"mkdir {path}; echo honey >{path}/order")
    stack.ctl("deploy")
    assert "--empty" in stack.ctl(f"volume use {path} --node node2 --yes", fails=True)
    assert "has files" in stack.ctl(f"volume use {path} --empty --node node1 --yes", fails=True)
    assert stack.run("cat /data/order") == "honey"
    cluster.nodes[1].run(f"mkdir {path}; echo wax >{path}/order")
    stack.ctl(f"volume use {path} --node node2 --yes")
    wait("the other files", lambda: stack.run("cat /data/order") == "wax")


def test_a_deploy_tells_that_docker_has_deleted_a_volume(cluster: Cluster, stack: Stack) -> None:
    node, volume = cluster.nodes[1], f"{stack.name}_data"
    stack.write("data", node)
    stack.ctl("deploy")
    stack.stop()
    wait("the removal", lambda: node.run(f"{DOCKER} volume rm {volume}"), pause=1)
    assert lines_with(stack.ctl("deploy --dry-run"), volume, "node2", "starts empty")


def pinned_volumes(node: Node) -> list[str]:
    return node.run(f"{DOCKER} ps --no-trunc --filter label=skep.volume-pin --format {{{{.Mounts}}}}").split(",")


def prune(node: Node) -> list[str]:
    """Returns the words that Docker prints while it deletes all unused containers and volumes."""
    node.run(f"{DOCKER} volume create unused")
    # Docker 23 and later prune named volumes only with `--all`. Earlier versions lack that flag.
    volumes = f"{DOCKER} volume prune --force"
    words = node.run(f"{DOCKER} system prune --force; {volumes} --all || {volumes}").split()
    assert "unused" in words
    return words


def test_a_prune_after_a_reboot_keeps_the_volume_of_a_service(cluster: Cluster, stack: Stack) -> None:
    node, volume = cluster.nodes[1], f"{stack.name}_data"
    stack.write("data", node)
    stack.ctl("deploy")
    stack.run("echo honey >/data/order")
    wait("the pin", lambda: volume in pinned_volumes(node))
    node.cut_power()
    node.boot().start_engine()
    wait("the engine", lambda: node.api("info", ENGINE))
    pruned = prune(node)
    node.start_swarmd()
    assert volume not in pruned
    assert wait("the task", lambda: stack.run("cat /data/order")) == "honey"
    cluster.docker(f"service rm {stack.service}")
    wait("the removal", lambda: node.run(f"{DOCKER} volume rm {volume}"), pause=1)


def test_a_prune_keeps_a_moved_volume_that_has_had_no_task(cluster: Cluster, stack: Stack) -> None:
    (source, node), volume = cluster.nodes, f"{stack.name}_data"
    stack.write("data")
    stack.ctl(f"volume create --node {source} {volume}")
    stack.ctl("deploy")
    stack.run("echo honey >/data/order")
    stack.stop()
    stack.ctl(f"volume move {volume} --to {node}")
    wait("the pin", lambda: volume in pinned_volumes(node))
    node.kill("swarmd", "TERM")
    node.run(f"{DOCKER} stop $({DOCKER} ps --quiet --filter label=skep.volume-pin)")
    node.start_swarmd()
    wait("a new pin", lambda: volume in pinned_volumes(node))
    assert volume not in prune(node)
    stack.ctl(f"service scale {stack.service}=1")
    assert stack.run("cat /data/order") == "honey"
    stack.stop()
    wait("the end of the pin", lambda: volume not in pinned_volumes(node))


@pytest.mark.parametrize(("index", "source"), [(1, "data"), (1, "/opt/live"), (0, "/opt/live")])
def test_no_task_starts_beside_docker_compose(cluster: Cluster, stack: Stack, index: int, source: str) -> None:
    node, container = cluster.nodes[index], f"{stack.name}-db-1"
    compose = f"cd /run/{stack.name}; DOCKER_HOST=unix://{ENGINE} {COMPOSE} -p {stack.name}"
    stack.write(source.replace("live", stack.name), node)
    node.run(f"{compose} up --detach; {DOCKER} exec {container} sh -c 'echo honey >/data/order'")
    assert lines_with(stack.ctl("deploy", fails=True), node.name, container, "deploy --adopt")
    refusal = stack.ctl("deploy --no-adopt", fails=True)
    assert lines_with(refusal, node.name, container, f"compose -p {stack.name} down")
    assert not cluster.api("services")
    node.run(f"{compose} down")
    stack.ctl("deploy")

    stack.stop()
    # Compose would take the engine's copy of the overlay network for its own, just before the node removes it.
    network = f"{stack.name}_default"
    wait(f"the removal of {network}", lambda: network not in [it["Name"] for it in node.api("networks", ENGINE)])
    node.run(f"{compose} up --detach")
    stack.start_in_vain(container)
    node.run(f"{compose} down")
    assert stack.run("cat /data/order") == "honey"


def test_a_writer_is_found_under_another_path_and_a_reader_may_stay(cluster: Cluster, stack: Stack) -> None:
    node = cluster.nodes[1]
    node.run("mkdir /opt/real; ln -s real /opt/link")
    node.run(f"{DOCKER} volume create -o type=none -o o=bind -o device=/opt/real bound")
    for name, mount in {"linked": "/opt/link:/d", "bound": "bound:/d", "reader": "/opt/real:/d:ro"}.items():
        node.run(f"{DOCKER} run -d --name {name} --network none --stop-signal KILL -v {mount} {PROBE_IMAGE} sleep 9999")
    stack.write("/opt/real")
    refusal = stack.ctl("deploy", fails=True)
    assert "docker stop linked" in refusal and "docker stop bound" in refusal
    node.run(f"{DOCKER} stop linked bound")
    stack.ctl("deploy")


def fill(node: Node, volume: str) -> None:
    """Creates a volume without a record, in which a file has the name of the node."""
    path = f"/var/lib/swarmd/worker/volumes/{volume}"
    if node.settings.get("SWARM_EXECUTOR") != "oci":
        node.run(f"{DOCKER} volume create {volume}")
        path = f"/var/lib/docker/volumes/{volume}/_data"
    node.run(f"mkdir -p {path}; echo {node} >{path}/origin")


@pytest.mark.parametrize("index", [0, 1], ids=["oci", "docker"])
def test_a_first_deploy_runs_where_the_data_is(cluster: Cluster, stack: Stack, index: int) -> None:
    node = cluster.nodes[index]
    fill(node, f"{stack.name}_data")
    stack.write("data")
    stack.ctl("deploy")
    assert stack.run("cat /data/origin") == node.name


def test_the_user_chooses_among_several_copies(cluster: Cluster, stack: Stack) -> None:
    for node in cluster.nodes:
        fill(node, f"{stack.name}_data")
    stack.write("data")
    remedy = f"volume create {stack.name}_data --node"
    assert lines_with(stack.ctl("deploy", fails=True), "node1", "node2", remedy)
    stack.ctl(f"{remedy} node2")
    assert lines_with(stack.ctl("deploy"), "node1", "no task sees")
    assert stack.run("cat /data/origin") == "node2"


def test_a_node_that_does_not_use_its_engine_names_the_volume_there(cluster: Cluster, stack: Stack) -> None:
    node = cluster.manager
    mount = f"--volume {stack.name}_data:/data"
    stack.write("data")
    # The second write follows the first import.
    for order in "wax", "honey":
        node.run(f"{DOCKER} run --rm --network none {mount} {PROBE_IMAGE} sh -c 'echo {order} >/data/order'")
        [pack, load] = re.findall(r"`(tar .*?|swarmctl volume import .*?)`", stack.ctl("deploy", fails=True))
        node.run(f"cd /run; {pack}; {load} --yes")
    stack.ctl("deploy")
    assert stack.run("cat /data/order") == "honey"


@pytest.mark.slow
def test_a_change_after_the_import_is_found_among_a_million_files(cluster: Cluster, stack: Stack) -> None:
    node, volume = cluster.manager, f"{stack.name}_data"
    node.run(f"{DOCKER} volume create {volume}")
    data = node.path(f"/var/lib/docker/volumes/{volume}/_data")
    for number in range(100):
        directory = data / str(number)
        directory.mkdir()
        (directory / "order").write_text("wax")
        (directory / "page").touch()
        for link in range(10_000):
            os.link(directory / "page", directory / str(link))
    stack.write("data")
    [pack, load] = re.findall(r"`(tar .*?|swarmctl volume import .*?)`", stack.ctl("deploy", fails=True))
    node.run(f"cd /run; {pack.replace(' -C', ' --exclude ./*/[0-9]* -C')}; {load} --yes")
    # A walk reaches this directory last.
    (data / os.listdir(data)[-1] / "order").write_text("honey")
    [go_on] = re.findall(r"`swarmctl (volume use .*?)`", stack.ctl("deploy", fails=True))
    stack.ctl(f"{go_on} --yes")
    stack.ctl("deploy")
    assert stack.run("cat /data/0/order") == "wax"


def test_the_volume_of_an_unused_engine_is_found_while_the_engine_hangs(cluster: Cluster, stack: Stack) -> None:
    node = cluster.manager
    node.run(f"{DOCKER} run --rm --network none --volume {stack.name}_data:/data {PROBE_IMAGE} touch /data/order")
    stack.write("data")
    node.run("kill -STOP $(cat /run/dockerd.id)")
    try:
        assert "Docker on node1 has files" in stack.ctl("deploy --dry-run", fails=True)
    finally:
        node.run("kill -CONT $(cat /run/dockerd.id)")


def test_the_volume_of_a_stopped_engine_is_found_in_its_data_root(cluster: Cluster, stack: Stack) -> None:
    node, data = cluster.manager, f"/opt/docker/volumes/{stack.name}_data/_data"
    stack.write("data")
    node.kill("dockerd", "TERM")
    try:
        node.run(f"mkdir -p /etc/docker {data}; touch {data}/order")
        node.path("/etc/docker/daemon.json").write_text(json.dumps({"data-root": "/opt/docker"}))
        assert data in stack.ctl("deploy", fails=True)
    finally:
        node.run("rm /etc/docker/daemon.json")
        node.start_engine()
        wait("the engine", lambda: node.api("info", ENGINE))


def test_the_doctor_finds_data_that_the_first_deploy_could_not_see(cluster: Cluster, stack: Stack) -> None:
    volume = f"{stack.name}_data"
    stack.write("data")
    stack.ctl(f"volume create {volume} --node node1")
    stack.ctl("deploy")
    fill(cluster.nodes[1], volume)
    assert cluster.findings(volume, "that no task sees")
    [remedy] = re.findall(r"swarmctl (volume use[^)]*)", " ".join(cluster.findings(volume)))
    stack.ctl(f"{remedy} --yes")
    assert stack.run("cat /data/origin") == "node2" and not cluster.findings(volume)


def test_a_record_on_the_wrong_node_does_not_hide_the_data(cluster: Cluster, stack: Stack) -> None:
    fill(cluster.nodes[1], f"{stack.name}_data")
    stack.write("data")
    stack.ctl(f"volume create {stack.name}_data --node node1")
    remedy = f"volume use {stack.name}_data --node node2"
    assert remedy in stack.ctl("deploy", fails=True)
    stack.ctl(f"{remedy} --yes")
    stack.ctl("deploy")
    assert stack.run("cat /data/origin") == "node2"
