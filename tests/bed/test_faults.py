"""The network while daemons, rules, devices and links fail."""

import contextlib
import itertools
import json
import time
from collections.abc import Callable, Iterator
from functools import partial

import pytest
from cluster import Cluster, Node, Task
from host import PROBE, exchange
from servers import OUTSIDE, SWITCH
from stacks import ECHO, Lab, create_probe, wait_served
from waiting import FULL, Load, wait

MENDING_SECONDS = 10


def wait_working(cluster: Cluster, lab: Lab) -> None:
    for task in lab.echo:
        wait_served(partial(task.ask, lab.echo_ip), lab.echo)
        wait_served(partial(cluster.client.ask, task.node.address, ECHO), lab.echo)
        wait("names", partial(task.dig, "echo"))


@contextlib.contextmanager
def traffic(cluster: Cluster, lab: Lab, callers: list[Task]) -> Iterator[Load]:
    """Uses open connections, new connections and names, in these tasks and through their nodes."""
    wait_working(cluster, lab)
    with contextlib.ExitStack() as sockets:
        requests: list[Callable[[], object]] = []
        for task in callers:
            for host, address, port in (task, lab.echo_ip, PROBE), (cluster.client, task.node.address, ECHO):
                requests.append(partial(exchange, sockets.enter_context(host.connect(address, port))))
                requests.append(partial(host.ask, address, port))
            requests += [partial(task.resolve, "single"), partial(task.resolve, OUTSIDE)]
        with Load(*requests, pause=0.1) as load:
            load.advance(2)
            yield load
            load.advance(10)


@pytest.mark.parametrize("index", [2, 0], ids=["worker", "manager"])
def test_a_restart_of_swarmd_breaks_nothing(cluster: Cluster, lab: Lab, index: int) -> None:
    node = cluster.nodes[index]
    with traffic(cluster, lab, lab.echo):
        node.kill("swarmd")
        time.sleep(2.5)  # The length of the outage.
        node.start_swarmd()
        cluster.wait_ready()
        # A new task shows that the node has a session again.
        wait(
            "a service",
            lambda: create_probe(cluster, node.name, f"--constraint node.hostname=={node} --network lab_front"),
        )
        cluster.tasks(node.name)
    assert cluster.tasks("lab_echo") == lab.echo


def test_a_worker_that_has_its_table_does_not_receive_it_again(cluster: Cluster, lab: Lab) -> None:
    table, names = cluster.nodes[2].path("/var/lib/swarmd/network/table"), (f"later{n}" for n in itertools.count())

    def is_resumed() -> bool:
        """Fails if the new service comes before the worker's new stream, or if the file is written anew."""
        before, name = table.read_bytes(), next(names)
        cluster.manager.kill("swarmd")
        cluster.manager.start_swarmd()
        cluster.wait_ready()
        wait("a service", lambda: create_probe(cluster, name, "--network lab_front"))
        [task] = cluster.tasks(name)
        wait("its endpoint", lambda: task.id.encode() in table.read_bytes())
        cluster.docker(f"service rm {name}")
        return lab.echo[2].id.encode() not in table.read_bytes().removeprefix(before)

    wait_working(cluster, lab)
    wait("a restart that sends only changes", is_resumed)


def test_workers_need_no_manager(cluster: Cluster, lab: Lab) -> None:
    worker = cluster.nodes[2]
    with traffic(cluster, lab, lab.echo[1:]) as load:
        cluster.manager.kill("swarmd")
        try:
            load.advance(300 if FULL else 30)
            # The worker now has only the table on its disk.
            worker.kill("swarmd")
            worker.start_swarmd()
            load.advance(20)
        finally:
            cluster.manager.start_swarmd()
        cluster.wait_ready()


@pytest.mark.parametrize(
    ("packets", "word"), [("udp dport 4789", "4789"), ("ip length > 1300", "MTU")], ids=["port", "mtu"]
)
def test_doctor_finds_a_bad_path(cluster: Cluster, lab: Lab, packets: str, word: str) -> None:
    wait("no finding", lambda: not cluster.findings(word, "node2", "node3"), pause=1)
    rule = f"iifname {{ node2, node3 }} oifname {{ node2, node3 }} {packets} drop"
    cluster.bed.switch.run(
        f"nft 'table bridge fault {{ chain path {{ type filter hook forward priority 0; {rule}; }}; }}'"
    )
    try:
        wait("the finding", lambda: cluster.findings(word, "node2", "node3"), pause=1)
        assert not cluster.findings(word, "node1")
    finally:
        cluster.bed.switch.run("nft delete table bridge fault")
    wait("the end of the finding", lambda: not cluster.findings(word, "node2", "node3"), pause=1)


@contextlib.contextmanager
def mending(cluster: Cluster, lab: Lab) -> Iterator[Node]:
    """Yields a node to damage. The same tasks must soon work again."""
    wait_working(cluster, lab)
    yield cluster.nodes[2]
    damaged = time.monotonic()
    wait_working(cluster, lab)
    assert time.monotonic() - damaged < MENDING_SECONDS


@pytest.mark.parametrize("damage", ["ip link delete vx0", "ip link delete br0", "nft flush ruleset"])
def test_a_node_mends_its_namespaces(cluster: Cluster, lab: Lab, damage: str) -> None:
    with mending(cluster, lab) as node:
        overlays = [it for it in node.namespaces() if "vx0" in node.run(f"nsenter --net={it} ip link")]
        assert overlays
        node.run("; ".join(f"nsenter --net={it} {damage}" for it in overlays))


def test_a_node_mends_the_links_of_its_host(cluster: Cluster, lab: Lab) -> None:
    with mending(cluster, lab) as node:
        links = json.loads(node.run("ip -json link show type veth"))
        own = [it["ifname"] for it in links if it["ifname"].startswith("sk")]
        assert own
        node.run("; ".join(f"ip link delete {it}" for it in own))
    wait("the way out", partial(lab.single.reaches, SWITCH), MENDING_SECONDS)


# This test is the last one, because a Docker engine does not restore its own rules.
def test_a_node_mends_its_rules(cluster: Cluster, lab: Lab) -> None:
    with mending(cluster, lab) as node:
        tables = {it for it in node.run("nft list tables").splitlines() if " sk" in it}
        node.run("nft flush ruleset")
        wait("the tables", lambda: tables <= set(node.run("nft list tables").splitlines()), MENDING_SECONDS)
    if cluster.kind == "oci":
        assert lab.single.reaches(SWITCH)
