"""A cluster loses its managers, and returns from a backup that is older than its nodes."""

from cluster import Cluster, Node, lines_with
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
    ctl("user open")
    user_key = old.run("swarmctl user add ci --role viewer --pipeline")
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
    assert "steady" not in report and lines_with(report, "ci: viewer"), report
    as_user = f"SWARM_KEY={user_key.replace(old.address, new.address)} swarmctl service ls 2>&1"
    assert "cluster resume" in cluster.client.run(as_user, check=False)
    assert "resume" in ctl("volume rm --yes --node node3 data", check=False)
    assert "node1 does not answer" in ctl("cluster resume --yes", check=False)
    assert all(task.proc.exists() for task in (db, late, steady))

    ctl("cluster resume --yes --force")
    assert "steady" in cluster.client.run(as_user)
    wait("the end of the newer tasks", lambda: not late.proc.exists() and not db.proc.exists())
    wait("the database", lambda: cluster.tasks("db")[0].node is worker)
    assert cluster.tasks("db")[0].path("/data/order").read_text() == "honey"
    assert cluster.tasks("steady")[0].id == steady.id and steady.proc.exists()
    assert "password" in ctl("secret ls")


def test_a_locked_manager_stays_locked_and_keeps_its_identity(bed: Bed) -> None:
    manager = Cluster(bed, "oci", size=1).start().manager
    manager.run("swarmctl cluster update --autolock=true; echo beeswax | docker secret create password -")
    manager.run("swarmctl cluster backup --key-file /run/key /run/backup")
    [node], version = manager.api("nodes"), manager.api("swarm")["Version"]["Index"]
    old, new = (manager.run(f"docker swarm unlock-key -q {it}").strip() for it in ["", "--rotate"])
    key_file = manager.path("/var/lib/swarmd/certificates/swarm-node.key")
    wait("the new key", lambda: int(key_file.read_text().split("kek-version:")[1].split()[0]) > version)
    manager.kill("swarmd")

    restore = "swarmd restore --force -d /var/lib/swarmd --key-file /run/key /run/backup 2>&1"
    assert "--unlock-key" in manager.run(restore, check=False)
    assert old in manager.run(f"SWARM_UNLOCK_KEY={new} {restore}")
    assert old in manager.run(restore)
    keys = manager.path("/var/lib/swarmd").rglob("swarm-node.key")
    assert ["ENCRYPTED" in it.read_text() for it in keys] == [True] * 3
    manager.start_swarmd()
    wait("the unlocking", lambda: manager.run(f"echo {old} | swarmctl cluster unlock && echo done"))
    assert "password" in wait("the manager", lambda: manager.run("swarmctl secret ls"))
    assert [it["ID"] for it in manager.api("nodes")] == [node["ID"]]


def test_a_task_waits_for_data_on_a_node_that_is_newer_than_the_backup(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=1).start()
    manager, late = cluster.manager, Node(bed, 2, "oci").boot()

    def ctl(arguments: str) -> str:
        return wait(arguments, lambda: manager.run(f"swarmctl {arguments} 2>&1"))

    def wait_for_reason(*words: str) -> None:
        wait(f"a reason with {words}", lambda: lines_with(ctl("service ps --no-trunc db"), *words))

    def join_again() -> None:
        late.kill("swarmd")
        assert "volume use" in late.run("swarmd leave -d /var/lib/swarmd 2>&1")
        late.start_swarmd()
        cluster.wait_ready()
        ctl("volume use --yes data --node node2")
        assert cluster.tasks("db")[0].path("/data/order").read_text() == "honey"

    create_probe(cluster, "db", "--restart-delay 200ms --mount src=data,dst=/data")
    cluster.tasks("db")[0].path("/data/order").write_text("honey")
    manager.run("swarmctl cluster backup --key-file /run/key /run/backup")
    token = cluster.api("swarm")["JoinTokens"]["Worker"]
    late.settings |= {"SWARM_JOIN_ADDR": f"{manager.address}:4242", "SWARM_JOIN_TOKEN": token}
    late.start_swarmd()
    cluster.nodes.append(late)
    cluster.wait_ready()
    ctl("volume move data --to node2")
    ctl("volume prune --yes")
    ctl("volume create --node node2 newer")
    manager.kill("swarmd")

    manager.run("swarmd restore --force -d /var/lib/swarmd --key-file /run/key /run/backup")
    manager.start_swarmd()
    wait("the report", lambda: lines_with(ctl("cluster resume --dry-run"), "volume data", "not here", "wait"))
    ctl("cluster resume --yes")
    wait_for_reason("data", "missing", "volume use")
    join_again()
    ctl("volume use --yes newer --node node2")
    create_probe(cluster, "newer", "--mount src=newer,dst=/data")
    assert cluster.tasks("newer")[0].node is late

    assert "swarmctl volume use data --node NODE" in ctl("node rm --force node2")
    wait_for_reason("left the cluster", "swarmctl volume use data --node NODE")
    join_again()
