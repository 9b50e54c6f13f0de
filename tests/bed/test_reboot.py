"""`swarmctl cluster reboot` on servers with the shop, whose database has a standby."""

import contextlib
import itertools
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from authority import Authority, start_names
from bare import User
from cluster import PROBE_IMAGE, lines_with, request
from host import SYSTEM_PATH
from orders import Orders
from rented import Rented, RentedCluster
from servers import REGISTRY, Bed
from stacks import Shop
from test_domains import SHOP_DOMAIN, Sites
from waiting import DEADLINE, Load, wait

# The test carries out the reboot. A real one needs the emulated machine.
SYSTEMCTL = """#!/bin/sh
[ "$1" != reboot ] || exec touch /run/rebooting
PATH=/usr/local/bin:/usr/bin exec systemctl "$@"
"""


class Provider:
    """Reboots each server that asks for it, unless that is to stay off."""

    def __init__(self, cluster: RentedCluster) -> None:
        self.cluster = cluster
        self.rebooted: list[Rented] = []
        self.broken: Rented | None = None
        for server in cluster.servers:
            server.path("/usr/local/sbin/systemctl").write_text(SYSTEMCTL)
            server.run("chmod +x /usr/local/sbin/systemctl; systemctl mask reboot.target")

    def serve(self) -> None:
        for server in self.cluster.servers:
            if server.path("/run/rebooting").exists():
                self.rebooted.append(server)
                server.shut_down()
                if server is not self.broken:
                    server.boot()


@pytest.fixture(scope="module")
def rented(programs: Path) -> Iterator[RentedCluster]:
    with Bed(programs) as bed:
        cluster = RentedCluster(bed)
        cluster.user.machine.use_buildah()
        cluster.user.machine.run(f"cd {Shop.file.parent}; REGISTRY={REGISTRY}/ swarmctl deploy")
        cluster.user.swarmctl("service update --label-add skep.volumes.standby=1m shop_db")
        wait("a recovery point", lambda: cluster.user.swarmctl("volume snapshot shop_orders") is not None, pause=1)
        yield cluster


def reboot(rented: RentedCluster, options: str = "") -> str:
    command = f"swarmctl cluster reboot {options} 2>&1; echo exit $?"
    return rented.user.machine.run(f"set +e; {command}", seconds=10 * DEADLINE)


def test_visitors_are_served_while_all_servers_reboot(rented: RentedCluster) -> None:
    provider, orders, client = Provider(rented), Orders(rented), rented.bed.client
    orders.wait_open(rented.servers)
    assert lines_with(reboot(rented, "--dry-run"), "shop_db")
    assert not provider.rebooted
    entrances, accepted = itertools.cycle(rented.servers), [time.monotonic()]

    def visit() -> None:
        """Asks the stateless front. Only a server that reboots, or has just done so, may fail."""
        server = next(entrances)
        try:
            with client.connect(server.address, 8080, timeout=3) as connection:
                connection.sendall(b"GET /health HTTP/1.0\r\n\r\n")
                assert b" 200 " in connection.recv(100)
        except (OSError, AssertionError):
            if server not in provider.rebooted[-1:]:
                raise

    def order() -> None:
        with contextlib.suppress(OSError, AssertionError, ValueError):
            orders.send(next(server for server in rented.servers if server not in provider.rebooted[-1:]))
            accepted.append(time.monotonic())

    with Load(provider.serve, visit, order, pause=0.1):
        report = reboot(rented, "--command 'hostname >/var/lib/upgraded'")
        assert report.endswith("exit 0"), report
    print(report, f"\nlongest pause: {max(b - a for a, b in itertools.pairwise(accepted)):.1f} s")

    assert sorted(server.name for server in provider.rebooted) == [server.name for server in rented.servers]
    assert [server.run("cat /var/lib/upgraded") for server in rented.servers] == [it.name for it in rented.servers]
    assert orders.acknowledged and not orders.lost(rented.worker)
    assert request(client.connect(provider.rebooted[-1].address, 8080), "/")
    for service in "web", "app":
        tasks = rented.user.rows(f"service ps --filter desired-state=running shop_{service}")
        assert len({task["nodeId"] for task in tasks}) == 2
    assert {node["spec"].get("availability", "active").lower() for node in rented.user.rows("node ls")} == {"active"}


