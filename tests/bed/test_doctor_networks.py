"""The findings of `swarmctl doctor` about networks, each with its real fault and its advice."""

import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from cluster import PROBE_IMAGE, Cluster
from doctor import Doctor
from host import exchange
from servers import SWITCH, Bed
from stacks import create_probe, probe, wait_served
from waiting import wait

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with Bed(programs) as bed:
        yield Cluster(bed, "oci", size=2).start()


@pytest.fixture
def doctor(cluster: Cluster) -> Iterator[Doctor]:
    doctor = Doctor(cluster)
    yield doctor
    doctor.clear()


def drop(bed: Bed, packets: str) -> None:
    """Lets the switch drop these packets, until its table `fault` is deleted."""
    bed.switch.run(
        f"nft 'table bridge fault {{ chain path {{ type filter hook forward priority 0; {packets} drop; }}; }}'"
    )


def test_a_firewall_that_drops_vxlan(cluster: Cluster, doctor: Doctor) -> None:
    worker = cluster.nodes[1]
    rules = "set closed { type inet_service; elements = { 4789 }; }; chain input { type filter hook input priority 0; udp dport @closed drop; };"
    worker.run(f"nft 'table inet fault {{ {rules} }}'")
    create_probe(cluster, "web", "--constraint node.hostname==node2 -p 8000:7000")
    finding = doctor.find("from node1 to node2: overlay traffic to UDP port .* gets no answer")
    [port] = re.findall(r"open UDP port (\d+)", finding.remedy)
    worker.run(f"nft delete element inet fault closed {{ {port} }}")
    doctor.wait_silent()
    wait_served(partial(cluster.client.ask, cluster.manager.address, 8000), cluster.tasks("web"))


def test_a_path_with_a_small_mtu(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=2).start()
    doctor = Doctor(cluster)
    cluster.deploy("mtu", {"probe": probe()})
    near, far = cluster.tasks("mtu_probe")
    drop(bed, "meta l4proto udp ip length > 1300")
    assert doctor.find("the MTU of the path is too small").remedy.startswith("set the real MTU on the interfaces")
    for node in cluster.nodes:
        node.run("ip link set eth0 mtu 1300")
    doctor.wait_silent()
    with wait("a connection", partial(near.connect, far.addresses["mtu_default"])) as connection:
        exchange(connection, 100_000)


def test_rules_that_a_node_cannot_restore(cluster: Cluster, doctor: Doctor) -> None:
    worker = cluster.nodes[1]
    create_probe(cluster, "web", "--constraint node.hostname==node2 -p 8000:7000")
    tasks = cluster.tasks("web")
    worker.run("mv /usr/sbin/nft /usr/sbin/nft.off; nft.off flush ruleset")
    finding = doctor.find("on node2: cannot set up the rules of the host: .*install the package nftables")
    assert "retries automatically" in finding.remedy
    worker.run("mv /usr/sbin/nft.off /usr/sbin/nft")
    doctor.wait_silent()
    wait_served(partial(cluster.client.ask, worker.address, 8000), tasks)


def test_a_chain_of_nftables_that_drops_forwarded_packets(cluster: Cluster, doctor: Doctor) -> None:
    worker = cluster.nodes[1]
    create_probe(cluster, "web", "--constraint node.hostname==node2 -p 8000:7000")
    tasks = cluster.tasks("web")
    rules = "type filter hook forward priority 0; policy drop; ct state established,related accept;"
    worker.run(f"nft 'table inet own {{ chain pass {{ {rules} }}; }}'")
    finding = doctor.find("on node2: the firewall of the host drops the packets of containers, in the chain inet own")
    assert not cluster.client.reaches(worker.address, 8000)
    doctor.cure(finding, "nft 'insert")
    wait_served(partial(cluster.client.ask, worker.address, 8000), tasks)
    worker.run("nft delete table inet own")


@pytest.mark.slow
def test_two_nodes_behind_one_address(bed: Bed) -> None:
    cluster = Cluster(bed, "oci")
    behind, shared = cluster.nodes[1:], "198.51.100.77"
    sources = ", ".join(node.address for node in behind)
    rule = f"type nat hook input priority 0; ip saddr {{ {sources} }} tcp dport 4242 snat to {shared};"
    cluster.manager.run(f"nft 'table ip fault {{ chain nat {{ {rule} }}; }}'")
    doctor = Doctor(cluster.start())
    doctor.create("web", "--mode global -p 8000:7000")
    finding = doctor.find(f"node., node. share the address {shared}, as behind one NAT, and lose overlay traffic")
    assert len(doctor.findings()) == 1
    for node in behind:
        doctor.follow(finding, "swarmctl node update", ADDRESS=node.address, NODE=node.name)
    doctor.wait_silent()


def test_an_engine_whose_rules_were_flushed(bed: Bed) -> None:
    cluster = Cluster(bed, "docker", size=1).start()
    doctor = Doctor(cluster)
    cluster.deploy("out", {"probe": probe()})
    assert cluster.tasks("out_probe")[0].reaches(SWITCH)
    doctor.wait_silent()
    cluster.manager.run("nft flush ruleset")
    assert not cluster.tasks("out_probe")[0].reaches(SWITCH)
    doctor.cure(doctor.find("on node1: the Docker engine has lost its firewall rules"), "systemctl restart")
    wait("the way out", lambda: cluster.tasks("out_probe")[0].reaches(SWITCH))


