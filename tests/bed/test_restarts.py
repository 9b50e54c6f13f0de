"""A node's tasks and volumes when it starts with other options, or leaves."""

import pytest
from cluster import ENGINE, PROBE_IMAGE, Cluster, Node, Task, lines_with
from servers import Bed
from stacks import create_probe
from waiting import wait

STATE = "/var/lib/swarmd"


def start(bed: Bed, kind: str) -> tuple[Cluster, Node, Task]:
    """Returns a cluster of one node, whose only task has written to a volume."""
    cluster = Cluster(bed, kind, size=1).start()
    create_probe(cluster, "db", "--mount src=orders,dst=/data")
    [task] = cluster.tasks("db")
    task.run("echo honey >/data/order")
    return cluster, cluster.manager, task


def refusal(node: Node, options: str) -> str:
    return node.run(f"timeout 20 swarmd --state-dir {STATE} {options}", check=False)


def assert_in_control(cluster: Cluster, task: Task) -> None:
    """Checks that the node has kept its task, and can still stop it."""
    cluster.wait_ready()
    assert cluster.tasks("db") == [task]
    cluster.docker("service rm db")
    wait("the end of the task", lambda: not task.proc.exists())


def test_volumes_outlive_the_membership(bed: Bed) -> None:
    cluster, node, _ = start(bed, "oci")
    assert PROBE_IMAGE in node.run("swarmd image ls")
    assert f"{STATE}/worker/volumes" in node.run("swarmd leave --force 2>&1")
    wait("the end of the daemon", lambda: "swarmd" not in node.run("ps -e -o comm"))
    node.run("rm /run/swarmd.id")
    create_probe(cluster.start(), "db", "--mount src=orders,dst=/data")
    assert cluster.tasks("db")[0].run("cat /data/order") == "honey"


def test_another_executor_does_not_abandon_a_task(bed: Bed, kind: str) -> None:
    cluster, node, task = start(bed, kind)
    node.kill("swarmd")
    for options in "--join-engine", "--executor process", *(["--executor oci"] if kind == "docker" else []):
        said = refusal(node, options)
        assert task.name in said and "--on-stop stop" in said, said

    # This is the remedy.
    node.start("swarmd", f"swarmd --state-dir {STATE} --on-stop stop")
    cluster.wait_ready()
    assert cluster.tasks("db") == [task]
    node.kill("swarmd", "TERM")
    assert not task.proc.exists()
    node.start("swarmd", f"swarmd --state-dir {STATE} --executor process")
    cluster.wait_ready()


def test_a_stopped_node_that_leaves_ends_its_tasks(bed: Bed, kind: str) -> None:
    _, node, task = start(bed, kind)
    node.kill("swarmd")
    node.run(f"swarmd leave --force --state-dir {STATE}")
    wait("the end of the task", lambda: not task.proc.exists(), seconds=10)


@pytest.mark.parametrize("is_stopped", [False, True], ids=["running", "stopped"])
def test_a_node_that_leaves_unpins_its_volumes(bed: Bed, is_stopped: bool) -> None:
    _, node, _ = start(bed, "docker")
    pins = f"docker --host unix://{ENGINE} ps --quiet --filter label=skep.volume-pin"
    wait("the pin", lambda: node.run(pins))
    if is_stopped:
        node.kill("swarmd")
    node.run(f"swarmd leave --force --state-dir {STATE}")
    assert not node.run(f"{pins} --all")


def test_a_prune_without_an_engine_keeps_a_moved_volume_across_a_restart(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=2).start()
    source, node = cluster.nodes
    source.run(f"swarmctl volume create --node {source} orders")
    create_probe(cluster, "db", "--mount src=orders,dst=/data")
    cluster.tasks("db")[0].run("echo honey >/data/order")
    source.run("swarmctl service scale --detach db=0")
    wait("the end of the task", lambda: not cluster.api("tasks"))
    source.run(f"swarmctl volume move orders --to {node}")
    node.kill("swarmd", "TERM")
    node.start_swarmd()
    wait("the node", lambda: node.run("docker volume create unused"))
    assert "unused" in node.run("docker volume prune --force --all || docker volume prune --force")
    assert node.run("docker volume ls --quiet") == "orders"
    source.run("swarmctl service scale db=1")
    assert cluster.tasks("db")[0].run("cat /data/order") == "honey"


def test_a_node_that_has_not_stored_its_executor_waits_for_its_engine(bed: Bed) -> None:
    cluster, node, task = start(bed, "docker")
    node.kill("swarmd")
    node.run(f"rm {STATE}/executor; mv {ENGINE} /run/away.sock")
    node.start("swarmd", f"swarmd --state-dir {STATE}")
    wait("the reason", lambda: lines_with((node.directory / "swarmd.log").read_text(), "waiting", "docker.sock"))
    node.run(f"mv /run/away.sock {ENGINE}")
    assert_in_control(cluster, task)


def test_a_node_keeps_the_engine_that_docker_host_names(bed: Bed) -> None:
    cluster = Cluster(bed, "docker", size=1)
    node = cluster.manager
    node.start_engine()
    wait("the engine", lambda: node.api("info", ENGINE))
    node.run(f"mv {ENGINE} /run/elsewhere.sock")
    command = f"env DOCKER_HOST=unix:///run/elsewhere.sock swarmd --state-dir {STATE}"
    node.start("swarmd", command)
    cluster.wait_ready()
    create_probe(cluster, "db", "")
    [task] = cluster.tasks("db")
    assert node.api("containers/json", "/run/elsewhere.sock")
    node.kill("swarmd")
    node.start("swarmd", command)
    assert_in_control(cluster, task)
