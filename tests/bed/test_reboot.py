"""`swarmctl cluster reboot` on servers with the shop, whose database has a standby."""

import contextlib
import itertools
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import lines_with, request
from orders import Orders
from rented import Rented, RentedCluster
from servers import REGISTRY, Bed
from stacks import Shop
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
