"""Upgrades from the real programs of earlier releases."""

import json
import time
from functools import partial

import pytest
from cluster import PROBE_IMAGE, Cluster, Node, lines_with
from receivers import Hooks
from registry import HERE
from servers import Bed
from stacks import create_probe, probe, wait_served
from standbys import Books
from test_daily import write
from test_deploy import Project
from test_machines import has_cluster
from test_task_socket import MOUNT
from waiting import wait

pytestmark = pytest.mark.releases

RELEASES = HERE.parent.parent / "target/releases"
FIRST, SECOND, THIRD, FOURTH = "e78420b", "09ecdaa", "d850572a", "b79b17d2"


def install(node: Node, release: str) -> None:
    assert (RELEASES / release / "swarmd").exists(), "run .ci/install/releases first"
    node.settings["PATH"] = f"{RELEASES / release}:{node.bed.search_path}"


def upgrade(node: Node) -> None:
    node.kill("swarmd", "TERM")
    del node.settings["PATH"]
    node.start_swarmd()


def is_upgraded(node: Node) -> bool:
    return "skep.version" in node.api(f"nodes/{node.name}")["Description"]["Engine"].get("Labels", {})


@pytest.mark.parametrize("is_engine_down", [False, True])
def test_the_first_release_keeps_its_engine_and_gets_a_mesh(bed: Bed, is_engine_down: bool) -> None:
    cluster, host = Cluster(bed, "oci", size=1), "unix:///run/other.sock"
    node = cluster.manager

    def start_engine() -> None:
        node.start_dockerd(f"--live-restore --host {host}")
        wait("the engine", lambda: node.run(f"docker --host {host} info"))

    def containers() -> str:
        return node.run(f"docker --host {host} ps --quiet --filter name=kept")

    start_engine()
    install(node, FIRST)
    node.settings["DOCKER_HOST"] = host
    node.start_swarmd()
    create = f"{RELEASES / FIRST}/swarmctl service create --detach --name kept --image {PROBE_IMAGE}"
    wait("the service", lambda: node.run(create))
    container = wait("the container", containers)

    if is_engine_down:
        node.kill("dockerd", "TERM")
    upgrade(node)
    if is_engine_down:
        log = node.directory / "swarmd.log"
        wait("the reason", lambda: lines_with(log.read_text(), "waiting before the start", host))
        start_engine()
    wait("the ingress network", lambda: cluster.api("networks/ingress"))
    cluster.deploy("new", {"probe": probe(port=8000)})
    wait_served(partial(cluster.client.ask, node.address, 8000), cluster.tasks("new_probe"))
    assert containers() == container
    cluster.docker("service rm kept")
    wait("the end of the container", lambda: not containers())


def test_older_nodes_get_only_what_they_know(bed: Bed) -> None:
    cluster = Cluster(bed, "oci+docker+oci")
    manager, first, second = cluster.nodes
    install(first, FIRST)
    first.settings["DOCKER_HOST"] = "unix:///run/docker.sock"
    install(second, SECOND)
    cluster.start()
    assert cluster.findings("versions", "node2", "node3")
    assert "0.1.0 on node2 and node3" in manager.run("swarmctl node ls 2>&1")

    create_probe(cluster, "isolated", "--constraint node.hostname==node2 --label skep.isolated-node.stop-after=1m")
    wait("the reason", lambda: "too old" in cluster.docker("service ps --no-trunc isolated"))
    cluster.deploy("net", {"probe": probe("node3")})
    wait("the reason", lambda: "node3: swarmd is too old" in cluster.docker("service ps --no-trunc net_probe"))

    wait("the promotion", lambda: cluster.docker("node promote node2"))
    wait("the second manager", lambda: lines_with(cluster.docker("node ls"), "node2", "Reachable"))
    assert "upgrade all managers" in create_probe(cluster, "each", "--mode global", check=False)
    assert "upgrade all managers" in manager.run("swarmctl cluster update --encrypt-networks", check=False)
    assert "each" not in cluster.docker("service ls").split()

    for node in first, second:
        upgrade(node)
    # A write that fails during the election may still be committed.
    wait("the service", lambda: "already exists" in create_probe(cluster, "each", "--mode global", check=False))
    for service in "isolated", "net_probe", "each":
        cluster.tasks(service)
    assert not cluster.findings("versions")


def test_a_waiting_stack_starts_when_its_managers_are_upgraded(bed: Bed) -> None:
    cluster = Cluster(bed, "oci")
    for node in cluster.nodes:
        install(node, SECOND)
    cluster.start(managers=3)
    create_probe(cluster, "kept", "--mode global")
    kept = cluster.tasks("kept")
    cluster.deploy("old", {"probe": probe(port=8000)})
    for node in reversed(cluster.nodes):
        upgrade(node)
        cluster.wait_ready()
    tasks = cluster.tasks("old_probe")
    for node in cluster.nodes:
        wait_served(partial(cluster.client.ask, node.address, 8000), tasks)
    assert cluster.tasks("kept") == kept


