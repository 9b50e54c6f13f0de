"""A boot brings disks, addresses, routes, names and the time late. A member waits for them, and a former one stays out."""

import re
from collections.abc import Callable

import pytest
from bare import Bare, User
from cluster import Cluster, Node, lines_with
from doctor import set_clock
from servers import SWITCH, Bed
from waiting import wait

VPN = "203.0.113.1"
ADDRESS = f"ip address add {VPN}/24 dev eth0", f"ip address delete {VPN}/24 dev eth0"
INTERFACE = f"ip link add vpn up type veth; ip address add {VPN}/24 dev vpn", "ip link delete vpn"
NAME = "echo 198.51.100.1 first.example >>/etc/hosts", "sed -i /first.example/d /etc/hosts"
NETWORK = f"ip address add 198.51.100.1/24 dev eth0; ip route add default via {SWITCH}", "ip -4 address flush dev eth0"
ROUTE = f"{INTERFACE[0]}; ip route replace default dev vpn", f"{INTERFACE[1]}; ip route add default via {SWITCH}"


def start_and_expect(node: Node, *words: str) -> None:
    """Starts swarmd, and waits for a new line with these words in its log."""
    log = node.directory / "swarmd.log"
    old = len(log.read_text())
    node.start_swarmd()
    wait(f"a line with {words}", lambda: lines_with(log.read_text()[old:], *words))


def check_wait(cluster: Cluster, node: Node, word: str, arrive: Callable[[], object]) -> None:
    """Checks that a stopped node names what is missing, stops meanwhile, and starts when that has arrived."""
    start_and_expect(node, "waiting", word)
    node.kill("swarmd", "TERM")
    start_and_expect(node, "waiting", word)
    arrive()
    wait("the start", lambda: node.api("info")["Swarm"]["LocalNodeState"] == "active")
    cluster.wait_ready()


@pytest.mark.parametrize(
    ("settings", "commands", "word"),
    [
        ({"SWARM_LISTEN_REMOTE_API": f"{VPN}:4242"}, ADDRESS, VPN),
        ({"SWARM_LISTEN_REMOTE_API": "vpn:4242"}, INTERFACE, "vpn"),
        ({"SWARM_ADVERTISE_ADDR": "first.example"}, NAME, "first.example"),
        ({"SWARM_LISTEN_METRICS": f"{VPN}:9323", "SWARM_LISTEN_WEB": f"{VPN}:8080"}, ADDRESS, "listen-metrics"),
        ({}, ROUTE, VPN),
    ],
    ids=["address", "interface", "name", "metrics", "route"],
)
def test_a_manager_waits_for_its_network(
    bed: Bed, settings: dict[str, str], commands: tuple[str, str], word: str
) -> None:
    cluster, (add, remove) = Cluster(bed, "oci", size=1), commands
    node = cluster.manager
    node.settings |= settings
    node.run(add)
    cluster.start()
    address = cluster.api("nodes")[0]["ManagerStatus"]["Addr"]
    node.kill("swarmd", "TERM")
    node.run(remove)
    check_wait(cluster, node, word, lambda: node.run(add))
    assert cluster.api("nodes")[0]["ManagerStatus"]["Addr"] == address


def test_a_manager_waits_for_any_address(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=1).start()
    node = cluster.manager
    node.kill("swarmd", "TERM")
    node.run(f"{NETWORK[1]}; ip address delete {node.address6}/64 dev eth0")
    check_wait(cluster, node, "route", lambda: node.run(NETWORK[0]))


def test_nodes_wait_for_their_clocks(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=2).start()
    for node in cluster.nodes:
        node.kill("swarmd", "TERM")
        set_clock(node, "-400d")
        check_wait(cluster, node, "clock", lambda: set_clock(node, "+0"))  # noqa: B023 (it is called at once)


def restarts(server: Bare) -> int:
    return int(server.run("systemctl show --value --property NRestarts swarmd"))


@pytest.mark.slow
def test_the_unit_never_gives_up(bed: Bed) -> None:
    user = User(bed)
    [server] = user.servers(1)
    user.swarmctl("cluster setup node1")
    server.run("systemctl stop swarmd")
    server.start_probe(4242)
    server.run("systemctl start swarmd")
    wait("more restarts than systemd allows by default", lambda: restarts(server) > 6)
    server.kill("probe-4242")
    wait("the manager", lambda: user.rows("node ls"))


def reboot(server: Bare) -> None:
    server.cut_power()
    server.boot()
    wait("systemd", lambda: server.run("systemctl is-active multi-user.target"))


def test_members_wait_for_the_disk_with_their_state(bed: Bed) -> None:
    user = User(bed)
    founder, worker = user.servers(2)
    user.swarmctl("cluster setup node1 node2")
    nodes = {node["id"] for node in user.rows("node ls")}
    # An earlier release has written no marker, and an upgrade restarts the daemon.
    worker.run("rm -f /etc/swarmd.member; systemctl restart swarmd")
    wait("a new session", lambda: worker.run("journalctl -u swarmd").count("session opened") > 1)
    founder.run("mkdir /opt/state; echo SWARM_STATE_DIR=/opt/state >>/etc/default/swarmd")

    def check_waits(server: Bare, state: str) -> None:
        server.run("systemctl stop swarmd; mv /var/lib/swarmd /var/lib/disk")
        reboot(server)
        log = "journalctl _SYSTEMD_INVOCATION_ID=$(systemctl show --value --property InvocationID swarmd)"
        wait("the start", lambda: server.run(f"ls {state}") or lines_with(server.run(log), "waiting", "mount"))
        assert not server.run(f"ls {state}")
        assert f"missing from {state}" in user.refused(f"cluster setup {server}")
        server.run(f"mount --bind /var/lib/disk {state}")
        wait("a session", lambda: "session opened" in server.run(log))
        assert {node["id"] for node in user.rows("node ls")} == nodes

    check_waits(founder, "/opt/state")
    check_waits(worker, "/var/lib/swarmd")

    reboot(worker)
    (remedy,) = re.findall("`(.*)` there", user.refused("cluster setup node1 node2"))
    worker.run(remedy)
    assert user.rows("cluster setup node1 node2")[1]["result"] == "joined"
    worker.run("swarmd leave; test ! -e /etc/swarmd.member")


def check_stays_out(server: Bare) -> None:
    wait("the end of swarmd", lambda: server.run("systemctl is-active swarmd", check=False) == "inactive")
    assert "stays out" in wait("the log", lambda: server.run("journalctl --unit swarmd --lines 5 | grep swarmctl"))
    assert not server.path("/var/lib/swarmd/certificates").exists()


@pytest.mark.slow
def test_a_server_that_has_left_stays_out_until_it_is_told_to_join(bed: Bed) -> None:
    user = User(bed)
    founder, other = user.servers(2)
    user.swarmctl("cluster setup node1 node2")
    other.run("swarmd leave")
    user.swarmctl("node rm --force node2")
    reboot(other)
    check_stays_out(other)
    other.run("systemctl restart swarmd")
    check_stays_out(other)
    assert len(user.rows("node ls")) == 1

    other.run("rm /var/lib/swarmd/joined; systemctl start swarmd")
    wait("the node", lambda: len(user.rows("node ls")) == 2)

    founder.run("systemctl stop swarmd; swarmd leave --force")
    reboot(founder)
    check_stays_out(founder)
