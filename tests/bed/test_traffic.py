"""Overlay networks, virtual IPs and the routing mesh."""

import contextlib
import socket
import struct
from collections.abc import Iterator
from functools import partial

import pytest
from cluster import PROBE_IMAGE, Cluster, Node, lines_with
from host import PROBE, Answer, Host, exchange
from servers import SWITCH
from stacks import ECHO, IPV4_ONLY, SINGLE, Lab, probe, wait_served
from waiting import wait

protocols = pytest.mark.parametrize("protocol", ["tcp", "udp"])


@pytest.fixture
def stack(cluster: Cluster) -> Iterator[str]:
    """The name of a stack for one test."""
    yield "own"
    cluster.remove("own")


@protocols
def test_overlay_connects_tasks(lab: Lab, protocol: str) -> None:
    for caller, network in (lab.single, "lab_front"), (lab.inner, "lab_back"):
        for task in lab.echo:
            assert caller.ask(task.addresses[network], PROBE, protocol) == (task.id, caller.addresses[network])


def test_overlay_networks_are_isolated(lab: Lab) -> None:
    # The first two tasks share a node. Their addresses include those on its bridge and on the ingress network.
    for caller, target in (lab.stranger, lab.single), (lab.single, lab.inner), (lab.stranger, lab.echo[0]):
        # Bridges of different nodes can use the same addresses.
        for address in target.interfaces().keys() - caller.interfaces().keys():
            assert not caller.reaches(address), f"{caller.name} reaches {target.name} at {address}"
    assert not lab.stranger.reaches(lab.single_ip)


def test_overlay_is_closed_to_other_hosts(cluster: Cluster, lab: Lab) -> None:
    for address in lab.single.interfaces():
        cluster.client.run(f"ip route add {address} via {lab.single.node.address}")
        assert not cluster.client.reaches(address)


def test_overlay_has_a_way_out_unless_internal(lab: Lab) -> None:
    for task in lab.single, lab.echo[0], lab.plain[0]:
        assert task.ask(SWITCH) == ("host", task.node.address)
    assert not lab.inner.reaches(SWITCH)


def vxlan_packet(vni: int, source: str, target: str, port: int, payload: bytes) -> bytes:
    """Returns a UDP datagram between two tasks, as it travels between their nodes."""
    sender, receiver = socket.inet_aton(source), socket.inet_aton(target)
    udp = struct.pack("!4H", port, port, 8 + len(payload), 0) + payload
    ip = bytearray(struct.pack("!HH4xBB2x", 0x4500, 20 + len(udp), 64, socket.IPPROTO_UDP) + sender + receiver)
    ip[10:12] = (-int.from_bytes(ip) % 0xFFFF).to_bytes(2)
    # The source MAC address is unknown. A VXLAN device can drop a known one from the wrong node even without a rule.
    ethernet = b"\x02\x42" + receiver + b"\x02\x43" + sender + b"\x08\x00"
    return struct.pack("!B3xI", 8, vni << 8) + ethernet + ip + udp


def test_overlay_accepts_vxlan_from_members_only(cluster: Cluster, lab: Lab) -> None:
    vni = int(cluster.api("networks/lab_front")["Options"]["com.docker.network.driver.overlay.vxlanid_list"])
    source, target = lab.echo[0], lab.single
    packet = partial(vxlan_packet, vni, source.addresses["lab_front"], target.addresses["lab_front"], 9000)
    with target.open("udp") as receiver:
        receiver.bind(("0.0.0.0", 9000))
        for server in cluster.client, source.node:
            with server.connect(target.node.address, 4789, "udp") as sender:
                sender.send(packet(server.name.encode()))
        assert receiver.recv(100).decode() == source.node.name


@protocols
def test_virtual_ip_balances_and_keeps_the_address(lab: Lab, protocol: str) -> None:
    ask = partial(lab.single.ask, lab.echo_ip, PROBE, protocol)
    wait_served(ask, lab.echo)
    assert {ask().client for _ in range(30)} == {lab.single.addresses["lab_front"]}