def test_an_upgrade_keeps_containers_volumes_and_checkpoints(bed: Bed) -> None:
    bed.search_path += f":{RELEASES.parent}/criu/bin"
    cluster = Cluster(bed, "oci+oci+docker")
    for node in cluster.nodes:
        install(node, SECOND)
    cluster.nodes[1].settings["SWARM_RUNTIME"] = "/usr/sbin/runc"
    cluster.start(managers=3)
    create_probe(cluster, "db", "--mode global --mount src=orders,dst=/data")
    create_probe(cluster, "saved", "--constraint node.hostname==node2")
    tasks, [saved] = cluster.tasks("db"), cluster.tasks("saved")
    for task in tasks:
        task.run(f"echo {task.id} >/data/order")
    saved.run("echo before >/mark")
    cluster.manager.run(f"{RELEASES / SECOND}/swarmctl task checkpoint --leave-running --name old saved.1")
    saved.run("echo after >/mark")

    for node in cluster.nodes:
        upgrade(node)
        wait("the new version", partial(is_upgraded, node))
        cluster.wait_ready()
    # Equal tasks have the same process.
    assert cluster.tasks("db") == tasks and cluster.tasks("saved") == [saved]
    cluster.manager.run("swarmctl task restore saved.1 old")
    wait("the restored file", lambda: cluster.tasks("saved")[0].run("cat /mark") == "before")
    cluster.update("db")
    assert [it.run("cat /data/order") for it in cluster.tasks("db")] == [it.id for it in tasks]


@pytest.mark.parametrize("old", [(1, 2), (2,)], ids=["old leader", "new leader"])
def test_a_task_moves_between_versions(bed: Bed, old: tuple[int, ...]) -> None:
    bed.search_path += f":{RELEASES.parent}/criu/bin"
    cluster = Cluster(bed, "oci")
    for node in cluster.nodes:
        node.settings["SWARM_RUNTIME"] = "/usr/sbin/runc"
        if node.number in old:
            install(node, SECOND)
    cluster.start()
    create_probe(cluster, "moved", "--constraint node.role==worker")
    [task] = cluster.tasks("moved")
    task.run("echo kept >/mark")
    for _ in "there", "back":
        [other] = [it for it in cluster.nodes[1:] if it is not task.node]
        cluster.manager.run(f"swarmctl task move --to {other.name} moved.1")
        [task] = cluster.tasks("moved")
        assert task.node is other and task.run("cat /mark") == "kept"


def test_an_upgraded_service_stays_with_its_data_and_can_move(bed: Bed) -> None:
    cluster = Cluster(bed, "oci")
    for node in cluster.nodes:
        install(node, SECOND)
    cluster.start(managers=3)
    create_probe(cluster, "db", "--mount src=orders,dst=/data --stop-signal KILL")
    [task] = cluster.tasks("db")
    task.run("echo honey >/data/order")
    other = next(it for it in cluster.nodes if it is not task.node)
    move = f"swarmctl volume move orders --to {other} 2>&1"

    upgrade(cluster.manager)
    wait("the warning", lambda: cluster.findings("node2", "node3", "volumes"))
    assert "moved" not in cluster.manager.run(move, check=False)
    for node in cluster.nodes[1:]:
        upgrade(node)
        wait("the new version", partial(is_upgraded, node))
    wait("the advice", lambda: cluster.findings("swarmctl volume bind"))
    create_probe(cluster, "crowd", f"--replicas 2 --constraint node.hostname=={task.node}")
    cluster.update("db")
    assert cluster.tasks("db")[0].node is task.node
    assert cluster.manager.run("swarmctl volume bind") == "db"
    assert not cluster.findings("volumes")
    cluster.manager.run(move)
    [task] = cluster.tasks("db")
    assert task.node is other and task.run("cat /data/order") == "honey"


