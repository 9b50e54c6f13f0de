"""The resolver of containers."""

import contextlib
import random
from functools import partial

import pytest
from cluster import Cluster
from servers import OUTSIDE, SWITCH, SWITCH6
from stacks import Lab, probe
from waiting import Load, wait

transports = pytest.mark.parametrize("transport", ["+notcp", "+tcp"])


def test_programs_use_the_resolver(lab: Lab) -> None:
    assert "nameserver 127.0.0.11" in lab.single.run("cat /etc/resolv.conf")
    assert lab.single.resolve("echo") == {lab.echo_ip}
    assert SWITCH in lab.single.resolve(OUTSIDE)


@transports
def test_service_names_and_aliases(lab: Lab, transport: str) -> None:
    for name in "echo", "lab_echo", "mirror", "echo.lab_front":
        assert lab.single.dig(f"{transport} {name}") == {lab.echo_ip}, name


def test_names_ignore_case(lab: Lab) -> None:
    assert lab.single.dig("EcHo") == {lab.echo_ip}


@transports
def test_tasks_of_a_service(lab: Lab, transport: str) -> None:
    for name in "tasks.echo", "tasks.lab_echo":
        assert lab.single.dig(f"{transport} {name}") == {task.addresses["lab_front"] for task in lab.echo}


def test_task_names(lab: Lab) -> None:
    for task in lab.echo + lab.plain:
        assert lab.single.dig(task.name) == {task.addresses["lab_front"]}


def test_reverse_look_ups(lab: Lab) -> None:
    for task in lab.echo + lab.plain:
        assert lab.single.dig(f"-x {task.addresses['lab_front']}") == {f"{task.name}.lab_front."}


def test_dnsrr(lab: Lab) -> None:
    assert lab.single.dig("plain") == {task.addresses["lab_front"] for task in lab.plain}


def test_a_service_has_an_empty_answer_for_ipv6(lab: Lab) -> None:
    # After NXDOMAIN, musl would discard the IPv4 address too.
    answer = lab.single.tool("dig @127.0.0.11 echo AAAA")
    assert "NOERROR" in answer and "ANSWER: 0" in answer


@transports
def test_other_names_are_forwarded(lab: Lab, transport: str) -> None:
    assert lab.single.dig(f"{transport} {OUTSIDE}") == {SWITCH}
    assert lab.single.dig(f"{transport} {OUTSIDE} AAAA") == {SWITCH6}
    assert lab.single.dig(f"{transport} -x {SWITCH}") == {f"{OUTSIDE}."}
    assert "NXDOMAIN" in lab.single.tool(f"dig @127.0.0.11 {transport} unknown.example")


def test_an_internal_network_forwards_no_names(lab: Lab) -> None:
    assert not lab.inner.dig(OUTSIDE)


def test_names_belong_to_networks(cluster: Cluster, lab: Lab) -> None:
    assert lab.echo[0].dig("single") == {lab.single_ip}
    assert lab.echo[0].dig("inner") == {cluster.virtual_ip("lab_inner", "lab_back")}
    assert lab.inner.dig("echo") == lab.inner.dig("rear") == {cluster.virtual_ip("lab_echo", "lab_back")}
    for name in "inner", "tasks.inner", "rear", "lab_stranger", lab.stranger.name:
        assert not lab.single.dig(name), name


def test_names_follow_changes(cluster: Cluster, lab: Lab) -> None:
    cluster.deploy("late", {"late": probe("node1", networks=["lab_front"])}, {"lab_front": {"external": True}})
    cluster.update("late_late")
    [task] = cluster.tasks("late_late")
    wait("the new task", lambda: lab.single.dig("tasks.late") == {task.addresses["lab_front"]})
    cluster.remove("late")
    wait("the removal of the names", lambda: not lab.single.dig("late") and not lab.single.dig("tasks.late"))


def test_a_container_can_use_port_53(lab: Lab) -> None:
    with lab.single.open("udp") as own:
        own.bind(("0.0.0.0", 53))
        assert lab.single.dig("echo") == {lab.echo_ip}


@transports
def test_names_pass_the_own_firewall_of_a_container(lab: Lab, transport: str) -> None:
    """Such rules track the connections of the container. An answer must belong to the connection of its query."""
    rules = "type filter hook input priority 0; th sport 53 ct state != established drop;"
    lab.single.tool(f"nft 'table ip own {{ chain input {{ {rules} }}; }}'")
    try:
        assert lab.single.dig(f"{transport} echo") == {lab.echo_ip}
    finally:
        lab.single.tool("nft delete table ip own")


def test_bad_queries_hurt_no_other_container(lab: Lab) -> None:
    header, tail = b"\0\1\1\0\0\1\0\0\0\0\0\0", b"\0\1\0\1"
    # Two valid names, a pointer to itself, a truncated label, and a name that is too long.
    names = [b"\x08stranger\0", b"\x07unknown\x07example\0", b"\xc0\x0c", b"\x3fa", b"\1a" * 300 + b"\0"]
    queries = [b"", header, b"\xff" * 60000, *(header + name + tail for name in names)]
    queries += [random.Random(size).randbytes(size) for size in range(1, 100, 10)]
    connect = partial(lab.stranger.connect, "127.0.0.11", 53, timeout=1)
    with contextlib.ExitStack() as sockets:
        # These queries never end. The resolver may refuse further connections.
        with contextlib.suppress(ConnectionError):
            for _ in range(200):
                sockets.enter_context(connect()).send(b"\xff\xff" + header)
        datagrams = sockets.enter_context(connect("udp"))
        with Load(lambda: [datagrams.send(query) for query in queries], pause=0.001) as flood:
            for transport in ["+notcp", "+tcp"] * 5:
                flood.advance(50)
                assert lab.single.dig(f"{transport} echo") == {lab.echo_ip}
                assert lab.single.dig(f"{transport} {OUTSIDE}") == {SWITCH}
    wait("the sender's resolver", lambda: lab.stranger.dig("stranger") and lab.stranger.dig("+tcp stranger"))
