"""A node shares its host with the administrator's firewall, and with other programs that forward packets."""

import os
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import firewalls
import pytest
from cluster import PROBE_IMAGE, Cluster, Node
from firewalls import both, restore
from host import PROBE, Host, exchange
from registry import HERE
from rented import RentedCluster
from servers import SWITCH, Bed, Server
from stacks import create_probe
from waiting import Load, wait

MESH, HOST = 8000, 8001
LINK_LOCAL = "fe80::1"
PRIVATE = "203.0.113.2"
# The seconds after which a silent port counts as closed.
PATIENCE = 2 if os.getenv("SKEP_BED_EMULATED") else 0.3
# netfilter-persistent has this place in a boot.
RULES_UNIT = """
[Unit]
DefaultDependencies=no
Before=network-pre.target
Wants=network-pre.target
[Service]
Type=oneshot
ExecStart=sh -ec '{}'
[Install]
WantedBy=multi-user.target
"""

orders = pytest.mark.parametrize("is_first", [True, False], ids=["before", "after"])


@dataclass(frozen=True)
class Way:
    """One way to a published port."""

    address: str
    port: int
    protocol: str

    def serves(self, client: Server) -> bool:
        family = socket.AF_INET6 if ":" in self.address else socket.AF_INET
        with client.open(self.protocol, family, timeout=PATIENCE) as connection:
            try:
                if self.address == LINK_LOCAL:
                    scope = int(client.path("/sys/class/net/eth0/ifindex").read_text())
                    connection.connect((self.address, self.port, 0, scope))
                else:
                    connection.connect((self.address, self.port))
                return bool(exchange(connection))
            except OSError:
                return False


def wait_closed(ways: list[Way], stranger: Server, friend: Server) -> None:
    """Waits until only the friend is served."""

    def is_closed(way: Way) -> bool:
        return not way.serves(stranger) and way.serves(friend)

    for way in ways:
        wait(f"the end of {way}", partial(is_closed, way))


class Site:
    """One node, with a port of the mesh and one of the host. The client is a stranger, and the switch is a friend."""

    def __init__(self, bed: Bed, kind: str = "oci") -> None:
        self.cluster = Cluster(bed, kind, size=1)
        self.node, self.stranger, self.friend = self.cluster.manager, bed.client, bed.switch
        self.node.run(f"ip address add {LINK_LOCAL}/64 dev eth0 nodad")
        firewalls.install(self.node)
        self.ways = [
            Way(address, port, protocol)
            for address in (self.node.address, self.node.address6, LINK_LOCAL)
            for port in (MESH, HOST)
            for protocol in ("tcp", "udp")
            # A relay answers datagrams from the first link-local address, which is another one.
            if (address, protocol) != (LINK_LOCAL, "udp")
        ]
        self.tasks: list[Host] = []

    def publish(self) -> None:
        for name, mode, port in ("mesh", "ingress", MESH), ("host", "host", HOST):
            ports = [f"-p mode={mode},published={port},target={PROBE},protocol={it}" for it in ("tcp", "udp")]
            create_probe(self.cluster, name, " ".join(ports))
        self.tasks = [*self.cluster.tasks("mesh"), *self.cluster.tasks("host")]

    def keep_forwarded_ways(self) -> None:
        """Leaves out the relayed clients. The firewall's rules for incoming packets stop them."""
        self.ways = [way for way in self.ways if way.address == self.node.address or way.port == MESH]
        self.ways = [way for way in self.ways if way.address != LINK_LOCAL]

    def wait_open(self, client: Server) -> None:
        for way in self.ways:
            wait(f"{way} for {client}", partial(way.serves, client))

    def wait_way_out(self) -> None:
        for task in self.tasks:
            wait("the way out", partial(task.reaches, SWITCH))

    def wait_closed(self) -> None:
        wait_closed(self.ways, self.stranger, self.friend)

    def sources(self, client: Server) -> list[str]:
        [link_local] = client.run("ip -6 -brief address show dev eth0 scope link").split()[2:]
        return [client.address, client.address6, link_local.split("/")[0]]

    def for_each_source(self, client: Server, arguments: str) -> None:
        for source in self.sources(client):
            self.node.run(f"{'ip6tables' if ':' in source else 'iptables'} {arguments.format(source)}")


