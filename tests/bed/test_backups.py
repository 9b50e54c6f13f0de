"""A cluster loses its managers, and returns from a backup that is older than its nodes."""

from cluster import Cluster, Node, Task, lines_with
from servers import Bed
from stacks import create_probe
from waiting import wait


def test_workers_return_to_a_restored_manager_with_their_tasks_and_data(bed: Bed) -> None:
    cluster = Cluster(bed, "oci").start(managers=2)
    old, second, worker = cluster.nodes

    def ctl(arguments: str, check: bool = True) -> str:
        return cluster.manager.run(f"swarmctl {arguments} 2>&1", check)

    ctl("volume create --node node2 data")
    create_probe(cluster, "db", "--mount src=data,dst=/data")
    create_probe(cluster, "steady", "--constraint node.hostname==node2")
    [db], [steady] = cluster.tasks("db"), cluster.tasks("steady")
    assert db.node is second
    old.run("echo beeswax | docker secret create password -")
    ctl("cluster backup --key-file /run/key /run/backup")
    backup, key = old.path("/run/backup").read_bytes(), old.path("/run/key").read_text()
    assert b"beeswax" not in backup

    ctl("volume move data --to node3")
    ctl("volume prune --yes")
    create_probe(cluster, "late", "--constraint node.hostname==node3 -p 8000:7000")
    [db], [late] = cluster.tasks("db"), cluster.tasks("late")
    db.path("/data/order").write_text("honey")
    old.cut_power()

    new = Node(bed, 4, "oci").boot()
    new.path("/run/key").write_text(key)
    restore = "swarmd restore -d /var/lib/swarmd --key-file /run/key /run/backup 2>&1"
    new.path("/run/backup").write_bytes(backup[:-40] + bytes(40))
    assert "damaged" in new.run(restore, check=False)
    assert not new.path("/var/lib/swarmd").exists()
    new.path("/run/backup").write_bytes(backup)
    new.run(restore)
    assert "--force" in new.run(restore, check=False)
    new.start_swarmd()
    cluster.nodes, cluster.manager, cluster.api = [*cluster.nodes, new], new, new.api
    assert wait("the manager", lambda: cluster.findings("restored"))

    assert "--demote" in second.run(f"swarmd reconnect {new.address} 2>&1", check=False)
    second.kill("swarmd")
    second.run(f"swarmd reconnect -d /var/lib/swarmd --demote {new.address}")
    second.start_swarmd()
    worker.run(f"swarmd reconnect {new.address}")
    wait("both nodes", lambda: len(lines_with(ctl("cluster resume --dry-run"), "does not answer")) == 1)
    report = ctl("cluster resume </dev/null", check=False)
    assert lines_with(report, "node3", "late.1", "stopped") and lines_with(report, "node3", "volume data"), report
    assert "steady" not in report
    assert "resume" in ctl("volume rm --yes --node node3 data", check=False)
    assert "node1 does not answer" in ctl("cluster resume --yes", check=False)
    assert all(task.proc.exists() for task in (db, late, steady))

    ctl("cluster resume --yes --force")
    wait("the end of the newer tasks", lambda: not late.proc.exists() and not db.proc.exists())
    wait("the database", lambda: cluster.tasks("db")[0].node is worker)
    assert cluster.tasks("db")[0].path("/data/order").read_text() == "honey"
    assert cluster.tasks("steady")[0].id == steady.id and steady.proc.exists()
    assert "password" in ctl("secret ls")


def test_a_locked_cluster_is_locked_again_after_a_restore(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=1).start()
    old = cluster.manager
    old.run("swarmctl cluster update --autolock=true; echo beeswax | docker secret create password -")
    key = old.run("docker swarm unlock-key -q").strip()
    old.run("swarmctl cluster backup --key-file /run/key /run/backup")
    new = Node(bed, 2, "oci").boot()
    for path in "/run/key", "/run/backup":
        new.path(path).write_bytes(old.path(path).read_bytes())
    old.cut_power()

    assert "unlock-key" in new.run("swarmd restore -d /var/lib/swarmd --key-file /run/key /run/backup")
    new.start_swarmd()
    assert key in wait("the manager", lambda: new.run("swarmctl cluster unlock-key"))
    wait("the lock", lambda: "ENCRYPTED" in new.path("/var/lib/swarmd/certificates/swarm-node.key").read_text())
    new.kill("swarmd")
    new.start_swarmd()
    wait("the unlocking", lambda: new.run(f"echo {key} | swarmctl cluster unlock && echo done"))
    assert "password" in wait("the manager", lambda: new.run("swarmctl secret ls"))


def test_a_node_that_is_newer_than_the_backup_joins_again_with_its_data(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=2)
    manager, late = cluster.nodes
    cluster.nodes = [manager]
    cluster.start()
    manager.run("swarmctl cluster backup --key-file /run/key /run/backup")
    token = cluster.api("swarm")["JoinTokens"]["Worker"]
    late.settings |= {"SWARM_JOIN_ADDR": f"{manager.address}:4242", "SWARM_JOIN_TOKEN": token}
    late.start_swarmd()
    cluster.nodes.append(late)
    cluster.wait_ready()

    def create_database() -> Task:
        create_probe(cluster, "db", "--mount src=data,dst=/data")
        return cluster.tasks("db")[0]

    def join_again() -> None:
        late.kill("swarmd")
        late.run("swarmd leave --force -d /var/lib/swarmd")
        late.start_swarmd()
        cluster.wait_ready()

    manager.run("swarmctl volume create --node node2 data")
    create_database().path("/data/order").write_text("honey")
    manager.kill("swarmd")
    manager.run("swarmd restore --force -d /var/lib/swarmd --key-file /run/key /run/backup")
    manager.start_swarmd()
    wait("the manager", lambda: manager.run("swarmctl cluster resume --yes"))
    join_again()
    wait("the volume", lambda: manager.run("swarmctl volume create --node node2 data"))
    assert create_database().path("/data/order").read_text() == "honey"

    assert "swarmctl volume use data --node NODE" in manager.run("swarmctl node rm --force node2 2>&1")
    join_again()
    wait("the volume", lambda: manager.run("swarmctl volume use --yes data --node node2"))
    assert cluster.tasks("db")[0].path("/data/order").read_text() == "honey"
