"""What clients notice when the node of a task is lost."""

import contextlib
import socket
import time
from collections.abc import Iterator
from functools import partial

import pytest
from cluster import Cluster, Node
from host import PROBE, Host, exchange
from servers import Bed
from stacks import ECHO, SINGLE, Lab, probe, responders, wait_served
from waiting import Load, wait

KINDS = "oci"
# Answers each request 70 seconds after its end. Connection tracking by default forgets such a connection after 60.
SLOW_SERVER = """
import socket, threading, time
def answer(connection):
    request = connection.makefile("rb").read()
    time.sleep(70)
    connection.sendall(request)
server = socket.create_server(("", 7100))
while True:
    threading.Thread(target=answer, args=server.accept()[:1]).start()
"""


@contextlib.contextmanager
def cut_off(cluster: Cluster, node: Node) -> Iterator[None]:
    cluster.bed.switch.run(f"ip link set {node} down")
    try:
        yield
    finally:
        cluster.bed.switch.run(f"ip link set {node} up")


def state(witness: Cluster | Node, node: Node) -> str:
    return next(
        str(row["Status"]["State"]) for row in witness.api("nodes") if row["Description"]["Hostname"] == node.name
    )


def set_heartbeat(cluster: Cluster, node: Node, period: str) -> None:
    """Changes the period, and makes a node use it at once."""
    cluster.manager.run(f"swarmctl cluster update --dispatcher-heartbeat {period}")
    log = node.directory / "swarmd.log"
    node.kill("swarmd")
    sessions = log.read_text().count("session opened")
    node.start_swarmd()
    wait("a new session", lambda: log.read_text().count("session opened") > sessions)


def connect_to(task: str, host: Host, address: str, port: int) -> socket.socket:
    """Returns a connection that the load balancer has given to this task."""

    def attempt() -> socket.socket | None:
        connection = host.connect(address, port, timeout=30)
        if exchange(connection).task == task:
            return connection
        connection.close()
        return None

    return wait(f"a connection to {task}", attempt)


@pytest.mark.slow
def test_an_answer_arrives_long_after_the_client_has_closed_its_half(cluster: Cluster, lab: Lab) -> None:
    server, client = lab.single, lab.echo[0]
    server.node.path("/run/slow.py").write_text(SLOW_SERVER)
    server.node.start("slow", f"nsenter --net=/proc/{server.proc.name}/ns/net python3 /run/slow.py")
    wait("the server", partial(server.reaches, "127.0.0.1", 7100))
    with contextlib.ExitStack() as sockets:
        addresses = lab.single_ip, server.addresses["lab_front"]
        connections = [sockets.enter_context(client.connect(address, 7100, timeout=80)) for address in addresses]
        for connection in connections:
            connection.sendall(b"honey")
            connection.shutdown(socket.SHUT_WR)
        assert [connection.recv(5) for connection in connections] == [b"honey", b"honey"]


def test_an_unreachable_node_gets_no_new_connections_until_it_returns(cluster: Cluster, lab: Lab) -> None:
    caller, lost = lab.echo[0], cluster.nodes[2]
    # With this period, the managers decide nothing during the test.
    set_heartbeat(cluster, lost, "1m")
    asks = partial(caller.ask, lab.echo_ip), partial(cluster.client.ask, caller.node.address, ECHO)
    for ask in asks:
        wait_served(ask, lab.echo)
    with connect_to(lab.echo[2].id, caller, lab.echo_ip, PROBE) as kept:
        with cut_off(cluster, lost):
            # An attempt that has gone to the lost node is repeated with another task.
            for ask in asks:
                assert responders(ask) == {task.id for task in lab.echo[:2]}
            assert caller.dig("tasks.echo.lab_front") == {task.addresses["lab_front"] for task in lab.echo[:2]}
            assert caller.dig("tasks.single") == {lab.single.addresses["lab_front"]}
        assert exchange(kept).task == lab.echo[2].id
    for ask in asks:
        wait_served(ask, lab.echo)