@pytest.fixture(scope="module")
def shared(programs: Path) -> Iterator[Site]:
    with Bed(programs) as bed:
        site = Site(bed)
        site.cluster.start()
        # The administrator can close a port before it is published.
        wait("the chain", lambda: site.node.run("iptables -S DOCKER-USER; ip6tables -S DOCKER-USER"), seconds=20)
        site.publish()
        yield site


@pytest.fixture
def site(shared: Site) -> Site:
    restore(shared.node, "", "ACCEPT")
    wait("the chain", lambda: shared.node.run("iptables -S DOCKER-USER; ip6tables -S DOCKER-USER"))
    shared.wait_open(shared.stranger)
    return shared


def test_the_manual_opens_a_port_to_some_addresses(site: Site) -> None:
    manual = (HERE.parent.parent / "docs/networks.md").read_text()
    [example] = [block.removeprefix("sh\n") for block in manual.split("```") if "-I DOCKER-USER" in block]
    example = example.replace("203.0.113.7", site.friend.address)
    example = example.replace("2001:db8::7", ",".join(site.sources(site.friend)[1:]))
    for port in MESH, HOST:
        for protocol in "tcp", "udp":
            site.node.run(example.replace("5432", str(port)).replace("tcp", protocol))
    site.wait_closed()
    site.wait_way_out()


def test_a_later_denial_comes_before_our_rules(site: Site) -> None:
    site.for_each_source(site.stranger, "-A FORWARD -s {} -o sk+ -j REJECT")
    site.wait_closed()


def test_a_rule_for_the_port_of_a_container_holds_for_both_families(site: Site) -> None:
    for protocol in "tcp", "udp":
        both(site.node, f"-A DOCKER-USER -p {protocol} --dport {PROBE} -j DROP")
    for way in site.ways:

        def is_as_ruled(way: Way = way) -> bool:
            # The mesh translates its ports later.
            return way.serves(site.stranger) == (way.port == MESH)

        wait(str(way), is_as_ruled)


@pytest.mark.parametrize(
    "rules",
    [
        "",
        "-A FORWARD -j LOG\n-A FORWARD -j REJECT",
        ":site -\n-A FORWARD -j site\n-A site -i eth9 -j DROP\n-A site -j DROP",
    ],
    ids=["policy", "catch-all", "inner"],
)
def test_restored_defaults_close_nothing(site: Site, rules: str) -> None:
    restore(site.node, rules)
    site.wait_open(site.stranger)
    site.wait_way_out()


def write_denials(server: Server, sources: list[str], others: str = "") -> str:
    """Writes files of rules, and returns the commands that load them."""
    # A handwritten file lacks the jump to this chain. The rule after it would let any packet skip our rules.
    for program, has_colon in ("iptables", False), ("ip6tables", True):
        denied = ",".join(source for source in sources if (":" in source) == has_colon)
        rules = f"-A DOCKER-USER -s {denied} -j DROP\n-A FORWARD -j ACCEPT\n{others}"
        server.path(f"/etc/{program}.rules").write_text(f"*filter\n:FORWARD ACCEPT\n:DOCKER-USER -\n{rules}\nCOMMIT\n")
    return "iptables-restore /etc/iptables.rules; ip6tables-restore /etc/ip6tables.rules"


def refusals(ways: list[Way], stranger: Server) -> Load:
    def is_refused(way: Way) -> None:
        assert not way.serves(stranger), way

    return Load(*(partial(is_refused, way) for way in ways))