def test_callers_can_choose_their_source_port(lab: Lab) -> None:
    def ask(source_port: int, address: str) -> Answer:
        connection = sockets.enter_context(lab.single.open("tcp"))
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        connection.bind(("0.0.0.0", source_port))
        connection.connect((address, PROBE))
        return exchange(connection)

    wait_served(partial(lab.single.ask, lab.echo_ip), lab.echo)
    # The second connection of each port has the same ends as the first one after its translation.
    with contextlib.ExitStack() as sockets:
        # Earlier connections may still hold any port from 32768 to 60999.
        for port in *range(700, 730), *range(32738, 32768), *range(65506, 65536):
            first = ask(port, lab.echo_ip)
            [task] = [it for it in lab.echo if it.id == first.task]
            assert ask(port, task.addresses["lab_front"]) == first == (task.id, lab.single.addresses["lab_front"])


def test_only_the_node_of_a_caller_tracks_its_connections(cluster: Cluster, lab: Lab) -> None:
    caller, network = lab.echo[0], cluster.api("networks/lab_front")["Id"]

    def is_tracked(node: Node) -> bool:
        [namespace] = [it for it in node.namespaces() if it.endswith(network)]
        flows = node.run(f"nsenter --net={namespace} cat /proc/net/nf_conntrack")
        return bool(lines_with(flows, f"src={caller.addresses['lab_front']}", f"sport={port}"))

    with caller.connect(lab.single_ip) as connection:
        exchange(connection)
        port = connection.getsockname()[1]
        assert is_tracked(caller.node)
        assert not is_tracked(lab.single.node)
        # The rules of a Docker engine track the connections inside its containers.
        if cluster.kind == "oci":
            for task in caller, lab.single:
                assert not lines_with(task.tool("cat /proc/net/nf_conntrack"), "ipv4")


def test_virtual_ip_on_an_internal_network(cluster: Cluster, lab: Lab) -> None:
    wait_served(partial(lab.inner.ask, cluster.virtual_ip("lab_echo", "lab_back")), lab.echo)


@protocols
def test_virtual_ip_of_the_own_service(lab: Lab, protocol: str) -> None:
    wait_served(partial(lab.single.ask, lab.single_ip, PROBE, protocol), [lab.single])
    wait_served(partial(lab.echo[0].ask, lab.echo_ip, PROBE, protocol), lab.echo)


@protocols
@pytest.mark.parametrize("family", ["ipv4", "ipv6"])
def test_mesh_answers_on_each_node_and_keeps_the_address(
    cluster: Cluster, lab: Lab, family: str, protocol: str
) -> None:
    client, *nodes = (it.address if family == "ipv4" else it.address6 for it in [cluster.client, *cluster.nodes])
    for node in nodes:
        wait_served(partial(cluster.client.ask, node, ECHO, protocol), lab.echo)
        wait_served(partial(cluster.client.ask, node, SINGLE, protocol), [lab.single])
    assert {cluster.client.ask(node, SINGLE, protocol).client for node in nodes} == {client}


def test_mesh_connects_ipv6_clients_to_ipv4_programs(cluster: Cluster, lab: Lab) -> None:
    for node in cluster.nodes:
        wait_served(partial(cluster.client.ask, node.address6, IPV4_ONLY), [lab.single])


@protocols
def test_mesh_serves_the_nodes(cluster: Cluster, lab: Lab, protocol: str) -> None:
    for node in cluster.nodes:
        for address in "127.0.0.1", *(it.address for it in cluster.nodes):
            wait_served(partial(node.ask, address, SINGLE, protocol), [lab.single])


@protocols
def test_mesh_serves_tasks(cluster: Cluster, lab: Lab, protocol: str) -> None:
    for caller in lab.single, lab.stranger, lab.echo[0], lab.plain[0]:
        for node in cluster.nodes:
            wait_served(partial(caller.ask, node.address, SINGLE, protocol), [lab.single])


def test_mesh_serves_one_source_port_through_all_nodes(cluster: Cluster, lab: Lab) -> None:
    with contextlib.ExitStack() as sockets:
        connections = [sockets.enter_context(cluster.client.open("tcp")) for _ in cluster.nodes]
        for connection, node in zip(connections, cluster.nodes, strict=True):
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            connection.bind(("0.0.0.0", 20000))
            connection.connect((node.address, SINGLE))
        assert {exchange(connection).task for connection in connections} == {lab.single.id}


