"""The shop takes orders while its database is updated, drained, moved, cut off and powered off.

node1 has the client. The database is on node2 or node3, so each move goes from one executor to the other.
"""

import contextlib
import json
import os
import re
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from cluster import PROBE_IMAGE, Cluster, Node, lines_with
from engines import require_newer_engine
from registry import HERE
from servers import REGISTRY, Bed
from stacks import Shop
from waiting import DEADLINE, FULL, Load, wait

KINDS = "oci+oci+docker"
VOLUME = "shop_orders"
STEPS = ["copying", "stopping", "verifying", "switching", "starting"]
VICTIMS = ["source", "target", "leader", "client"]
KILLS = [(victim, step) for victim in VICTIMS for step in STEPS]
if not FULL:
    KILLS = [("source", "copying"), ("client", "stopping"), ("leader", "verifying"), ("target", "switching")]


class Orders:
    """Sends orders all the time, and watches the servers of the database."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.shop = cluster, Shop(cluster)
        self.acknowledged: list[dict[str, Any]] = []
        # The threads wait while a test holds this.
        self.pause = threading.Lock()

    def order(self) -> None:
        with self.pause, contextlib.suppress(OSError, AssertionError):
            self.acknowledged.append(self.shop.call(self.cluster.manager, "/orders", "honey"))

    def count_servers(self) -> None:
        namespaces = set()
        for node in self.cluster.nodes:
            with contextlib.suppress(OSError):
                for process in node.path("/proc").glob("[0-9]*"):
                    with contextlib.suppress(OSError):
                        if (process / "comm").read_text() == "postgres\n":
                            namespaces.add((process / "ns/pid").readlink())
        # One server may have ended and another begun during the search.
        assert len(namespaces) < 2 or sum(map(self.has_process, namespaces)) < 2, "two servers run"

    def has_process(self, namespace: Path) -> bool:
        for link in Path("/proc").glob("[0-9]*/ns/pid"):
            with contextlib.suppress(OSError):
                if link.readlink() == namespace:
                    return True
        return False

    def check(self) -> Node:
        """Waits for a new order, checks that no earlier one is lost, and returns the node of the database."""
        count = len(self.acknowledged)
        wait("a new order", lambda: len(self.acknowledged) > count, 2 * DEADLINE)
        before = list(self.acknowledged)
        stored = wait("the orders", lambda: self.shop.call(self.cluster.manager, "/orders"))
        assert {it["id"] for it in before} <= {it["id"] for it in stored}
        assert len({it["id"] for it in before}) == len(before), "the database has given a number twice"
        return self.cluster.tasks("shop_db")[0].node

    def nodes(self) -> tuple[Node, Node]:
        """Returns the node of the database, and the one to which it can move."""
        node = self.check()
        return node, next(it for it in self.cluster.nodes[1:] if it is not node)

    def ctl(self, arguments: str, check: bool = True) -> str:
        return self.cluster.manager.run(f"swarmctl {arguments} 2>&1", check)

    def copies(self) -> dict[str, str]:
        """Returns the status of each copy by its node."""
        lines = self.ctl(f"volume ls -f name={VOLUME} --format '{{{{.Node}}}}={{{{.Status}}}}'").splitlines()
        return dict(line.split("=") for line in lines)

    def directory(self, node: Node) -> Path:
        path = f"docker/volumes/{VOLUME}/_data" if node.has_engine else f"swarmd/worker/volumes/{VOLUME}"
        return node.path(f"/var/lib/{path}")

    def wait_connected(self, node: Node) -> None:
        """Waits until a node answers the leader. Its state stays `ready` during a quick restart of its daemon."""
        wait(f"an answer from {node}", lambda: self.ctl(f"volume create probe --node {node}"))
        self.ctl("volume rm --yes probe")

    def wait_for_reason(self, *words: str) -> None:
        wait(f"a reason with {words}", lambda: lines_with(self.ctl("service ps --no-trunc shop_db"), *words))


@pytest.fixture(scope="module")
def cluster(booted: Cluster) -> Cluster:
    booted.start(managers=3)
    booted.manager.run("swarmctl cluster update --heartbeatperiod 1s")
    return booted


@pytest.fixture(scope="module")
def shop(cluster: Cluster) -> Orders:
    orders = Orders(cluster)
    for node in cluster.nodes[1:]:
        orders.ctl(f"node update --label-add shop=data {node}")
    # Only the database is affected when another node fails.
    for service in "web", "app", "cache":
        orders.ctl(f"service update -d --replicas 1 --constraint-add node.hostname==node1 shop_{service}")
    orders.ctl("service update -d --restart-delay 200ms shop_db")
    orders.shop.wait_open()
    orders.ctl(f"volume move {VOLUME} --to node2")
    orders.ctl("volume prune --yes")
    orders.ctl("service update -d --constraint-add node.hostname!=node1 shop_db")
    return orders


@pytest.fixture
def orders(shop: Orders) -> Iterator[Orders]:
    with Load(shop.order, shop.count_servers, pause=0.2):
        yield shop
        shop.check()


def test_the_database_returns_to_its_data(orders: Orders) -> None:
    cluster, node = orders.cluster, orders.check()
    # Otherwise, the scheduler would choose a node with fewer tasks.
    orders.ctl(f"service create -d --name crowd --replicas 3 --constraint node.hostname=={node} {PROBE_IMAGE}")
    cluster.update("shop_db")
    assert orders.check() is node
    cluster.docker("service rm shop_db")
    cluster.docker(
        "service create -d --name shop_db --network name=shop_back,alias=db --constraint node.hostname!=node1 "
        f"--restart-delay 200ms --mount src={VOLUME},dst=/var/lib/postgresql/data "
        "--secret src=shop_db_password,target=password -e POSTGRES_PASSWORD_FILE=/run/secrets/password "
        f"--label com.docker.stack.namespace=shop {REGISTRY}/postgres:17-alpine"
    )
    assert orders.check() is node
    cluster.docker("service rm crowd")
    assert "in use by shop_db" in orders.ctl(f"volume rm --yes {VOLUME}", check=False)
    assert not cluster.findings("volumes")


def test_a_drain_leaves_the_database_unless_its_volume_moves(orders: Orders) -> None:
    (node, other), [task] = orders.nodes(), orders.cluster.tasks("shop_db")
    assert lines_with(orders.ctl(f"node drain --dry-run {node}"), VOLUME, "shop_db", "move-volumes")
    assert lines_with(orders.ctl(f"node drain {node}"), VOLUME, "stay")
    assert lines_with(orders.ctl(f"node ps {node}"), "volume", "move", VOLUME)
    assert orders.check() is node
    assert orders.cluster.tasks("shop_db") == [task]
    os.setxattr(orders.directory(node) / "PG_VERSION", "user.origin", b"hive")
    assert lines_with(orders.ctl(f"node drain --move-volumes {node}"), VOLUME, "moved", other.name)
    orders.ctl(f"node activate {node}")
    assert orders.check() is other
    assert orders.copies() == {node.name: "outdated", other.name: "in use"}
    assert (orders.directory(node) / "PG_VERSION").exists()
    assert os.getxattr(orders.directory(other) / "PG_VERSION", "user.origin") == b"hive"
    assert "nothing was changed" in orders.ctl("volume prune </dev/null", check=False)
    orders.ctl("volume prune --yes")
    assert orders.copies() == {other.name: "in use"}
    assert not orders.directory(node).exists()


def leader(cluster: Cluster) -> Node:
    [name] = [it["Description"]["Hostname"] for it in cluster.api("nodes") if it["ManagerStatus"].get("Leader")]
    return next(it for it in cluster.nodes if it.name == name)


@pytest.mark.parametrize(("victim", "step"), KILLS)
def test_a_kill_during_a_move_loses_nothing(orders: Orders, victim: str, step: str) -> None:
    cluster, (source, target) = orders.cluster, orders.nodes()
    killed = {"source": source, "target": target, "leader": leader(cluster)}.get(victim)
    # A recently changed file is read in each pass, so that the passes take long enough.
    (orders.directory(source) / "ballast").write_bytes(bytes(range(256)) * (1 << 16))
    script = f"echo $$; exec swarmctl volume move {VOLUME} --to {target} 2>&1"
    with subprocess.Popen([*cluster.manager.enter(), "sh", "-c", script], stdout=subprocess.PIPE, text=True) as move:
        assert move.stdout
        pid = move.stdout.readline().strip()
        # A short step may get no line. The task can start before the line for the switch is replaced.
        later = (*STEPS[STEPS.index("switching" if step == "starting" else step) :], f"{VOLUME} moved")
        seen = ""
        while not seen.startswith(later):
            last, seen = seen, move.stdout.readline()
            assert seen, f"the move failed before {step}: {last}"
        if step == "starting":
            assigned = f'tasks?filters={{"service":["shop_db"],"node":["{target}"],"desired-state":["running"]}}'
            wait("the new task", lambda: cluster.api(assigned), pause=0.01)
        if killed:
            killed.kill("swarmd")
            killed.start_swarmd()
        else:
            cluster.manager.run(f"kill -KILL {pid}", check=False)
        print(seen, move.communicate(timeout=3 * DEADLINE)[0])
    cluster.wait_ready()
    for node in source, target:
        orders.wait_connected(node)
    wait("the end of the move", lambda: sorted(orders.copies().values()) in (["in use"], ["in use", "outdated"]))
    assert orders.copies()[orders.check().name] == "in use"
    wait("the removal of staged data", lambda: not list(orders.directory(target).parent.glob("*~staged")))


def test_a_full_disk_on_the_target_leaves_the_database_where_it_is(orders: Orders) -> None:
    source, target = orders.nodes()
    orders.ctl("volume prune --yes")
    disk = "/var/lib/docker/volumes" if target.has_engine else "/var/lib/swarmd/worker/volumes"
    size = sum(it.stat().st_size for it in orders.directory(source).rglob("*")) // 2**20
    target.run(f"mkdir -p {disk} && mount -t tmpfs -o size={size // 2}m small {disk}")
    try:
        refusal = orders.ctl(f"volume move {VOLUME} --to {target}", check=False)
        assert lines_with(refusal, target.name, "MiB", "free"), refusal
        # Now the disk fills up after the check.
        target.run(f"mount -o remount,size={size + 32}m {disk}")
        # With absolute paths, a filler that outlasts the small disk would fill that of the real machine.
        fill = f"cd {disk} || exit; until ls -d *~staged/* || ls -d */*~staged/*; do sleep 0.01; done; cat /dev/zero >x"
        wait("the removal of the empty volume", lambda: orders.copies() == {source.name: "in use"})
        target.start("filler", f"sh -c '{fill}'")
        refusal = orders.ctl(f"volume move {VOLUME} --to {target}", check=False)
        assert lines_with(refusal, target.name, "No space left"), refusal
        assert orders.check() is source
        wait("the removal of the partial copy", lambda: orders.copies() == {source.name: "in use"})
    finally:
        target.run(f"umount --lazy {disk}")


@pytest.mark.parametrize("fault", ["cut off", "powered off"])
def test_the_database_waits_for_its_node(orders: Orders, fault: str) -> None:
    node = orders.check()
    switch: Callable[[str], str] = orders.cluster.bed.switch.run
    switch(f"ip link set {node} down")
    if fault == "powered off":
        node.cut_power()
    orders.wait_for_reason(VOLUME, node.name, "down", "move", "import", "empty")
    if fault == "powered off":
        node.boot().start_engine()
        node.start_swarmd()
    switch(f"ip link set {node} up")
    assert orders.check() is node


def test_an_archive_restores_the_database_on_another_node(orders: Orders) -> None:
    (node, other), manager = orders.nodes(), orders.cluster.manager
    with orders.pause:
        orders.ctl(f"volume export {VOLUME} /run/orders.tar")
        # The server has removed this file when it stopped.
        assert not lines_with(manager.run("tar -tf /run/orders.tar"), "postmaster.pid")
        for damaged in "head -c 5000000 /run/orders.tar", "sed s/honey/money/ /run/orders.tar":
            refusal = manager.run(f"{damaged} | swarmctl volume import --yes {VOLUME} 2>&1", check=False)
            assert lines_with(refusal, "Error", "(damaged|complete|read)"), refusal
        orders.ctl(f"volume use --yes --empty --node {other} {VOLUME}")
        wait("an empty database", lambda: orders.shop.call(manager, "/orders") == [])
        assert orders.copies() == {node.name: "outdated", other.name: "in use"}
        orders.ctl(f"volume use --yes --node {node} {VOLUME}")
        wait("the old database", lambda: orders.shop.call(manager, "/orders"))
        orders.ctl(f"volume import --yes --node {other} {VOLUME} /run/orders.tar")
    assert orders.check() is other


def test_an_export_waits_for_a_slow_reader(orders: Orders) -> None:
    # A manager closes a connection that has not answered its pings for 20 seconds.
    assert "PG_VERSION" in orders.cluster.manager.run(f"swarmctl volume export --live {VOLUME} | (sleep 22; tar -t)")


def test_the_example_with_restic_restores_the_database(orders: Orders) -> None:
    manual, manager = (HERE / "../../examples/restic/README.md").read_text(), orders.cluster.manager
    start = "export RESTIC_REPOSITORY=/var/lib/backups RESTIC_PASSWORD=wax; "
    store = "swarmctl cluster export --pause 10s -- restic backup --stdin --stdin-filename cluster.tar"
    with orders.pause:
        manager.run(f"{start}restic init; {store}")
        orders.ctl(f"volume use --yes --empty --node {orders.cluster.tasks('shop_db')[0].node} {VOLUME}")
        wait("an empty database", lambda: orders.shop.call(manager, "/orders") == [])
        (restore,) = re.findall(r"^restic .* swarmctl restore .*", manual, re.MULTILINE)
        manager.run(start + restore)


def test_a_service_without_tasks_protects_volumes_that_have_no_record(cluster: Cluster) -> None:
    def ctl(arguments: str, check: bool = True) -> str:
        return cluster.manager.run(f"swarmctl {arguments} 2>&1", check)

    options = "volume-opt=type=tmpfs,volume-opt=device=tmpfs"
    mounts = {"plain": "src=plain", "named": "src=named", "slot1": f"src=slot{{{{.Task.Slot}}}},{options}"}
    cluster.nodes[2].run("docker -H unix:///run/docker.sock volume create plain")
    for name in "named", "slot1":
        ctl(f"volume create --node node2 -o type=tmpfs -o device=tmpfs {name}")
    for name, mount in mounts.items():
        cluster.docker(f"service create -d --name idle --replicas 0 --mount '{mount},dst=/data' {PROBE_IMAGE}")
        assert "in use by idle" in ctl(f"volume rm --yes {name}", check=False)
        cluster.docker("service rm idle")
        ctl(f"volume rm --yes {name}")


def test_docker_volume_answers_as_an_engine(bed: Bed) -> None:
    require_newer_engine("the answers of version 28")
    alone, beside_engine = Cluster(bed, "oci+docker", 2).start().nodes
    commands = [
        "create --label a=b one",
        "create -o type=tmpfs -o device=tmpfs two",
        "ls -q -f label=a",
        "ls -q -f name=tw -f dangling=true",
        "inspect --format '{{.Driver}} {{.Scope}} {{json .Labels}} {{json .Options}}' one two",
        "inspect absent",
        "rm absent",
        "rm -f absent",
        "prune -f",
        "prune -f --filter all=1 --filter label=a",
        "rm two",
        "ls -q -f name=one -f name=two",
    ]

    def answers(client: str, node: Node) -> str:
        return json.dumps([node.run(f"{client} volume {it} 2>&1", check=False) for it in commands], indent=0)

    assert answers("docker", alone) == answers("docker -H unix:///run/docker.sock", beside_engine)
