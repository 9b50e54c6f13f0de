"""Services that ask for ports and subnets which a host already uses."""

from functools import partial

import pytest
from cluster import Cluster
from servers import SWITCH
from stacks import create_probe, probe, wait_served, wait_warning
from waiting import wait


@pytest.fixture(scope="module")
def cluster(booted: Cluster) -> Cluster:
    """A cluster whose second node has programs on the ports 22 and 2222, and routes to private networks."""
    node = booted.nodes[1]
    node.start_probe(22)
    node.start_probe(2222)
    booted.bed.switch.run("ip address add 10.77.0.1/32 dev eth0")
    node.run(f"ip route add 10.77.0.0/16 via {SWITCH}; ip route add 10.0.0.0/16 via {SWITCH}")
    return booted.start()


def test_a_program_of_the_host_keeps_its_port(cluster: Cluster) -> None:
    free, taken, _ = cluster.nodes
    cluster.deploy("port", {"probe": probe("node3", 2222)})
    tasks = cluster.tasks("port_probe")
    wait_served(partial(cluster.client.ask, free.address, 2222), tasks)
    wait("the finding", lambda: cluster.findings("node2", "2222"), pause=1)
    for protocol in "tcp", "udp":
        for host, address in (cluster.client, taken.address), (cluster.client, taken.address6), (taken, "127.0.0.1"):
            assert host.ask(address, 2222, protocol).task == "host"
    taken.kill("probe-2222")
    wait_served(partial(cluster.client.ask, taken.address, 2222), tasks)
    wait("the end of the finding", lambda: not cluster.findings("node2", "2222"), pause=1)


def test_a_taken_port_causes_a_warning(cluster: Cluster) -> None:
    wait_warning(cluster, "-p 22:7000", "node2", "22")


def test_the_host_keeps_its_route(cluster: Cluster) -> None:
    cluster.deploy("route", {"probe": probe("node2")}, {"default": {"ipam": {"config": [{"subnet": "10.77.0.0/24"}]}}})
    wait("the finding", lambda: cluster.findings("node2", "10.77.0.0/24"), pause=1)
    assert cluster.nodes[1].ask("10.77.0.1").task == "host"


def test_a_colliding_subnet_causes_a_warning(cluster: Cluster) -> None:
    cluster.docker("network create --driver overlay --subnet 10.77.1.0/24 colliding")
    wait_warning(cluster, "--network colliding", "node2", "10.77.1.0/24")


def test_a_chosen_subnet_avoids_the_routes_of_hosts(cluster: Cluster) -> None:
    # The warning proves that the node has reported its routes.
    cluster.docker("network create --driver overlay --subnet 10.0.200.0/24 requested")
    wait_warning(cluster, "--network requested", "node2", "10.0.200.0/24")
    cluster.docker("network create --driver overlay chosen")
    [config] = wait("the subnet", lambda: cluster.api("networks/chosen")["IPAM"]["Config"])
    assert config["Subnet"].startswith("10.1.")
    assert "overlaps" not in create_probe(cluster, "chosen", "--network chosen --replicas 0")


def test_the_cluster_keeps_its_ports(cluster: Cluster) -> None:
    # The manager may refuse these services, or warn about them.
    control = create_probe(cluster, "control", "-p 4242:7000", check=False)
    vxlan = create_probe(cluster, "vxlan", "-p 4789:7000/udp", check=False)
    cluster.deploy("later", {"probe": probe(port=8000)})
    tasks = cluster.tasks("later_probe")
    for node in cluster.nodes:
        wait_served(partial(cluster.client.ask, node.address, 8000), tasks)
    # A restarted worker needs a new connection to the manager.
    cluster.nodes[2].kill("swarmd")
    cluster.nodes[2].start_swarmd()
    cluster.deploy("last", {"probe": probe("node3")})
    cluster.tasks("last_probe")
    assert "4242" in control and "4789" in vxlan