@pytest.mark.parametrize(("protocol", "size"), [("tcp", 1_000_000), ("udp", 4000)])
def test_large_messages(cluster: Cluster, lab: Lab, protocol: str, size: int) -> None:
    with lab.echo[0].connect(lab.single_ip, PROBE, protocol) as connection:
        exchange(connection, size)
    with cluster.client.connect(cluster.manager.address, SINGLE, protocol) as connection:
        exchange(connection, size)


def test_only_healthy_tasks_get_traffic(cluster: Cluster, lab: Lab, stack: str) -> None:
    for node in cluster.nodes:
        node.path("/run/gate").mkdir()
    check = {"test": "touch /gate/checked; test -e /gate/open", "interval": "1s", "start_period": "1h", "retries": 1}
    service = probe(port=8010, networks=["lab_front"], volumes=["/run/gate:/gate"], healthcheck=check)
    cluster.deploy(stack, {"gated": service}, {"lab_front": {"external": True}})
    wait("all containers", lambda: all(node.path("/run/gate/checked").exists() for node in cluster.nodes))
    virtual_ip = cluster.virtual_ip(f"{stack}_gated", "lab_front")
    assert not lab.single.reaches(virtual_ip)
    assert not cluster.client.reaches(cluster.manager.address, 8010)

    def expect(count: int) -> None:
        healthy = cluster.tasks(f"{stack}_gated", count)
        wait_served(partial(lab.single.ask, virtual_ip), healthy)
        for node in cluster.nodes:
            wait_served(partial(cluster.client.ask, node.address, 8010), healthy)
        wait("the names", lambda: lab.single.dig("tasks.gated") == {it.addresses["lab_front"] for it in healthy})

    for node in cluster.nodes[:2]:
        node.path("/run/gate/open").touch()
    expect(2)
    cluster.nodes[0].path("/run/gate/open").unlink()
    expect(1)


def test_udp_clients_follow_an_update(cluster: Cluster, lab: Lab, stack: str) -> None:
    with cluster.client.connect(cluster.manager.address, 8011, "udp", timeout=0.5) as outer:
        # This flow is older than the service.
        outer.send(b"x\n")
        cluster.deploy(stack, {"udp": probe("node2", 8011, networks=["lab_front"])}, {"lab_front": {"external": True}})
        with lab.single.connect(cluster.virtual_ip(f"{stack}_udp", "lab_front"), PROBE, "udp", timeout=0.5) as inner:
            wait("the first task", lambda: exchange(outer) and exchange(inner))
            cluster.update(f"{stack}_udp")
            [task] = cluster.tasks(f"{stack}_udp")
            wait("the new task", lambda: exchange(outer).task == exchange(inner).task == task.id, seconds=20)


def test_docker_run_on_an_attachable_network(cluster: Cluster, lab: Lab) -> None:
    if cluster.kind == "oci":
        assert "engine" in cluster.docker(f"run --network lab_front {PROBE_IMAGE}", check=False)
        return
    assert "attachable" in cluster.docker(f"run --rm --network lab_back {PROBE_IMAGE} test 1", check=False)
    for node in cluster.nodes[:2]:
        assert lab.echo_ip in node.run(f"docker run --rm --network lab_front {PROBE_IMAGE} getent ahosts echo")
    worker = cluster.nodes[1]
    worker.run(f"docker run -d --name guest -e TASK=guest --network lab_front {PROBE_IMAGE}")
    guest = Host(worker.path(f"/proc/{worker.api('containers/guest/json')['State']['Pid']}"))
    [address] = wait("the container's name", lambda: lab.single.dig("guest"))
    wait("the container", lambda: lab.single.ask(address).task == "guest")
    wait_served(partial(guest.ask, lab.echo_ip), lab.echo)
    worker.run("docker rm -f guest")
    wait("the removal of the name", lambda: not lab.single.dig("guest"))