def test_an_engine_beside_its_manager_keeps_its_tasks_and_they_get_no_rights(bed: Bed) -> None:
    cluster = Cluster(bed, "docker", size=1)
    node = cluster.manager
    install(node, SECOND)
    node.settings["SWARM_JOIN_ENGINE"] = "true"
    node.start_engine()
    node.start_swarmd()
    wait("two nodes", lambda: [it["Status"]["State"] for it in cluster.api("nodes")] == ["ready"] * 2)
    create_probe(cluster, "tool", f"{MOUNT} --constraint node.role==worker")
    create_probe(cluster, "db", "--mount src=orders,dst=/data --constraint node.role==worker")
    create_probe(cluster, "waiting", "--constraint node.role==manager")
    before = cluster.tasks("tool"), cluster.tasks("db")
    upgrade(node)
    cluster.wait_ready()
    cluster.tasks("waiting")
    assert (cluster.tasks("tool"), cluster.tasks("db")) == before
    for service in "tool", "db":
        cluster.update(service)
        assert not has_cluster(cluster.tasks("tool")[0])
    cluster.docker("service update --container-label-add skep.docker-socket=full tool")
    assert has_cluster(cluster.tasks("tool")[0])


def test_an_upgrade_keeps_volumes_stacks_schedules_images_and_backups(bed: Bed) -> None:
    cluster = Cluster(bed, "oci")
    for node in cluster.nodes:
        install(node, THIRD)
    cluster.start(managers=3)
    manager, shop = cluster.manager, Project(cluster, "shop")

    def old(arguments: str) -> str:
        return manager.run(f"cd {shop.directory}; {RELEASES / THIRD}/swarmctl {arguments} 2>&1")

    def runs() -> int:
        return int(cluster.api("services/tick")["JobStatus"]["JobIteration"].get("Index", 0))

    def compose(version: int) -> None:
        shop.compose(f"""
            services:
              db:
                image: comb:1
                environment: {{VERSION: "{version}"}}
                volumes: ["orders:/data"]
                stop_signal: KILL
                deploy: *quick
            volumes: {{orders: }}
        """)

    compose(1)
    manager.use_buildah()
    manager.run(f"buildah pull -q {PROBE_IMAGE}; buildah tag {PROBE_IMAGE} comb:1")
    old("image push comb:1")
    old("volume create --node node2 shop_orders")
    old("deploy")
    cluster.tasks("shop_db")[0].run("echo honey >/data/order")
    compose(2)
    old("deploy")
    old("volume move shop_orders --to node3")
    old("service create --name tick --schedule '@every 2s' --image process -- true")
    old("cluster backup --key-file /run/key /run/backup")
    tasks = cluster.tasks("shop_db")

    for node in reversed(cluster.nodes):
        upgrade(node)
        cluster.wait_ready()
    assert cluster.tasks("shop_db") == tasks
    count = runs()
    wait("further runs", lambda: runs() > count + 1)
    assert "shop is up to date" in shop.run("deploy")
    shop.run("stack rollback shop")
    # The older leader has not recorded whether a move has left the copy on node2.
    assert lines_with(shop.run("volume prune --yes"), "shop_orders on node2", "stays")
    wait("the move", lambda: old("volume move shop_orders --to node1"))
    assert shop.shell("db", "echo $VERSION; cat /data/order") == "1\nhoney"

    for node in cluster.nodes:
        node.kill("swarmd")
    manager.run("swarmd restore --force -d /var/lib/swarmd --key-file /run/key /run/backup")
    manager.start_swarmd()
    wait("the copy", lambda: lines_with(shop.run("cluster resume --dry-run"), "volume shop_orders", "newer"))
    shop.run("cluster resume --yes --force")
    wait("the task of the backup", lambda: shop.shell("db", "echo $VERSION; cat /data/order") == "2\nhoney")


@pytest.mark.parametrize("kind_of_nodes", ["oci", "docker"])
def test_an_unchanged_stack_keeps_running_and_its_next_update_keeps_anonymous_data(
    bed: Bed, kind_of_nodes: str
) -> None:
    cluster = Cluster(bed, kind_of_nodes)
    for node in cluster.nodes:
        install(node, THIRD)
    cluster.start()
    blog = Project(cluster, "blog")
    blog.write("conf/app.ini", "setting")
    file = """
        services:
          app: {image: DATABASE, environment: [V=1], volumes: [/cache, ./conf:/conf], healthcheck: {test: "true", interval: 1s}}
          web: {image: SHELL, ports: ["127.0.0.1:8000:80", "0.0.0.0:8001:80"], volumes: [./conf/app.ini:/app.ini:ro, /opt:/opt]}
    """
    write(blog, file)
    cluster.manager.run(f"cd {blog.directory}; {RELEASES / THIRD}/swarmctl deploy")
    [app], tasks = cluster.tasks("blog_app"), blog.tasks()
    app.run("echo upload >/store/a; echo page >/cache/a")

    for node in reversed(cluster.nodes):
        upgrade(node)
        cluster.wait_ready()
    wait("the rules", lambda: "stay until the next change" in blog.run("deploy"))
    assert blog.tasks() == tasks
    write(blog, file.replace("V=1", "V=2"))
    for command in "deploy", "stack restart", "stack rollback":
        blog.run(command)
        assert blog.shell("app", "cat /store/a /cache/a; test $V = 1 || cat /conf/app.ini").startswith("upload\npage")


