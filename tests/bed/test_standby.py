"""Points in time and failovers by hand, with each runtime and both executors. node1 has the client."""

import json
import re
import tempfile
import time
from pathlib import Path

import pytest
from cluster import Cluster, Node, lines_with, request
from host import execute
from servers import REGISTRY
from standbys import VOLUMES, Books, check_copy
from waiting import wait

KINDS = "oci+oci+oci+docker"
RUNTIMES = ["crun", "builtin", "runc"]
# A runtime refuses to run this in a frozen container, and one failure would replace the task.
HEALTH = {"test": ["CMD", "test", "-e", "/data/alive"], "interval": "100ms", "retries": 1, "start_period": "1m"}
MIGRATION = {"image": f"{REGISTRY}/ledger:1", "restart": "no", "volumes": ["data:/data"], "command": "touch /data/new"}


@pytest.fixture(scope="module")
def cluster(booted: Cluster) -> Cluster:
    for node, runtime in zip(booted.nodes, RUNTIMES, strict=False):
        node.settings["SWARM_RUNTIME"] = runtime
    booted.manager.settings["SWARM_LISTEN_METRICS"] = "127.0.0.1:9323"
    booted.start()
    booted.manager.run("swarmctl cluster update --heartbeatperiod 1s")
    return booted


@pytest.fixture(scope="module")
def books(cluster: Cluster) -> Books:
    books = Books(cluster.manager, list(cluster.nodes))
    assert "Only one server has the data of books_data, books_more" in books.deploy({}, healthcheck=HEALTH)
    task = books.task()
    # The tests of the table of faults keep the default pause. This machine also runs other tests.
    assert "Only one server" not in books.deploy({"standby": "1s", "pause": "5s"}, healthcheck=HEALTH)
    assert books.task() == task
    return books


def has_migration(books: Books) -> bool:
    return "found" in books.ctl("exec -n ledger -- sh -c 'test ! -e /data/new || echo found'")


def test_the_age_and_the_pause_are_shown(books: Books) -> None:
    _, keeper = books.ends()
    assert re.search(rf"books_data .* {keeper}, .* ago, pause \d+ ms", books.ctl("volume ls"))
    metrics = books.user.run("curl -s 127.0.0.1:9323/metrics")
    for name in "point_age_seconds", "pause_milliseconds", "failing":
        assert f'swarm_standby_{name}{{volume="books_more"}}' in metrics
    assert not lines_with(books.ctl("doctor", check=False), "standby")


def test_a_migration_is_undone_by_the_command_that_the_rollback_names(books: Books) -> None:
    source, _ = books.ends()
    labels = {"standby": "1s", "pause": "5s"}
    condition = {"migrate": {"condition": "service_completed_successfully"}}
    books.deploy(labels, {"migrate": MIGRATION}, healthcheck=HEALTH, depends_on=condition, environment={"RELEASE": "2"})
    assert has_migration(books)
    (command,) = re.findall(r"swarmctl (volume revert .*)", books.ctl("stack rollback --prune"))
    assert has_migration(books)
    for expected in False, True:
        began = time.time()
        (command,) = re.findall(r"To undo this: swarmctl (.*)", books.ctl(f"{command} --yes"))
        books.wait_started(source, began)
        assert wait("the task", lambda: [has_migration(books)]) == [expected]


def test_a_failover_keeps_the_old_copy_and_protection_resumes(books: Books, cluster: Cluster) -> None:
    if books.ends()[0] is cluster.manager:
        books.ctl("volume move books_data --to node2")
        books.ctl("volume prune --yes")
    source, keeper = books.ends()
    assert isinstance(source, Node)
    earlier = books.ctl("volume snapshot books_data")
    books.ctl("exec -n ledger -- touch /data/later")
    books.wait_point()
    source.cut_power()
    wait("the advice", lambda: lines_with(books.ctl("service ps --no-trunc books_ledger"), "volume failover"))
    assert "volume failover books_data" in books.ctl("doctor", check=False)
    assert re.search(f"as of .* Is {source} off", books.ctl("volume failover books_data", check=False), re.DOTALL)
    began, point = time.time(), json.loads(books.user.run("swarmctl --format json volume failover --yes books_data"))
    books.check_has(books.wait_started(keeper, began), point)
    source.boot()
    source.start_engine()
    source.start_swarmd()
    cluster.wait_ready()
    assert books.ends()[0] is keeper
    books.ctl("volume prune --yes")
    assert books.copies() == {source.name: "outdated", keeper.name: "in use"}
    exported = books.ctl("cluster export --pause 5s -- sh -c 'cat >/dev/null'")
    assert lines_with(exported, "no copies", f"books_data on {source}, books_more on {source}")
    for volume in VOLUMES:
        books.ctl(f"volume rm --yes --node {source} {volume}")
    assert "later" in books.ctl("exec -n ledger -- sh -c 'echo /data/*'")
    began = time.time()
    books.ctl(f"volume revert --yes books_data {earlier}")
    books.wait_started(keeper, began)
    assert "later" not in wait("the task", lambda: books.ctl("exec -n ledger -- sh -c 'echo /data/*'"))
    books.ctl(f"volume rm --yes --standby --node {keeper} books_data")
    wait("the end of the earlier standby", lambda: not list(keeper.path("/var/lib/swarmd/standbys").glob("*")))
    assert books.standby()["point"]


