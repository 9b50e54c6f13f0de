"""A standby through power cuts, kills, full disks and partitions, on the cluster that `cluster setup` makes."""

import contextlib
import json
import os
import re
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from bare import newer_programs
from cluster import lines_with
from rented import Rented, RentedCluster
from servers import REGISTRY, Bed, Server
from standbys import VOLUMES, Books, check_copy, moment
from waiting import DEADLINE, FULL, Load, wait

pytestmark = pytest.mark.slow
LEASE = 25
STANDBYS = "/var/lib/swarmd/standbys"
POSTGRES = {
    "image": f"{REGISTRY}/postgres:17-alpine",
    "restart": "always",
    "ports": ["5432:5432"],
    # The second volume makes one group of both services.
    "volumes": ["rows:/var/lib/postgresql/data", "more:/more:ro"],
    "environment": {"POSTGRES_PASSWORD_FILE": "/etc/hostname"},
    "hostname": "wax",
}
BALANCES = [f"(SELECT coalesce(sum({column}), 0) FROM pgbench_{table})" for column, table in [
    ("abalance", "accounts"), ("bbalance", "branches"), ("tbalance", "tellers"), ("delta", "history")
]]  # fmt: skip
PHASES = ["copying", "frozen", "sending", "applying"]
KILLS = [(victim, phase) for victim in ["original", "standby", "leader"] for phase in PHASES]


@pytest.fixture(scope="module")
def rented(programs: Path) -> Iterator[RentedCluster]:
    with Bed(programs) as bed:
        cluster = RentedCluster(bed)
        cluster.user.swarmctl("cluster update --heartbeatperiod 1s")
        yield cluster


@pytest.fixture(scope="module")
def stack(rented: RentedCluster) -> Books:
    return Books(rented.user.machine, list(rented.servers))


@pytest.fixture
def books(stack: Books, rented: RentedCluster) -> Iterator[Books]:
    rented.wait_whole()
    stack.deploy({"standby": "2s"})
    yield stack
    rented.wait_whole()


@pytest.fixture
def default_heartbeat(rented: RentedCluster) -> Iterator[None]:
    """With the short period, a daemon that hangs and restarts can count as down, which replaces its tasks."""
    rented.user.swarmctl("cluster update --heartbeatperiod 5s")
    yield
    rented.user.swarmctl("cluster update --heartbeatperiod 1s")


def ends(books: Books) -> tuple[Rented, Rented]:
    source, keeper = books.ends()
    assert isinstance(source, Rented) and isinstance(keeper, Rented)
    return source, keeper


def freezer(server: Server, task: str) -> Callable[[], bool]:
    state = server.path(f"/sys/fs/cgroup/freezer/skep/{task}/freezer.state")
    return lambda: state.read_text() != "THAWED\n"


class Pauses:
    """Measures the longest time for which a task was frozen. A late look can only make it seem shorter."""

    def __init__(self, is_frozen: Callable[[], bool]) -> None:
        self.is_frozen, self.longest, self.since, self.last = is_frozen, 0.0, 0.0, 0.0

    def look(self) -> None:
        before, is_frozen, after = time.monotonic(), self.is_frozen(), time.monotonic()
        if not is_frozen or not self.since or before - self.last > 0.5:
            self.since = after if is_frozen else 0
        else:
            self.longest = max(self.longest, before - self.since)
        self.last = after


def check_standby(books: Books, keeper: Server) -> int:
    """Checks the newest point on the disk of the standby, and returns its last transfer."""
    with tempfile.TemporaryDirectory() as directory:
        copy = f"test ! -e committed && test -e point && cp -a tree/* {directory}"
        place = f"{STANDBYS}/{wait('the standby', books.standby)['id']}"
        wait("the end of a commit", lambda: [keeper.run(f"cd {place}; flock . sh -c '{copy}'")])
        return check_copy(*(Path(directory, volume) for volume in VOLUMES))


