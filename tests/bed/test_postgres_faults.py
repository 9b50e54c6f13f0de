"""The PostgreSQL recipe loses no acknowledged row when servers fail, and writes resume in time."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import postgres_image
import pytest
from bare import User
from postgres import Project, Storage, longest_pause, set_up, writing
from rented import Rented
from servers import Bed, Server
from waiting import FULL

pytestmark = pytest.mark.slow
CUTS = 20 if FULL else 2
# The longest times without a write, in seconds.
AFTER_FAILURE, AFTER_HANDOVER = 30, 5


class DatabaseServer(Rented):
    # A member keeps up to 2 GB of WAL, and each failover adds some.
    disk_bytes = 6 << 30


@pytest.fixture(scope="module")
def deployed(programs: Path) -> Iterator[Project]:
    postgres_image.build()
    with Bed(programs) as bed:
        user = User(bed)
        servers = [DatabaseServer(user, number) for number in (1, 2, 3)]
        set_up(user, servers, "shop")
        project = Project(user.machine, servers, Storage(bed))
        project.deploy()
        yield project


@pytest.fixture
def shop(deployed: Project) -> Project:
    deployed.wait_whole()
    return deployed


@contextmanager
def power_cut(server: Server) -> Iterator[None]:
    server.cut_power()
    try:
        yield
    finally:
        server.boot()


@contextmanager
def cable_cut(server: Server) -> Iterator[None]:
    server.bed.switch.run(f"ip link set {server.name} down")
    try:
        yield
    finally:
        server.bed.switch.run(f"ip link set {server.name} up")


@pytest.mark.parametrize("number", range(1, CUTS + 1))
@pytest.mark.parametrize("fault", ["power", "cable"])
def test_the_primary_fails_and_rejoins(shop: Project, fault: str, number: int) -> None:
    server = shop.server(shop.primary())
    with writing(shop) as writers:
        began = time.monotonic()
        with {"power": power_cut, "cable": cable_cut}[fault](server):
            failover = longest_pause(writers, began, without=server)
            began = time.monotonic()
        shop.wait_whole()
        rejoin = longest_pause(writers, began, without=server)
    print(f"Cut {number} has stopped writes for {failover:.1f} s, and the rejoin for {rejoin:.1f} s.")
    assert failover < AFTER_FAILURE
    assert rejoin < AFTER_HANDOVER


def test_the_loss_of_a_replica_does_not_stop_the_primary(shop: Project) -> None:
    server = shop.server(shop.primary() % 3 + 1)
    started = shop.sql("SELECT pg_postmaster_start_time()")
    with writing(shop) as writers:
        began = time.monotonic()
        with power_cut(server):
            for writer in (writer for writer in writers if writer.node is not server):
                writer.wait_for_row(after=began + AFTER_FAILURE)
        shop.wait_whole()
        print(f"Writes have stopped for {longest_pause(writers, began, without=server):.1f} s.")
    assert shop.sql("SELECT pg_postmaster_start_time()") == started


def test_a_rolling_update_hands_the_primary_role_over(shop: Project) -> None:
    with writing(shop) as writers:
        began = time.monotonic()
        shop.deploy("--force postgres-etcd postgres-member postgres-primary")
        pause = longest_pause(writers, began)
    print(f"The update has stopped writes for {pause:.1f} s.")
    assert "received switchover request" in shop.logs()
    assert pause < AFTER_HANDOVER


def test_a_drain_and_a_reboot_hand_the_primary_role_over(shop: Project) -> None:
    server = shop.server(shop.primary())
    assert isinstance(server, Rented)
    with writing(shop) as writers:
        began = time.monotonic()
        shop.run(f"swarmctl node drain {server}")
        server.shut_down()
        pause = longest_pause(writers, began, without=server)
        server.boot()
        shop.until(f"swarmctl node update --availability active {server}")
        shop.wait_whole()
    print(f"The shutdown has stopped writes for {pause:.1f} s.")
    assert pause < AFTER_HANDOVER


def test_all_servers_lose_their_power_at_once(shop: Project) -> None:
    with writing(shop) as writers:
        for server in shop.nodes:
            server.cut_power()
        for server in shop.nodes:
            server.boot()
        longest_pause(writers, time.monotonic())
        shop.wait_whole()