@pytest.mark.slow
@pytest.mark.parametrize("number", [1, 2, 3, 4], ids=[*RUNTIMES, "docker"])
def test_each_runtime_freezes_and_its_health_checks_rest(books: Books, cluster: Cluster, number: int) -> None:
    node = cluster.nodes[number - 1]
    if books.ends()[0] is not node:
        books.ctl(f"volume move books_data --to {node}")
        books.ctl("volume prune --yes")
    assert books.ends()[0] is node
    task = books.task()
    # Some of these would meet a pause.
    for _ in range(100):
        books.ctl("exec -n ledger -- sh -c :")
    for _ in range(6):
        standby = books.wait_point()
    assert float(standby["point"]["pause"].removesuffix("s")) > 0
    with tempfile.TemporaryDirectory() as directory:
        books.ctl(f"cluster export --pause 5s {directory}/all.tar")
        for volume in VOLUMES:
            unpack = f"mkdir {volume}; tar -xOf all.tar volumes/{volume}.tar | tar -xC {volume}"
            execute(["sh", "-ec", f"cd {directory}; {unpack}"])
        assert check_copy(*(Path(directory, volume) for volume in VOLUMES)) > 0
    assert books.task() == task
    assert request(cluster.client.connect(node.address, 7100), "/")["last"] > 0


@pytest.mark.slow
def test_a_copy_without_freezing_is_not_sound(books: Books) -> None:
    def is_damaged() -> bool:
        with tempfile.TemporaryDirectory() as directory:
            # Each volume is checked by itself, because two exports have no common moment anyway.
            books.user.run(f"cd {directory}; mkdir data more; swarmctl volume export --live books_data | tar -xC data")
            try:
                check_copy(Path(directory, "data"), Path(directory, "more"))
            except ChildProcessError as error:
                return "apart" not in str(error)
            return False

    wait("a damaged copy", is_damaged)


def test_an_export_that_is_not_stored_is_no_backup(books: Books) -> None:
    books.ctl("cluster export --forget")
    assert "nothing counts as backed up" in books.ctl("cluster export -- sh -c 'cat >/dev/null; false'", check=False)
    assert not re.search(r"books_data .* ms.* ago", books.ctl("volume ls"))
    assert lines_with(books.ctl("doctor", check=False), "backup of the volume books_data has failed", "exit status: 1")
    assert "ledger.db" in books.user.run("swarmctl volume export --frozen books_data | tar -t")
    books.ctl("cluster export --every 1s -- sh -c 'cat >/dev/null'")
    assert re.search(r"books_data .* ms.* ago", books.ctl("volume ls"))
    assert "has failed" not in books.ctl("doctor", check=False)
    wait("a warning", lambda: lines_with(books.ctl("doctor", check=False), "is late", "books_data"))
    books.ctl("cluster export --forget")
    assert not lines_with(books.ctl("doctor", check=False), "is late")


def test_a_deploy_stops_if_the_standby_has_never_synced(books: Books) -> None:
    def deploy(image: str, release: int, flags: str = "") -> str:
        service = {
            "image": f"{REGISTRY}/{image}",
            "restart": "always",
            "environment": {"RELEASE": str(release)},
            "volumes": ["data:/data", "more:/more"],
            "labels": {"skep.volumes.standby": "1h"},
            "stop_grace_period": "1s",
            "deploy": {"placement": {"constraints": ["node.hostname==node1"]}},
        }
        project = {"services": {"db": service}, "volumes": {"data": {}, "more": {}}}
        books.user.path("/run/books/pinned.yaml").write_text(json.dumps(project))
        return books.ctl(f"deploy --name pinned -f pinned.yaml {flags}", check=False)

    def has_release(release: int) -> bool:
        return f"RELEASE={release}" in books.ctl("--format json service inspect pinned_db")

    # The probe leaves its volumes empty, so there is nothing to lose yet.
    deploy("probe:1", 1)
    deploy("ledger:1", 2)
    wait("the data", lambda: books.ctl("exec pinned_db -- test -e /data/alive") == "")
    refusal = deploy("ledger:1", 3)
    assert not has_release(3)
    assert "needs another node" in refusal and "--no-point" in refusal
    deploy("ledger:1", 3, "--no-point")
    assert has_release(3)
    books.ctl("stack rm --volumes --yes pinned")


def test_a_standby_goes_with_its_volumes(books: Books, cluster: Cluster) -> None:
    books.ctl("stack rm --volumes --yes")
    left = [node.path("/var/lib/swarmd/standbys") for node in cluster.nodes]
    wait("the end of the standby", lambda: not [entry for place in left for entry in place.glob("*")])
    assert not [entry for node in cluster.nodes for entry in node.path("/run/skep").glob("wardens-*/*")]
