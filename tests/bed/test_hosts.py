"""What a node needs from its host, and what it changes there. Each test has servers of its own."""

import json
import re
from functools import partial

import pytest
from cluster import Cluster, Node
from host import exchange
from servers import SWITCH, Bed, Server
from stacks import create_probe, probe, wait_served, wait_warning
from waiting import FULL, wait


def test_a_udp_client_of_a_host_port_follows_an_update(bed: Bed, kind: str) -> None:
    cluster = Cluster(bed, kind, size=1).start()
    create_probe(cluster, "udp", "-p mode=host,published=8000,target=7000,protocol=udp")
    cluster.tasks("udp")
    with bed.client.connect(cluster.manager.address, 8000, "udp", timeout=0.5) as connection:
        wait("the first task", lambda: exchange(connection))
        cluster.update("udp")
        [task] = cluster.tasks("udp")
        wait("a new socket", lambda: bed.client.ask(cluster.manager.address, 8000, "udp", timeout=0.5))
        wait("the old socket", lambda: exchange(connection).task == task.id, seconds=10)


@pytest.mark.parametrize("is_router", [False, True], ids=["server", "router"])
def test_a_host_forwards_for_others_only_if_it_did_before(bed: Bed, kind: str, is_router: bool) -> None:
    cluster = Cluster(bed, kind, size=1)
    node, private = cluster.manager, Server(bed, "private", 50).boot()
    node.wire("eth1", private, "eth1")
    private.run("ip link delete eth0")
    targets = []
    for prefix, length, gateway in ("203.0.113.", "24", node.address), ("2001:db8:1::", "64 nodad", node.address6):
        node.run(f"ip address add {prefix}1/{length} dev eth1")
        private.run(f"ip address add {prefix}2/{length} dev eth1; ip route add default via {prefix}1")
        bed.client.run(f"ip route add {prefix}2 via {gateway}")
        targets.append(f"{prefix}2")
    private.start_probe()
    forwarding = "sysctl net.ipv4.ip_forward={0} net.ipv6.conf.all.forwarding={0}"
    node.run(forwarding.format(1))
    wait("the routes", lambda: all(map(bed.client.reaches, targets)))
    node.run(forwarding.format(int(is_router)))
    cluster.start()

    def publish(mode: str, port: int) -> None:
        create_probe(cluster, f"probe{port}", f"-p mode={mode},published={port},target=7000")
        wait_served(partial(bed.client.ask, node.address, port), cluster.tasks(f"probe{port}"))
        for target in targets:
            assert bed.client.reaches(target) == is_router, f"{target}, after publishing {port} with mode={mode}"

    publish("host", 8000)
    publish("ingress", 8001)
    # The new daemon finds forwarding turned on, and must remember why.
    node.kill("swarmd")
    node.start_swarmd()
    cluster.wait_ready()
    publish("ingress", 8002)


def test_the_mtu_follows_the_route(bed: Bed, kind: str) -> None:
    bed.mtu = 1400
    for server in bed.servers:
        server.run("ip link set eth0 mtu 1400")
    cluster = Cluster(bed, kind, size=2).start()
    cluster.deploy("mtu", {"near": probe("node1"), "far": probe("node2", 8000)})
    [near], [far] = cluster.tasks("mtu_near"), cluster.tasks("mtu_far")
    for task in near, far:
        assert task.interfaces()[task.addresses["mtu_default"]]["mtu"] == 1350
    inner = near, cluster.virtual_ip("mtu_far", "mtu_default"), 7000
    for host, address, port in inner, (bed.client, near.node.address, 8000), (far, SWITCH, 7000):
        with wait("a connection", partial(host.connect, address, port)) as connection:
            exchange(connection, 1_000_000)


def test_a_node_without_nft_says_so(bed: Bed, kind: str) -> None:
    cluster = Cluster(bed, kind, size=1)
    # Each server has its own view of this directory.
    cluster.manager.run("mv /usr/sbin/nft /usr/sbin/nft.off")
    cluster.start().docker("network create --driver overlay needy")
    create_probe(cluster, "needy", "--network needy")
    wait("the finding", lambda: cluster.findings("node1", "nft(ables)?"), pause=1)
    wait_warning(cluster, "--network needy", "node1", "nftables")


def inventory(node: Node) -> set[str]:
    """Returns the devices, tables, routing rules and namespaces of a node, except for those of a Docker engine."""
    found = {it["ifname"] for it in json.loads(node.run("ip -json link"))} - {"docker0", "docker_gwbridge"}
    found |= {it for it in node.run("nft list tables; iptables-save; ip6tables-save").splitlines() if " sk" in it}
    return found | {*node.run("ip rule; ip -6 rule").splitlines(), *node.namespaces()}


def test_removed_stacks_leave_nothing_behind(bed: Bed, kind: str) -> None:
    cluster = Cluster(bed, kind, size=2)
    pristine = inventory(cluster.manager)
    own = [it for it in cluster.start().nodes if it.kind != "stock"]

    sizes: dict[str, int] = {}

    def is_clean(node: Node) -> bool:
        # The node's bridge and tables stay, but the tables must not grow.
        assert not {it for it in inventory(node) - pristine if not re.search(r"skep-\w{8}|sk\w{8}-\+|^table ", it)}
        rules = node.run("nft --stateless list ruleset")
        if node.has_engine:
            # For each network, Debian's engine deletes this jump and inserts it again. If swarmd restores it meanwhile,
            # there are two. From then on it is never missing, so a third one still fails the test.
            rules = re.sub(r"(counter jump DOCKER-USER)\s+\1", r"\1", rules)
        assert not re.search(r"\b80\d\d\b", rules), rules
        # The node adds its rules for iptables a moment after its own tables. A size without them would be too small.
        assert rules.count("counter jump skep-") == 2, rules
        assert rules.count("== 0x00000000 accept") == rules.count("skep-forward {"), rules
        assert len(rules.split()) <= sizes.setdefault(node.name, len(rules.split())), rules
        return True

    for port in range(8000, 8100 if FULL else 8003):
        cluster.deploy("round", {"probe": probe(port=port, networks=["a", "b"])}, {"a": {}, "b": {"internal": True}})
        wait_served(partial(bed.client.ask, cluster.manager.address, port), cluster.tasks("round_probe"))
        assert all(node.namespaces() for node in own)
        cluster.remove("round")
        wait("the clean-up", lambda: all(map(is_clean, own)))

    worker = cluster.nodes[1]
    worker.run("swarmd leave --state-dir /var/lib/swarmd")

    def is_pristine() -> bool:
        assert inventory(worker) == pristine
        return True

    wait("a pristine host", is_pristine)