@pytest.mark.parametrize("others", ["", "COMMIT\n*mangle"], ids=["filter", "mangle"])
def test_a_reload_opens_no_port_for_a_moment(site: Site, others: str) -> None:
    reload = write_denials(site.node, site.sources(site.stranger), others)
    site.node.run(reload)
    site.wait_closed()
    with refusals(site.ways, site.stranger) as load:
        site.node.run(reload)
        load.advance(10)
        site.wait_closed()


@pytest.mark.emulated
def test_the_kernel_of_debian_takes_all_rules(bed: Bed) -> None:
    site = Site(bed)
    site.cluster.start()
    site.publish()
    site.wait_open(site.stranger)
    reload = write_denials(site.node, site.sources(site.stranger), "COMMIT\n*mangle")
    site.node.run(reload)
    site.wait_closed()
    with refusals(site.ways, site.stranger):
        site.node.run(reload)
        site.wait_closed()


@pytest.mark.slow
@pytest.mark.parametrize("table", ["filter", "mangle"])
def test_a_failed_listing_opens_no_port(site: Site, table: str) -> None:
    node = site.node
    reload = write_denials(node, site.sources(site.stranger), "COMMIT\n*mangle")
    node.run(reload)
    site.wait_closed()
    fail = f'case "$*" in *"-t {table} -S") echo >>/run/failures; exit 4;; esac'
    node.path("/run/failing").write_text(f'#!/bin/sh\n{fail}\nexec xtables-nft-multi "${{0##*/}}" "$@"\n')
    node.run("chmod +x /run/failing")
    with refusals(site.ways, site.stranger) as load:
        node.run("for name in iptables ip6tables; do ln -sf /run/failing /etc/alternatives/$name; done")
        for _ in range(2):
            node.run(f"rm -f /run/failures; {reload}")
            wait("a failure", node.path("/run/failures").exists)
            load.advance(10)
        node.run("for name in iptables ip6tables; do ln -sf /usr/sbin/$name-nft /etc/alternatives/$name; done")
        site.wait_closed()


@pytest.mark.slow
def test_a_boot_opens_no_port_of_a_cluster(bed: Bed) -> None:
    cluster = RentedCluster(bed)
    server, stranger, friend = cluster.managers[1], bed.client, bed.switch
    for name, mode, port in ("mesh", "ingress", MESH), ("host", "host", HOST):
        publish = f"-p mode={mode},published={port},target={PROBE}"
        cluster.user.swarmctl(f"service create --name {name} --mode global {publish} {PROBE_IMAGE}")
    ways = [Way(address, port, "tcp") for address in (server.address, server.address6) for port in (MESH, HOST)]
    load = write_denials(server, [stranger.address, stranger.address6])
    server.path("/etc/systemd/system/rules.service").write_text(RULES_UNIT.format(load))
    server.run("systemctl enable --now rules; sync")

    wait_closed(ways, stranger, friend)
    with refusals(ways, stranger):
        for stop in server.shut_down, server.cut_power:
            stop()
            server.boot()
            wait_closed(ways, stranger, friend)


def test_rules_in_their_place_are_left_alone(site: Site) -> None:
    site.for_each_source(site.stranger, "-A DOCKER-USER -s {} -m comment --comment 'a \"b\"' -j REJECT")
    site.wait_closed()
    listing = "nft --handle --stateless list ruleset"
    before = site.node.run(listing)
    # The node has inspected all rules when it has restored this table.
    for _ in range(2):
        site.node.run("nft flush chain ip skep-forward accepted")
        wait("the rule", lambda: "mark" in site.node.run("nft list chain ip skep-forward accepted"))
    assert [line for line in before.splitlines() if "accept #" not in line] == [
        line for line in site.node.run(listing).splitlines() if "accept #" not in line
    ]


