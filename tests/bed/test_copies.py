"""Only a command that names a copy of a volume deletes data that no move has carried on."""

import pytest
from cluster import Cluster, lines_with
from stacks import create_probe
from waiting import wait

KINDS = "oci"


def ctl(cluster: Cluster, arguments: str, check: bool = True) -> str:
    return cluster.manager.run(f"swarmctl {arguments} 2>&1", check)


@pytest.mark.slow
def test_the_data_of_a_node_that_returns_outlasts_moves_and_pruning(cluster: Cluster) -> None:
    _, first, second = cluster.nodes
    ctl(cluster, "cluster update --heartbeatperiod 1s")
    ctl(cluster, "volume create --node node2 orders")
    options = "--constraint node.role==worker --stop-signal KILL --restart-delay 100ms"
    create_probe(cluster, "db", f"{options} --mount src=orders,dst=/data")
    cluster.tasks("db")[0].run("echo honey >/data/order")
    order = first.path("/var/lib/swarmd/worker/volumes/orders/order")

    first.kill("swarmd")
    wait("the loss", lambda: lines_with(ctl(cluster, "node ls"), "node2", "Down"))
    ctl(cluster, "volume use orders --yes --empty --node node3")
    first.start_swarmd()
    cluster.wait_ready()
    assert cluster.tasks("db")[0].node is second
    wait("the copy", lambda: lines_with(ctl(cluster, "volume ls"), "node2", "KiB", "outdated"))

    for command in "node drain --move-volumes node3", "volume move orders --to node2":
        assert lines_with(ctl(cluster, command, check=False), "Error", "swarmctl volume rm")
    for command in "volume prune --yes", "volume prune --yes --all":
        assert lines_with(ctl(cluster, command), "orders on node2", "stays", "volume rm orders --node node2")
    assert order.read_text() == "honey\n"
    assert "honey" in cluster.manager.run("swarmctl volume export orders --node node2 | tar --extract --to-stdout")

    ctl(cluster, "volume use orders --yes --node node2")
    ctl(cluster, "volume rm orders --yes --node node3")
    for node in second, first:
        ctl(cluster, f"volume move orders --to {node}")
    assert cluster.tasks("db")[0].run("cat /data/order") == "honey"
    ctl(cluster, "volume prune --yes")
    assert not lines_with(ctl(cluster, "volume ls"), "outdated")


def test_a_move_keeps_a_copy_whose_record_was_removed(cluster: Cluster) -> None:
    _, first, _ = cluster.nodes
    ctl(cluster, "volume create --node node2 photos")
    photo = first.path(first.run("docker volume inspect --format '{{.Mountpoint}}' photos")) / "hive"
    photo.write_text("bees")
    ctl(cluster, "volume use photos --yes --empty --node node3")
    first.kill("swarmd")
    ctl(cluster, "volume rm photos --yes --force --node node2")
    first.start_swarmd()
    wait("the copy", lambda: lines_with(ctl(cluster, "volume ls"), "photos", "node2", "outdated"))
    assert "other data" in ctl(cluster, "volume move photos --to node2", check=False)
    ctl(cluster, "volume prune --yes")
    assert photo.read_text() == "bees"


def test_the_record_of_a_copy_on_a_removed_node_can_be_deleted(cluster: Cluster) -> None:
    _, gone, _ = cluster.nodes
    node_id = cluster.api("nodes/node2")["ID"]
    ctl(cluster, "volume create --node node2 letters")
    ctl(cluster, "volume use letters --yes --empty --node node3")
    gone.kill("swarmd")
    ctl(cluster, "node rm --force node2")
    assert "not found" in ctl(cluster, "volume rm letters --yes --node node7", check=False)
    assert lines_with(ctl(cluster, "volume prune --yes"), f"volume rm letters --node {node_id}")
    ctl(cluster, f"volume rm letters --yes --node {node_id}")
    assert len(lines_with(ctl(cluster, "volume ls"), "letters")) == 1