def test_a_global_service_on_a_node_without_nft(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=1)
    node, doctor = cluster.manager, Doctor(cluster)
    node.run("mv /usr/sbin/nft /usr/sbin/nft.off")
    cluster.start()
    output = node.run(f"swarmctl service create --timeout 8s --name each --mode global -p 80:7000 {PROBE_IMAGE}", False)
    reason = "node1: no overlay networks, because the nft binary does not exist"
    assert re.search(f"still waiting for .*{reason}", output), output
    assert reason in doctor.ctl("service ps each")
    doctor.find(f"the global service each waits for .*{reason}")
    finding = doctor.find("node1 has no overlay networks: .*install the package nftables")
    node.run("mv /usr/sbin/nft.off /usr/sbin/nft")
    doctor.cure(finding, "systemctl restart")
    cluster.tasks("each")


@pytest.mark.parametrize(
    ("port", "problem"),
    [
        (2222, "is not published, because a process on the host uses it"),
        (4242, "is not published, because the cluster uses it"),
    ],
    ids=["host", "cluster"],
)
def test_a_published_port_that_is_taken(cluster: Cluster, doctor: Doctor, port: int, problem: str) -> None:
    if port == 2222:
        cluster.manager.start_probe(port)
    create_probe(cluster, "web", f"-p {port}:7000")
    finding = doctor.find(f"port {port}/tcp {problem}")
    doctor.cure(finding, "swarmctl service update", PORT=8001, TARGET=7000, SERVICE="web")
    wait_served(partial(cluster.client.ask, cluster.manager.address, 8001), cluster.tasks("web"))


def test_a_subnet_that_collides_with_a_route(cluster: Cluster, doctor: Doctor) -> None:
    cluster.manager.run(f"ip route add 10.77.0.0/16 via {SWITCH}")
    doctor.ctl("network create --subnet 10.77.0.0/24 back")
    doctor.create("app", "--constraint node.hostname==node1 --network back")
    finding = doctor.find("network back collides .* 10.77.0.0/16, so its containers cannot reach hosts in both")
    doctor.cure(finding, "swarmctl network create", SUBNET="10.78.0.0/24", SERVICE="app")


def test_a_network_without_free_addresses(cluster: Cluster, doctor: Doctor) -> None:
    doctor.ctl("network create --subnet 10.200.0.0/29 --internal small")
    doctor.create("db", "--replicas 6 --update-parallelism 0 --network name=small,alias=store")
    doctor.cure(doctor.find(r"network small uses \d+ of \d+ addresses in 10.200.0.0/29"), "swarmctl network grow")
    wait("the alias", lambda: len(cluster.tasks("db")[0].dig("tasks.store")) == 6)
    for subnet, reason in ("10.200.0.0/24", "overlaps the network small"), ("198.51.100.0/25", "a node's route"):
        with pytest.raises(ChildProcessError, match=reason):
            doctor.ctl(f"network grow small --subnet {subnet}")


def test_a_routing_mesh_without_free_addresses(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=1).start()
    doctor = Doctor(cluster)
    wait("the removal", lambda: doctor.ctl("network rm ingress"))
    doctor.ctl("network create --ingress --subnet 10.9.0.0/29 ingress")
    doctor.create("web", "--replicas 6 --update-parallelism 0 -p 8000:7000")
    doctor.cure(doctor.find("network ingress uses"), "swarmctl network grow")
    cluster.tasks("web")


def test_address_pools_without_free_subnets(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=1)
    doctor = Doctor(cluster)
    cluster.manager.settings["SWARM_IDLE"] = "true"
    cluster.manager.start_swarmd()
    wait("the daemon", lambda: cluster.api("info"))
    cluster.docker("swarm init --default-addr-pool 10.20.0.0/22")
    for options in "used", "old", "older", "--subnet 172.30.0.0/24 outside":
        doctor.ctl(f"network create {options}")
    doctor.create("app", "--replicas 0 --network used")
    doctor.cure(doctor.find("4 of 4 subnets in the address pools of the cluster are in use"), "swarmctl network rm")
    assert cluster.api("networks/used") and cluster.api("networks/outside")


def test_closed_ports_of_the_gossip(bed: Bed) -> None:
    cluster = Cluster(bed, "oci+stock").start()
    doctor = Doctor(cluster)
    cluster.deploy("mix", {"echo": probe()})
    cluster.tasks("mix_echo")
    doctor.wait_silent()
    drop(bed, "meta l4proto { tcp, udp } th dport { 7946, 7947 }")
    closed = doctor.find(":7946 on node2 accepts no connections from node1")
    silent = doctor.find("gossip between port 7947 and the engine at .* gets no answer")
    assert "open port 7946 (TCP and UDP)" in closed.remedy and "port 7947 of the managers" in silent.remedy
    bed.switch.run("nft delete table bridge fault")
    doctor.wait_silent()


def test_a_program_on_the_port_of_the_gossip(bed: Bed) -> None:
    cluster = Cluster(bed, "oci+stock")
    cluster.manager.start_probe(7947)
    doctor = Doctor(cluster.start())
    cluster.deploy("mix", {"echo": probe()})
    doctor.cure(doctor.find("cannot announce the tasks of Skep's nodes to Docker engines"), "swarmctl cluster update")


def test_an_engine_with_another_data_path(bed: Bed) -> None:
    cluster, second = Cluster(bed, "oci+stock"), "198.51.100.52"
    cluster.nodes[1].run(f"ip address add {second}/24 dev eth0")
    doctor = Doctor(cluster.start(join_options=f"--data-path-addr {second}"))
    cluster.deploy("mix", {"echo": probe()})
    finding = doctor.find(f"an engine receives overlay traffic at {second}, but Skep's nodes know another address")
    doctor.cure(finding, "swarmctl node update", NODE="node2")