def add_private_network(bed: Bed, node: Node) -> None:
    """Puts a server behind the node, and gives the client a route to it."""
    private = Server(bed, "private", 50).boot()
    node.wire("eth1", private, "eth1")
    node.run("ip address add 203.0.113.1/24 dev eth1")
    private.run(f"ip link delete eth0; ip address add {PRIVATE}/24 dev eth1; ip route add default via 203.0.113.1")
    private.start_probe()
    bed.client.run(f"ip route add {PRIVATE} via {node.address}")


def test_a_later_program_can_accept_its_packets(site: Site) -> None:
    add_private_network(site.cluster.bed, site.node)
    wait("the default", lambda: not site.stranger.reaches(PRIVATE))
    # wg-quick is often set up like this.
    site.node.run("iptables -A FORWARD -i eth1 -j ACCEPT; iptables -A FORWARD -o eth1 -j ACCEPT")
    wait("the route", lambda: site.stranger.reaches(PRIVATE))
    restore(site.node, "", "ACCEPT")
    wait("the default", lambda: not site.stranger.reaches(PRIVATE))


@pytest.mark.slow
@orders
@pytest.mark.parametrize("backend", ["nft", "legacy"])
def test_iptables_restore(bed: Bed, backend: str, is_first: bool) -> None:
    site = Site(bed)
    for program in "iptables", "iptables-restore", "ip6tables", "ip6tables-restore":
        site.node.run(f"ln -sf /usr/sbin/xtables-{backend}-multi /etc/alternatives/{program}")

    def load() -> None:
        restore(site.node, ":DOCKER-USER -\n-A FORWARD -j REJECT")
        site.for_each_source(site.stranger, "-A DOCKER-USER -s {} -j DROP")

    if is_first:
        load()
    site.cluster.start()
    site.publish()
    if not is_first:
        site.wait_open(site.stranger)
        load()
    site.wait_closed()
    site.wait_way_out()


@pytest.mark.slow
@orders
def test_ufw(bed: Bed, is_first: bool) -> None:
    site = Site(bed)
    # The relays receive their clients like any program of the host.
    site.node.run(f"ufw allow {MESH}; ufw allow {HOST}")
    for source in site.sources(site.stranger):
        site.node.run(f"ufw route deny from {source}")
    if is_first:
        site.node.run("ufw --force enable")
    site.cluster.start()
    site.publish()
    if not is_first:
        site.wait_open(site.stranger)
        site.node.run("ufw --force enable")
    site.wait_closed()
    site.wait_way_out()
    site.node.run(f"ufw delete allow {MESH}; ufw delete allow {HOST}; ufw default reject routed; ufw reload")
    site.keep_forwarded_ways()
    site.wait_closed()
    site.wait_way_out()


@pytest.mark.slow
def test_ufw_keeps_the_rules_of_the_manual(bed: Bed) -> None:
    site = Site(bed)
    site.keep_forwarded_ways()
    for name, friend in ("after.rules", site.friend.address), ("after6.rules", site.friend.address6):
        file, port = site.node.path(f"/etc/ufw/{name}"), "-i eth0 -m conntrack --ctdir ORIGINAL"
        rules = f":DOCKER-USER - [0:0]\n-A DOCKER-USER {port} -s {friend} -j RETURN\n-A DOCKER-USER {port} -j DROP"
        file.write_text(file.read_text().replace("\nCOMMIT", f"\n{rules}\nCOMMIT"))
    site.node.run("ufw --force enable")
    site.cluster.start()
    site.publish()
    site.wait_closed()
    site.node.run("ufw reload")
    site.wait_closed()