@pytest.mark.usefixtures("default_heartbeat")
@pytest.mark.parametrize(("victim", "phase"), KILLS)
def test_a_kill_harms_neither_copy(books: Books, rented: RentedCluster, victim: str, phase: str) -> None:
    (source, keeper), task = ends(books), books.task()
    place, is_frozen = keeper.path(f"{STANDBYS}/{books.standby()['id']}"), freezer(source, task)
    is_in_phase: Callable[[], object] = {
        "copying": lambda: list(place.glob("incoming/*/000000")),
        "frozen": is_frozen,
        "sending": lambda: list(place.glob("incoming/*/000002")),
        "applying": (place / "committed").exists,
    }[phase]
    server, pauses = {"original": source, "standby": keeper, "leader": rented.leader()}[victim], Pauses(is_frozen)
    daemon = os.open(server.path(f"/proc/{server.daemon()}"), os.O_RDONLY)
    with Load(pauses.look, pause=0.01):
        wait(phase, is_in_phase, pause=0)
        # A daemon that hangs is worse than a dead one, because the kernel closes nothing for it.
        signal.pidfd_send_signal(daemon, signal.SIGSTOP if phase == "frozen" else signal.SIGKILL)
        wait("the thaw", lambda: not is_frozen(), pause=0.01)
        with contextlib.suppress(ProcessLookupError):
            signal.pidfd_send_signal(daemon, signal.SIGKILL)
        os.close(daemon)
        assert check_standby(books, keeper) > 0
        books.wait_point()
    assert pauses.longest <= 1
    assert check_standby(books, keeper) > 0
    assert not books.status(source)["problem"]


def test_a_stalled_relay_freezes_nothing(books: Books, rented: RentedCluster) -> None:
    (source, keeper), task = ends(books), books.task()
    pauses, place = Pauses(freezer(source, task)), keeper.path(f"{STANDBYS}/{books.standby()['id']}")
    with Load(pauses.look, pause=0.01):
        wait("a round", lambda: list(place.glob("incoming/*/000000")), pause=0)
        rented.bed.switch.run(f"ip link set {keeper} down")
        transfers = books.status(source)["last"]
        wait("further writes", lambda: books.status(source)["last"] > transfers + 500)
        rented.bed.switch.run(f"ip link set {keeper} up")
        books.wait_point()
    assert pauses.longest <= 1 and books.task() == task
    assert check_standby(books, ends(books)[1]) > transfers


@pytest.mark.parametrize("end", [0, 1], ids=["original", "standby"])
def test_a_disk_that_fills_ends_the_round_and_not_the_task(books: Books, end: int) -> None:
    (source, keeper), task = ends(books), books.task()
    server = [source, keeper][end]
    free = int(server.run("df --output=avail --block-size 1 /var/lib | tail -n 1"))
    server.run(f"fallocate --length {free - (60 << 20)} /var/lib/filler")
    try:
        wait("the finding", lambda: lines_with(books.ctl("doctor", check=False), "standby", "nearly full"), pause=1)
        transfers = books.status(source)["last"]
        wait("further writes", lambda: books.status(source)["last"] > transfers)
        assert 0 < check_standby(books, keeper) <= transfers
    finally:
        server.run("rm /var/lib/filler")
    assert check_standby(books, ends(books)[1]) > transfers
    assert books.task() == task


def test_a_lost_standby_is_replaced(books: Books, rented: RentedCluster) -> None:
    _, keeper = ends(books)
    keeper.cut_power()
    assert wait("another standby", lambda: ends(books)[1], 2 * DEADLINE) is not keeper
    keeper.boot()
    wait("the end of the old one", lambda: not list(keeper.path(STANDBYS).glob("*")))


def test_a_standby_that_was_away_keeps_the_last_data_of_an_emptied_original(books: Books) -> None:
    (source, keeper), earlier = ends(books), books.standby()["id"]
    books.ctl("service scale books_ledger=0")
    transfers = check_standby(books, books.ends()[1])
    keeper.cut_power()
    source.run("rm /var/lib/swarmd/worker/volumes/books_*/*")
    wait("another standby", lambda: ends(books)[1] is not keeper, 2 * DEADLINE)
    began = time.time()
    books.ctl("service scale books_ledger=1")
    assert books.wait_started(source, began)["first"] == 0
    books.wait_point()
    keeper.boot()

    def last_point() -> str:
        found = {standby["id"]: standby for standby in books.rows("volume points books_data") if standby["answered"]}
        assert earlier in found, "the earlier standby is gone"
        return str(found[earlier]["point"]["id"])

    wait("its return", last_point)
    # The leader looks at an earlier standby every ten seconds.
    for _ in range(12):
        books.wait_point()
    began = time.time()
    books.ctl(f"volume revert --yes books_data {last_point()}")
    assert books.wait_started(source, began)["first"] == transfers > 0
    books.ctl(f"volume rm --yes --standby --node {keeper} books_data")