def test_a_node_that_has_rebooted_stays_withdrawn_until_its_tasks_are_replaced(bed: Bed) -> None:
    cluster = Cluster(bed, "oci").start()
    manager, _, lost = cluster.nodes
    cluster.deploy("quick", {"echo": probe(port=ECHO)})
    ask, tasks = partial(cluster.client.ask, manager.address, ECHO, timeout=0.9), cluster.tasks("quick_echo")
    wait_served(ask, tasks)
    set_heartbeat(cluster, lost, "1m")
    lost.cut_power()
    wait_served(ask, tasks[:2])
    lost.boot().run(f"iptables -A OUTPUT -d {manager.address} -p tcp -j REJECT")
    with Load(ask) as load:
        lost.start_swarmd()
        wait("its own port", partial(cluster.client.ask, lost.address, ECHO, timeout=1))
        time.sleep(5)  # The tasks would return in this time.
        load.advance(30)
    lost.run("iptables -F OUTPUT")
    wait("a new task", lambda: cluster.tasks("quick_echo")[2].id != tasks[2].id)
    wait_served(ask, cluster.tasks("quick_echo"))


def test_connections_are_reset_only_when_their_node_is_down_and_silent(cluster: Cluster, lab: Lab) -> None:
    caller, lost = lab.echo[0], cluster.nodes[2]
    set_heartbeat(cluster, lost, "1s")
    ways = [
        (caller, lab.single_ip, PROBE),
        (caller, lab.single.addresses["lab_front"], PROBE),
        (cluster.client, caller.node.address, SINGLE),
        (cluster.client, caller.node.address6, SINGLE),
    ]
    with contextlib.ExitStack() as sockets:
        connections = [sockets.enter_context(connect_to(lab.single.id, *way)) for way in ways]
        lost.kill("swarmd")
        wait("the verdict", lambda: state(cluster, lost) == "down")
        time.sleep(3)  # A wrong withdrawal would happen in this time.
        assert {exchange(connection).task for connection in connections} == {lab.single.id}
        lost.cut_power()
        for connection in connections:
            # The client only waits, and sends nothing that could be refused.
            with pytest.raises(ConnectionResetError):
                connection.recv(1)


@pytest.mark.emulated
@pytest.mark.parametrize(
    ("kinds", "network"), [("oci+oci", {"driver_opts": {"encrypted": ""}}), ("oci+stock", {})], ids=["tunnel", "engine"]
)
def test_a_node_is_withdrawn_behind_a_tunnel_and_as_an_engine(bed: Bed, kinds: str, network: dict[str, object]) -> None:
    cluster = Cluster(bed, kinds).start()
    cluster.manager.run("swarmctl cluster update --dispatcher-heartbeat 10m")
    cluster.deploy("two", {"echo": probe(networks=["front"])}, {"front": network})
    near, far = tasks = cluster.tasks("two_echo")
    ask = partial(near.ask, cluster.virtual_ip("two_echo", "two_front"))
    wait_served(ask, tasks)
    with cut_off(cluster, far.node):
        wait_served(ask, [near])
        assert state(cluster, far.node) == "ready"
    wait_served(ask, tasks)


@pytest.mark.slow
@pytest.mark.parametrize("period", ["1s", "5s"])
def test_an_engine_keeps_its_task_whichever_manager_is_cut_off(bed: Bed, period: str) -> None:
    cluster = Cluster(bed, "oci+oci+oci+stock").start(managers=3)
    *managers, engine = cluster.nodes
    cluster.manager.run(f"swarmctl cluster update --dispatcher-heartbeat {period}")
    cluster.deploy("one", {"echo": probe(engine.name)})
    before = cluster.tasks("one_echo")
    # The engine is connected to one of them, and may move to one that was cut off before.
    for lost, witness in zip(managers * 2, (managers[1:] + managers[:1]) * 2, strict=True):
        with cut_off(cluster, lost):
            wait("the verdict", lambda: state(witness, lost) == "down", pause=1)  # noqa: B023 (it is called at once)
        cluster.wait_ready()
        assert cluster.tasks("one_echo") == before