@pytest.mark.slow
def test_it_stops_at_a_failed_command_or_a_lost_server_and_continues_there(rented: RentedCluster) -> None:
    provider, orders = Provider(rented), Orders(rented)
    orders.wait_open(rented.servers)
    with Load(provider.serve, pause=0.1):
        report = reboot(rented, "--command 'echo no such package; exit 100'")
        assert "no such package" in report and report.endswith("exit 1")
        assert not provider.rebooted

        [provider.broken] = rented.with_role("follower")
        report = reboot(rented, "--timeout 45s")
        assert lines_with(report, f"stopped at {provider.broken.name}", "not returned"), report
        assert provider.rebooted[-1] is provider.broken
        provider.broken.boot()
        wait("sshd", lambda: rented.bed.client.reaches(provider.rebooted[-1].address, 22))
        report = reboot(rented)
        assert report.endswith("exit 0"), report
    assert sorted(server.name for server in provider.rebooted) == [server.name for server in rented.servers]
    orders.wait_open(rented.servers)
    assert not orders.lost(rented.worker)


@pytest.mark.slow
def test_a_site_with_https_is_served_while_all_servers_reboot(bed: Bed) -> None:
    sites = Sites(bed)
    sites.ctl("service update --label-add skep.volumes.standby=1m shop_db")
    wait("a recovery point", lambda: sites.ctl("volume snapshot shop_orders") is not None, pause=1)
    provider, entrances = Provider(sites), itertools.cycle(sites.servers)
    wait("the site", lambda: all(sites.call(SHOP_DOMAIN, "/orders", "honey", it) for it in sites.servers * 3), pause=1)

    def visit() -> None:
        server = next(entrances)
        try:
            with sites.connect(SHOP_DOMAIN, server, timeout=3) as connection:
                connection.sendall(f"GET /health HTTP/1.0\r\nHost: {SHOP_DOMAIN}\r\n\r\n".encode())
                assert b" 200 " in connection.recv(100)
        except (OSError, AssertionError):
            if server not in provider.rebooted[-1:]:
                raise

    with Load(provider.serve, visit, visit, pause=0.1):
        report = reboot(sites)
        assert report.endswith("exit 0"), report
    assert len(provider.rebooted) == len(sites.servers)
    assert len(sites.tasks("skep-https")) == len(sites.managers)
    for server in sites.servers:
        assert len(sites.call(SHOP_DOMAIN, "/orders", server=server)) >= 12
    assert sites.authority.orders() == 1


def test_the_plan_names_what_no_other_server_can_take_over(bed: Bed) -> None:
    user = User(bed)
    [server] = user.servers(1)
    server.start("dockerd", f"env PATH={SYSTEM_PATH} dockerd --log-level warn --insecure-registry {REGISTRY}")
    wait("the engine", lambda: server.run("docker version"))
    user.swarmctl("cluster setup --no-trial node1")
    start_names(bed, server.address)
    user.swarmctl(f"https enable {Authority(bed).flags}")
    user.swarmctl("network create --driver overlay front")
    site = "--name site --network front --mount type=volume,source=files,target=/files"
    labels = f"--label skep.domain={SHOP_DOMAIN} --label skep.domain.port=7000"
    user.swarmctl(f"service create {site} {labels} {PROBE_IMAGE}")
    user.machine.run(f"echo {server.address} {SHOP_DOMAIN} >>/etc/hosts")
    server.run(f"docker run --detach --name mail --restart always --volume /etc:/host:ro {PROBE_IMAGE}")
    server.run(f"docker run --detach --name notes --rm --volume /data {PROBE_IMAGE}")
    assert lines_with(user.refused("cluster reboot"), "would delete the container notes", "stop the container")

    server.run("kill -STOP $(pidof dockerd)")
    assert "Docker does not list its containers" in user.refused("cluster reboot --dry-run")
    server.run("kill -CONT $(pidof dockerd)")

    server.run("docker rm --force notes")
    [line] = lines_with(wait("the plan", lambda: user.swarmctl("cluster reboot --dry-run"), pause=1), "container")
    assert f"{SHOP_DOMAIN} (its DNS records name no other server), container mail  " in line
    assert "skep-https (the proxy of all domains)" in line