def test_the_commands_of_the_manual_find_the_writes_that_a_failover_has_lost(books: Books) -> None:
    source, keeper = ends(books)
    books.deploy({"standby": "1h"})
    books.ctl("exec -n ledger -- sh -c 'echo order >/data/late'")
    began = time.time()
    books.ctl("volume failover --yes books_data")
    books.wait_started(keeper, began)
    copy = {"image": f"{REGISTRY}/ledger:1", "volumes": ["data:/data", "more:/more"]}
    rescue = {"services": {"db": copy}, "volumes": {"data": {}, "more": {}}}
    books.user.path("/run/books/rescue.yaml").write_text(json.dumps(rescue))
    for name in "data", "more":
        books.ctl(f"volume export --node {source} books_{name} {name}.tar")
        books.ctl(f"volume import --node {source} rescue_{name} {name}.tar")
    books.ctl("deploy -f rescue.yaml --name rescue db")
    assert books.ctl("exec -n rescue_db -- cat /data/late").strip() == "order"
    assert "late" not in books.ctl("exec -n ledger -- sh -c 'echo /data/*'")
    books.ctl("stack rm --volumes --yes rescue")
    for volume in VOLUMES:
        books.ctl(f"volume rm --yes --node {source} {volume}")


def wait_lease(books: Books, labels: dict[str, str]) -> tuple[Rented, Rented, str]:
    books.deploy(labels)
    (source, keeper), task = ends(books), books.task()

    def has_lease() -> bool:
        (orders,) = source.path("/run/skep").glob(f"wardens-*/{task}/orders.json")
        return bool(json.loads(orders.read_text())["lease"])

    wait("a lease", lambda: list(source.path("/run/skep").glob(f"wardens-*/{task}")) and has_lease())
    books.wait_point()
    return source, keeper, task


def last_write(server: Server) -> float:
    return float(server.path("/var/lib/swarmd/worker/volumes/books_data/alive").read_text())


def test_no_restart_upgrade_election_or_loss_of_another_server_freezes_the_task(
    books: Books, rented: RentedCluster, programs: Path
) -> None:
    books.ctl("cluster update --heartbeatperiod 5s")
    source, _, task = wait_lease(books, {"standby": "2s", "failover": "1m"})
    pauses = Pauses(freezer(source, task))
    with Load(pauses.look, pause=0.02):
        for server in source, rented.leader():
            server.run("systemctl restart swarmd")
            rented.wait_whole()
        upgraded = rented.user.rows(f"cluster upgrade --from {newer_programs(rented.bed, programs)}")
        assert [server["result"] for server in upgraded] == ["upgraded"] * 4
        leader = rented.leader()
        other = leader if leader is not source else next(it for it in rented.managers if it is not source)
        other.cut_power()
        began = time.time()
        wait("a whole lease", lambda: last_write(source) > began + LEASE + 5)
        other.boot()
        rented.wait_whole()
    assert pauses.longest <= 1 and books.task() == task
    books.ctl("cluster update --heartbeatperiod 1s")


def test_writers_never_overlap_although_the_cut_off_daemon_is_dead(books: Books, rented: RentedCluster) -> None:
    source, keeper, task = wait_lease(books, {"standby": "2s", "failover": "1m"})
    point, is_frozen, began = books.standby()["point"], freezer(source, task), time.time()
    rented.bed.switch.run(f"ip link set {source} down")
    # The stop cancels the restart.
    source.run("systemctl kill --kill-whom main --signal KILL swarmd; systemctl stop swarmd")
    status = books.wait_started(keeper, began)
    books.check_has(status, point)
    assert is_frozen() and began + LEASE / 2 < (end := last_write(source)) < status["started"]
    rented.bed.switch.run(f"ip link set {source} up")
    source.run("systemctl start swarmd")
    wait("the end of the old task", lambda: not source.path(f"/sys/fs/cgroup/freezer/skep/{task}").exists())
    assert last_write(source) == end
    assert ends(books)[0] is keeper and books.copies()[source.name] == "outdated"
    report = books.ctl("doctor", check=False)
    assert lines_with(report, "books_data", f"has failed over from {source.name}"), report
    [remedy] = re.findall(r"old copy \(swarmctl (.*)\)", report)
    books.ctl(f"{remedy} --yes")
    assert "failed over" not in books.ctl("doctor", check=False)


