"""Encrypted networks between Skep's own nodes. A capture on the switch shows what travels."""

import socket
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest
from cluster import Cluster, Node, Task
from doctor import Doctor
from host import exchange
from servers import Bed
from stacks import ECHO, create_probe, probe, wait_served
from waiting import Load, wait

ALL_PROTOCOLS = 0x0003
# The requests of these tests consist of the letter x.
SIZE = 200


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with Bed(programs) as bed:
        cluster = Cluster(bed, "oci", size=2).start()
        networks = {"open": {}, "secret": {"driver_opts": {"encrypted": ""}}}
        cluster.deploy("safe", {"echo": probe(port=ECHO, networks=list(networks))}, networks)
        yield cluster


def capture(cluster: Cluster, action: Callable[[], object]) -> tuple[set[int], bool]:
    """Returns the UDP ports of what passes the second node's cable meanwhile, and whether a request is readable."""
    with cluster.bed.switch.inside(lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW)) as tap:
        tap.bind(("node2", ALL_PROTOCOLS))
        action()
        tap.setblocking(False)
        ports: set[int] = set()
        is_readable = False
        while True:
            try:
                frame = tap.recv(65535)
            except BlockingIOError:
                return ports, is_readable
            is_readable |= b"x" * SIZE in frame
            if frame[12:14] == b"\x08\x00" and frame[23] == socket.IPPROTO_UDP:
                ports.add(int.from_bytes(frame[36:38]))


def call(caller: Task, address: str, size: int = SIZE) -> bool:
    with caller.connect(address) as connection:
        return bool(exchange(connection, size))


def in_tunnel(node: Node, command: str) -> str:
    [tunnel] = (it for it in node.namespaces() if it.endswith("/tunnel"))
    return node.run(f"nsenter --net={tunnel} {command}")


@pytest.mark.emulated
def test_only_the_encrypted_network_is_unreadable(cluster: Cluster) -> None:
    near, far = tasks = cluster.tasks("safe_echo")
    wait_served(partial(near.ask, cluster.virtual_ip("safe_echo", "safe_secret")), tasks)
    assert capture(cluster, partial(call, near, far.addresses["safe_open"]))[1]
    ports, is_readable = capture(cluster, partial(call, near, far.addresses["safe_secret"]))
    assert 4790 in ports and not is_readable
    assert near.interfaces()[near.addresses["safe_secret"]]["mtu"] == 1390
    call(near, far.addresses["safe_secret"], 1_000_000)


@pytest.mark.emulated
def test_the_tunnel_outlives_the_daemon(cluster: Cluster) -> None:
    near, far = cluster.tasks("safe_echo")
    with Load(partial(call, near, far.addresses["safe_secret"]), pause=0.2) as load:
        far.node.kill("swarmd")
        load.advance(5)
        far.node.start_swarmd()
        create_probe(cluster, "later", "--constraint node.hostname==node2 --network safe_secret")
        cluster.tasks("later")


@pytest.mark.emulated
def test_without_the_tunnel_nothing_is_sent_until_it_is_mended(cluster: Cluster) -> None:
    near, far = cluster.tasks("safe_echo")
    far.node.kill("swarmd")
    in_tunnel(far.node, "ip link delete wg0")
    with far.connect(near.addresses["safe_secret"], protocol="udp") as sender:
        assert not capture(cluster, partial(sender.send, b"x" * SIZE))[1]
    assert not far.reaches(near.addresses["safe_secret"])
    far.node.start_swarmd()
    wait("the tunnel", partial(call, far, near.addresses["safe_secret"]))


@pytest.mark.emulated
def test_one_setting_encrypts_all_networks_also_after_a_power_cut(cluster: Cluster) -> None:
    def check() -> None:
        near, far = tasks = cluster.tasks("safe_echo")
        wait("smaller packets", lambda: all(it.interfaces()[it.addresses["ingress"]]["mtu"] == 1390 for it in tasks))
        through_mesh = partial(cluster.client.ask, near.node.address, ECHO)
        wait_served(through_mesh, tasks)
        ports, is_readable = capture(cluster, lambda: (call(near, far.addresses["safe_open"]), through_mesh()))
        assert 4789 not in ports and not is_readable

    cluster.manager.run("swarmctl cluster update --encrypt-networks")
    check()
    old = {it.id for it in cluster.tasks("safe_echo")}
    cluster.power_cycle()
    wait("new tasks", lambda: old.isdisjoint(it.id for it in cluster.tasks("safe_echo")))
    check()


def without_encryption(bed: Bed) -> Cluster:
    cluster = Cluster(bed, "oci", size=1)
    node = cluster.manager
    create_probe(cluster.start(), "open", "-p 8000:7000")
    cluster.tasks("open")
    node.kill("swarmd")
    # Whatever the kernel has, the node cannot read a key from a directory.
    node.run("cd /run/skep/skep-*; rm -f tunnel.key; mkdir tunnel.key")
    node.start_swarmd()
    wait("the label", lambda: "skep.no-encryption" in cluster.api("nodes")[0]["Description"]["Engine"]["Labels"])
    return cluster


@pytest.mark.emulated
def test_the_advice_of_the_doctor_lets_a_node_encrypt_again(bed: Bed) -> None:
    cluster = without_encryption(bed)
    cluster.docker("network create --driver overlay --opt encrypted secret")
    create_probe(cluster, "secret", "--network secret")
    doctor = Doctor(cluster)
    finding = doctor.find("node1 cannot encrypt networks")
    cluster.manager.run("rmdir /run/skep/skep-*/tunnel.key")
    doctor.cure(finding, "systemctl restart")
    cluster.tasks("secret")


def test_a_node_without_wireguard_says_so(bed: Bed) -> None:
    cluster = without_encryption(bed)
    node = cluster.manager
    assert "node1" in node.run("swarmctl cluster update --encrypt-networks", check=False)
    cluster.docker("network create --driver overlay --opt encrypted secret")
    create_probe(cluster, "secret", "--network secret")
    wait("the reason", lambda: "WireGuard" in cluster.docker("service ps --no-trunc secret"))
    assert cluster.findings("node1", "encrypt")
    # Without a task that uses a network, the setting is accepted. The node must then leave the routing mesh.
    wait("the update", lambda: cluster.docker("service update --detach --replicas 0 open"))
    wait("the setting", lambda: node.run("swarmctl cluster update --encrypt-networks"))
    wait("the free port", lambda: not node.run("ss -Hltn sport 8000"))