@pytest.mark.slow
@orders
def test_firewalld(bed: Bed, is_first: bool) -> None:
    site = Site(bed)
    site.keep_forwarded_ways()
    if is_first:
        firewalls.start_firewalld(site.node)
    site.cluster.start()
    site.publish()
    if not is_first:
        firewalls.start_firewalld(site.node)
    site.wait_way_out()
    site.wait_open(site.stranger)
    site.node.run("firewall-cmd --reload")
    site.wait_way_out()
    site.for_each_source(site.stranger, "-A DOCKER-USER -s {} -j DROP")
    site.wait_closed()

    site.node.run("""
        cp /usr/bin/firewall-cmd /run; mount --bind /bin/false /usr/bin/firewall-cmd
        /run/firewall-cmd --zone=trusted --remove-interface "$(ls /sys/class/net | grep skep-)"
    """)
    wait("the finding", lambda: site.cluster.findings("node1", "firewalld"), pause=1)
    site.node.run("umount /usr/bin/firewall-cmd")
    site.wait_way_out()
    site.node.run("swarmd leave --force --state-dir /var/lib/swarmd")
    wait("the empty zone", lambda: not site.node.run("firewall-cmd --zone=trusted --list-interfaces"), pause=0.5)


@pytest.mark.slow
@orders
@pytest.mark.parametrize("program", ["docker", "podman"])
def test_beside_other_containers(bed: Bed, program: str, is_first: bool) -> None:
    site = Site(bed)
    node = site.node
    node.settings["SWARM_EXECUTOR"] = "oci"
    add_private_network(bed, node)
    run = f"run -d --name guest -p 9000:{PROBE}"

    def start_guest() -> Host:
        if program == "docker":
            client = "docker -H unix:///run/docker.sock"
            node.start_dockerd()
            wait("the engine", lambda: node.run(f"{client} info"))
            node.run(f"{client} {run} {PROBE_IMAGE}")
        else:
            client = "podman --cgroup-manager cgroupfs --events-backend none --runtime runc"
            limits = "--ulimit nofile=1024 --ulimit nproc=1024"
            node.run(f"{client} {run} {limits} --tls-verify=false {PROBE_IMAGE}")
        return Host(node.path("/proc/" + node.run(f"{client} inspect --format '{{{{.State.Pid}}}}' guest")))

    guest = start_guest() if is_first else None
    site.cluster.start()
    site.publish()
    guest = guest or start_guest()
    wait("the guest's port", lambda: site.stranger.ask(node.address, 9000, timeout=1))
    wait("the guest's way out", partial(guest.reaches, SWITCH))
    site.wait_open(site.stranger)
    site.wait_way_out()
    # By itself, podman makes its host a router.
    wait("the policy", lambda: site.stranger.reaches(PRIVATE) == (program == "podman" and is_first))
    site.for_each_source(site.stranger, "-I DOCKER-USER -s {} -j DROP")
    site.wait_closed()


@pytest.mark.slow
def test_the_docker_executor_obeys_the_chain_of_its_engine(bed: Bed) -> None:
    site = Site(bed, "docker")
    site.cluster.start()
    site.publish()
    site.wait_open(site.stranger)
    site.for_each_source(site.stranger, "-I DOCKER-USER -s {} -j DROP")
    site.wait_closed()
    site.wait_way_out()


@pytest.mark.releases
def test_an_upgrade_moves_the_rules_of_a_running_host(bed: Bed) -> None:
    site = Site(bed)
    node, release = site.node, HERE.parent.parent / "target/releases/d850572a"
    assert release.exists(), "run .ci/install/releases first"
    # The running container of that release has no relay.
    site.ways = [way for way in site.ways if way.address == node.address or way.port == MESH]
    add_private_network(bed, node)
    restore(node, "-A FORWARD -i eth1 -j ACCEPT\n-A FORWARD -o eth1 -j ACCEPT")
    site.for_each_source(site.stranger, "-A FORWARD -s {} -j DROP")
    node.settings["PATH"] = f"{release}:{bed.search_path}"
    site.cluster.start()
    site.publish()
    site.wait_open(site.stranger)
    assert not site.stranger.reaches(PRIVATE)

    node.kill("swarmd", "TERM")
    del node.settings["PATH"]
    node.start_swarmd()
    site.wait_closed()
    site.wait_way_out()
    wait("the route", lambda: site.stranger.reaches(PRIVATE))
    assert "-A FORWARD -o sk" not in node.run("iptables -S; ip6tables -S")