def test_a_standby_that_is_too_old_is_not_promoted_and_the_task_thaws(books: Books, rented: RentedCluster) -> None:
    source, keeper, task = wait_lease(books, {"standby": "2s", "failover": "32s"})
    free = int(keeper.run("df --output=avail --block-size 1 /var/lib | tail -n 1"))
    keeper.run(f"fallocate --length {free - (60 << 20)} /var/lib/filler")
    wait("an old point", lambda: moment(books.standby()["point"]) < time.time() - 10)
    rented.bed.switch.run(f"ip link set {source} down")
    wait("the finding", lambda: lines_with(books.ctl("doctor", check=False), "could lose the writes"), pause=1)
    assert freezer(source, task)()
    keeper.run("rm /var/lib/filler")
    rented.bed.switch.run(f"ip link set {source} up")
    began = time.time()
    wait("further writes", lambda: last_write(source) > began)
    assert ends(books)[0] is source


def test_a_reboot_is_no_reason_for_a_failover(books: Books) -> None:
    source, _, _ = wait_lease(books, {"standby": "2s", "failover": "1m"})
    transfers, began = books.status(source)["last"], time.time()
    source.shut_down()
    wait("the finding", lambda: lines_with(books.ctl("doctor", check=False), "stopped cleanly"), pause=1)
    source.boot()
    assert books.wait_started(source, began)["first"] >= transfers


def postgres(books: Books, through: Server, command: str) -> list[str]:
    variables = [f"PGHOST={through.address}", "PGUSER=postgres", "PGPASSWORD=wax", "PGCONNECT_TIMEOUT=5"]
    path = f"PATH={max(Path('/usr/lib/postgresql').glob('*/bin'))}:/usr/bin"
    return [*books.user.enter(), *variables, path, "sh", "-c", f"exec {command}"]


def sql(books: Books, through: Server, command: str) -> str:
    done = subprocess.run(postgres(books, through, command), capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


@pytest.fixture(scope="module")
def bank(stack: Books, rented: RentedCluster) -> Books:
    stack.deploy({"standby": "2s"}, {"postgres": POSTGRES})
    wait("PostgreSQL", lambda: sql(stack, rented.worker, "psql -c 'CREATE EXTENSION amcheck'"))
    sql(stack, rented.worker, "pgbench --initialize --quiet")
    return stack


@pytest.mark.parametrize("cut", range(20 if FULL else 3))
def test_each_database_is_sound_after_a_power_cut(bank: Books, rented: RentedCluster, cut: int) -> None:
    def rows(through: Server) -> int:
        return int(sql(bank, through, "psql -Atc 'SELECT count(*) FROM pgbench_history'"))

    def is_down() -> bool:
        return bool(bank.standby()["sourceIsDown"])

    source, keeper = ends(bank)
    with subprocess.Popen(postgres(bank, keeper, "pgbench --no-vacuum --client 2 --rate 100 --time 600")) as load:
        try:
            before = rows(keeper)
            acknowledged = wait("transactions", lambda: (count := rows(keeper)) > before + 20 and count)
            bank.wait_point()
            source.cut_power()
        finally:
            load.kill()
    wait("the loss", is_down, pause=0.5)
    began = time.time()
    point: dict[str, Any] = json.loads(bank.user.run("swarmctl --format json volume failover --yes books_data"))
    source.boot()
    bank.check_has(bank.wait_started(keeper, began), point)
    assert wait("PostgreSQL", lambda: rows(keeper), pause=0.5) >= acknowledged
    sql(bank, keeper, "pg_amcheck --heapallindexed --database postgres")
    assert len(set(sql(bank, keeper, f"psql -Atc 'SELECT {', '.join(BALANCES)}'").split("|"))) == 1
    rented.wait_whole()
    # Each server that has had the data before keeps that in volumes of their own.
    aside = [name for name in bank.ctl("volume ls --quiet").split() if ".before-failover-" in name]
    assert len(aside) in (0, 2, 3), aside
    for name in aside:
        bank.ctl(f"volume rm --yes {name}")
