"""The doctor names a worker whose certificate has expired, and the command that brings it back."""

import pytest
from cluster import Cluster
from doctor import Doctor, set_clock
from servers import Bed
from stacks import create_probe
from waiting import wait


@pytest.mark.slow
def test_one_command_brings_a_worker_back_with_its_volume(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=2)
    manager, worker = cluster.nodes
    for node in cluster.nodes:
        set_clock(node, "-120d")
    create_probe(cluster.start(), "db", "--constraint node.hostname==node2 --mount src=orders,dst=/data")
    cluster.tasks("db")[0].run("echo honey >/data/order")
    del worker.settings["SWARM_JOIN_TOKEN"]
    for node in cluster.nodes:
        node.cut_power()
    for node in cluster.nodes:
        set_clock(node.boot(), "+0")
        node.start_swarmd()

    finding = Doctor(cluster).find("node2 is down, and its certificate has expired")
    command = "swarmd reconnect --join-token"
    assert command in finding.remedy and command in (worker.directory / "swarmd.log").read_text()
    token = manager.run("swarmctl cluster join-token --quiet worker")
    assert "token is not valid" in worker.run(f"{command} {token[:-25]}{'0' * 25} {manager.address}", check=False)
    worker.run(f"{command} {token} {manager.address}")
    assert wait("the data", lambda: cluster.tasks("db")[0].run("cat /data/order")) == "honey"
    assert len(cluster.api("nodes")) == 2