def test_data_of_an_older_cluster_gets_a_standby_when_all_managers_are_upgraded(bed: Bed) -> None:
    cluster = Cluster(bed, "oci")
    for node in cluster.nodes:
        install(node, THIRD)
    cluster.start(managers=3)
    books = Books(cluster.manager, list(cluster.nodes))
    books.deploy({})
    with pytest.raises(ChildProcessError, match="older swarmd"):
        books.deploy({"standby": "1s"})
    task = books.task()
    books.ctl("service update --detach --label-add skep.volumes.standby=1s books_ledger")
    for node in reversed(cluster.nodes):
        wait("the finding", lambda: cluster.findings("standby of books_ledger", "older swarmd"))
        upgrade(node)
        cluster.wait_ready()
    _, keeper = books.ends()
    assert books.task() == task
    began, point = time.time(), json.loads(books.user.run("swarmctl --format json volume failover --yes books_data"))
    books.check_has(books.wait_started(keeper, began), point)


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0)], ids=["leader first", "leader last"])
def test_a_standby_keeps_its_points_through_an_upgrade_and_gets_checksums(bed: Bed, order: tuple[int, ...]) -> None:
    cluster = Cluster(bed, "oci+oci+docker")
    for node in cluster.nodes:
        install(node, FOURTH)
    cluster.start()
    books = Books(cluster.manager, list(cluster.nodes))
    books.ctl("volume create books_data --node node2")
    books.deploy({"standby": "1s", "pause": "5s"}, deploy={"placement": {"constraints": ["node.role==worker"]}})
    (_, keeper), task = books.ends(), books.task()
    old = json.loads(books.user.run("swarmctl --format json volume snapshot books_data"))
    for index in order:
        upgrade(cluster.nodes[index])
        cluster.wait_ready()
        books.wait_point()
        assert lines_with(books.ctl("stack outage"), "node2", "books_data", "loses up to")
    assert books.task() == task
    assert len(list(keeper.path("/var/lib/swarmd/standbys").glob("*/about/volumes/*/checksums"))) == 2
    began, point = time.time(), json.loads(books.user.run("swarmctl --format json volume failover --yes books_data"))
    books.check_has(books.wait_started(keeper, began), point)
    began = time.time()
    wait("the revert", lambda: books.ctl(f"volume revert --yes books_data {old['id']}"), pause=1)
    books.check_has(books.wait_started(keeper, began), old)


def test_a_manager_that_would_send_no_notifications_is_named(bed: Bed) -> None:
    cluster, hooks = Cluster(bed, "oci", size=2), Hooks(bed.client)
    install(cluster.nodes[1], THIRD)
    cluster.start()
    cluster.manager.run(f"swarmctl notify add --kind json team {hooks.url('team')}")
    cluster.manager.run("swarmctl node promote node2")
    wait("the finding", lambda: cluster.findings("node2 would send no notifications"))
    with pytest.raises(ChildProcessError, match="older swarmd"):
        cluster.manager.run(f"swarmctl notify add --kind json other {hooks.url('other')}")


def test_a_schedule_that_a_release_has_misread_is_named_and_starts_no_run(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=1)
    install(cluster.manager, FOURTH)
    cluster.start()
    job = f"--name bill --schedule '0 3 mon jan *' --image {PROBE_IMAGE} -- busybox true"
    cluster.manager.run(f"swarmctl service create {job}")
    upgrade(cluster.manager)
    wait("the finding", lambda: cluster.findings("the schedule of the job bill cannot be read"))
    with pytest.raises(ChildProcessError, match="unknown name"):
        cluster.manager.run("swarmctl service run bill")
    cluster.manager.run("swarmctl service ls; swarmctl service runs bill")
    cluster.manager.run("swarmctl service update --schedule @yearly bill")
    assert not cluster.findings("bill") and "bill." not in cluster.manager.run("swarmctl service ps bill")
    cluster.manager.run("swarmctl service run bill")
    assert "bill." in cluster.manager.run("swarmctl service ps bill")


def test_the_logs_of_a_stack_include_those_of_older_nodes(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=2)
    install(cluster.nodes[1], THIRD)
    cluster.start()
    each = {
        "image": PROBE_IMAGE,
        "command": ["sh", "-c", "echo noise; echo up; sleep 999"],
        "deploy": {"mode": "global"},
    }
    cluster.deploy("site", {"each": each})
    wait("both lines", lambda: cluster.manager.run("swarmctl stack logs --raw --grep up site").split() == ["up"] * 2)
