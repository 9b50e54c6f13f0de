"""The PostgreSQL recipe with the real programs: its set-up, backups, recovery and findings."""

import re
import time
from collections.abc import Iterator
from pathlib import Path

import postgres_image
import pytest
from cluster import Cluster
from postgres import PASSWORD, Project, Storage, documented, longest_pause, writing
from servers import Bed
from waiting import DEADLINE, wait

KINDS = "oci"
MEMBER = "swarmctl exec -n postgres-member"
UNAUTHORIZED = 'import urllib.request as it; it.urlopen("http://127.0.0.1:8008/restart", b"")'


@pytest.fixture(scope="module")
def cluster(programs: Path, kind: str) -> Iterator[Cluster]:
    postgres_image.build()
    with Bed(programs) as bed:
        yield Cluster(bed, kind).start()


@pytest.fixture(scope="module")
def deployed(cluster: Cluster) -> Project:
    project = Project(cluster.manager, cluster.nodes, Storage(cluster.bed))
    project.deploy()
    return project


@pytest.fixture
def shop(deployed: Project) -> Project:
    deployed.wait_whole()
    return deployed


def test_a_dropped_table_returns_after_a_handover_and_a_backup(cluster: Cluster, shop: Project) -> None:
    with writing(shop) as writers:
        old, began = shop.primary(), time.monotonic()
        shop.run(f"{MEMBER}.{old} -- recipe hand-over")
        print(f"The handover has stopped writes for {longest_pause(writers, began):.1f} s.")
        assert shop.primary() != old
        shop.wait_for_backup()
        shop.run(documented("service run shop_postgres-backup"))
    first, *_, last = shop.backups()
    assert (first["type"], last["type"]) == ("full", "incr")

    shop.sql("INSERT INTO orders VALUES (0)")
    rows, moment = shop.sql("SELECT id FROM orders ORDER BY id"), shop.sql("SELECT now()")
    shop.sql("DROP TABLE orders")
    shop.recover(moment)
    assert wait("the proxy", lambda: shop.sql("SELECT id FROM orders ORDER BY id")) == rows
    shop.sql("DELETE FROM orders")

    (web,) = cluster.tasks("shop_web")
    for service, port in ("member", 8008), ("etcd", 2379):
        task, other, _ = cluster.tasks(f"shop_postgres-{service}")
        (address,) = task.addresses.values()
        assert other.reaches(address, port) and not web.reaches(address, port)
    assert "401" in shop.refused(f"{MEMBER} -- python3 -c '{UNAUTHORIZED}'")


@pytest.mark.slow
def test_a_recovery_can_be_undone_and_bad_times_change_nothing(shop: Project) -> None:
    def flavours() -> list[str]:
        return wait("the proxy", lambda: shop.sql("SELECT name FROM flavours ORDER BY name")).split()

    shop.sql("CREATE TABLE flavours AS SELECT 'acacia' AS name")
    early = shop.sql("SELECT now()")
    shop.sql("INSERT INTO flavours VALUES ('clover')")
    shop.run("swarmctl service run shop_postgres-backup")
    late = shop.sql("SELECT now()")
    started = shop.sql("SELECT pg_postmaster_start_time()")
    for text, message in {
        "yesterday": "not a time with a zone",
        "2020-01-01 10:00": "not a time with a zone",
        "2020-01-01 10:00Z": "The earliest moment in the repository is",
        "2999-01-01 10:00Z": "in the future",
    }.items():
        assert message in shop.refused(f"{MEMBER} -- recipe recover '{text}'")
    assert shop.sql("SELECT pg_postmaster_start_time()") == started

    shop.recover(early)
    assert flavours() == ["acacia"]
    shop.sql("INSERT INTO flavours VALUES ('heather')")
    shop.recover(late)
    assert flavours() == ["acacia", "clover"]


def lose_a_segment(shop: Project) -> str:
    """Removes a new WAL segment from the archive. Returns a moment that a recovery cannot reach without it."""
    shop.wait_for_backup()
    shop.run("swarmctl service run shop_postgres-backup")
    end = shop.backups()[-1]["timestamp"]["stop"]
    wait("a moment after the backup", lambda: time.time() > end + 1)
    shop.sql("CREATE TABLE IF NOT EXISTS kept (name text); TRUNCATE kept; INSERT INTO kept VALUES ('honey')")
    segment = shop.admin("SELECT pg_walfile_name(pg_switch_wal() - 1)")
    (key,) = wait("the segment", lambda: [key for key in shop.storage.objects() if f"/{segment}-" in key])
    shop.storage.delete(key)
    return shop.sql("SELECT now()")


@pytest.mark.slow
def test_a_recovery_that_fails_leaves_the_database_as_it_was(shop: Project) -> None:
    assert "the database is as it was" in shop.refused(f"{MEMBER} -- recipe recover '{lose_a_segment(shop)}'")
    assert wait("the proxy", lambda: shop.sql("SELECT name FROM kept")) == "honey"


@pytest.mark.slow
def test_a_gap_in_the_archive_is_a_finding(shop: Project) -> None:
    lose_a_segment(shop)
    shop.run("swarmctl service run shop_postgres-backup")
    assert "The archive lacks WAL" in shop.check_report()
    # The following tests cannot wait a day.
    shop.run(f"""{MEMBER} -- env PYTHONPATH=/opt/recipe python3 -Bc 'import etcd; etcd.put("gap", None)'""")


@pytest.mark.slow
def test_an_outage_of_the_archive_is_a_finding_and_loses_no_wal(cluster: Cluster, shop: Project) -> None:
    shop.wait_for_backup()
    tasks = [task.id for task in cluster.tasks("shop_postgres-member")]
    started = shop.sql("SELECT pg_postmaster_start_time()")
    with shop.storage.outage():
        shop.sql("CREATE TABLE outage AS SELECT 'wax' AS name")
        moment = shop.sql("SELECT now()")
        shop.admin("SELECT pg_switch_wal()")
        failing = "SELECT 1 FROM pg_stat_archiver WHERE last_failed_time > coalesce(last_archived_time, 'epoch')"
        wait("a failure", lambda: shop.admin(failing), 2 * DEADLINE, pause=1)
        assert re.search(r"The WAL archive is failing, and \d+ MiB wait", shop.check_report())
        assert shop.sql("SELECT pg_postmaster_start_time()") == started
        # The member that has failed to archive the row gives up its role, so the new primary must do that.
        with writing(shop) as writers:
            began = time.monotonic()
            shop.run(f"{MEMBER}.{shop.primary()} -- recipe hand-over")
            print(f"The handover has stopped writes for {longest_pause(writers, began):.1f} s.")
    shop.wait_whole()
    assert [task.id for task in cluster.tasks("shop_postgres-member")] == tasks
    shop.sql("DROP TABLE outage")
    shop.recover(moment)
    assert wait("the proxy", lambda: shop.sql("SELECT name FROM outage")) == "wax"


@pytest.mark.slow
def test_a_handover_waits_for_a_slow_checkpoint(shop: Project) -> None:
    old, pid = shop.primary(), shop.admin("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
    with writing(shop):
        # Patroni waits 20 seconds for the result of a switchover.
        shop.run(f"{MEMBER}.{old} -- sh -c 'kill -STOP {pid}; (sleep 25; kill -CONT {pid}) & recipe hand-over'")
        assert shop.primary() != old


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["truncate -s 0 {}", "dd if=/dev/urandom of={} bs=16 count=1 seek=1048575"])
def test_a_damaged_copy_of_archived_wal_does_not_block_the_archive(shop: Project, damage: str) -> None:
    def archive_segment() -> str:
        shop.admin("SELECT pg_current_xact_id()")
        segment = shop.admin("SELECT pg_walfile_name(pg_switch_wal() - 1)")
        wait("the segment", lambda: any(f"/{segment}-" in key for key in shop.storage.objects()), pause=1)
        return segment

    # A rewind can copy a segment while the primary recycles it.
    segment, primary = archive_segment(), shop.primary()
    archive_segment()
    shop.admin("CHECKPOINT")
    for slot in {1, 2, 3} - {primary}:
        path = shop.until(f"{MEMBER}.{slot} -- sh -c 'ls /var/lib/postgresql/data-*/pg_wal/{segment}'")
        shop.run(f"{MEMBER}.{slot} -- {damage.format(path)}")
    shop.run(f"{MEMBER}.{primary} -- recipe hand-over")
    shop.wait_for_backup(2 * DEADLINE)
    archive_segment()
    assert f"the repository has the original of {segment}" in shop.logs()


@pytest.mark.slow
def test_an_old_backup_is_overdue_and_a_full_one_follows_each_week(shop: Project) -> None:
    """Only the program under test sees a later time."""

    def later(days: int, command: str) -> str:
        script = f"import runpy, time; now = time.time; time.time = lambda: now() + {days} * 86400"
        script += "; runpy.run_path('/opt/recipe')"
        return f"{MEMBER}.{shop.primary()} -- {command.format(script)}"

    check = later(2, 'env POSTGRES_BACKUP_OVERDUE_HOURS=26 python3 -Bc "{}" check')
    assert "The backup is overdue" in shop.refused(check)
    shop.run(later(6, 'python3 -Bc "{}" backup'))
    assert [backup["type"] for backup in shop.backups()].count("full") == 1
    shop.run(later(7, 'python3 -Bc "{}" backup'))
    assert [backup["type"] for backup in shop.backups()].count("full") == 2
    assert "current: 14" in shop.run(f"{MEMBER} -- pgbackrest --stanza=shop help backup repo-retention-full")


@pytest.mark.slow
def test_writes_go_on_without_etcd(cluster: Cluster, shop: Project) -> None:
    tasks = [task.id for task in cluster.tasks("shop_postgres-member")]
    started = shop.sql("SELECT pg_postmaster_start_time()")
    with writing(shop) as writers:
        began = time.monotonic()
        shop.run("swarmctl service scale shop_postgres-etcd=1")
        assert "postgres-etcd-1 is down or has no quorum" in wait("the finding", shop.check_report)
        # This is twice the lifetime of Patroni's leader key.
        writers[0].wait_for_row(after=began + 40)
        shop.run("swarmctl service scale shop_postgres-etcd=3")
        shop.wait_whole()
    assert shop.sql("SELECT pg_postmaster_start_time()") == started
    assert [task.id for task in cluster.tasks("shop_postgres-member")] == tasks


@pytest.mark.slow
def test_a_missing_replica_is_a_finding_and_returns_after_its_wal_is_gone(shop: Project) -> None:
    shop.run("swarmctl service scale shop_postgres-member=2")
    assert "The replica postgres-member-3 is missing" in wait("the finding", shop.check_report)
    # This does in seconds what 2 GB of writes would do.
    limits = "wal_keep_size", "max_slot_wal_keep_size"
    for name in limits:
        shop.admin(f"ALTER SYSTEM SET {name} = 0")
    shop.admin("SELECT pg_reload_conf()")
    needed = shop.admin("SELECT pg_walfile_name(pg_current_wal_lsn())")

    def is_gone() -> bool:
        shop.admin("SELECT pg_current_xact_id(), pg_switch_wal()")
        shop.admin("CHECKPOINT")
        return not shop.admin(f"SELECT name FROM pg_ls_waldir() WHERE substr(name, 9) = '{needed[8:]}'")

    wait("the removal of the WAL", is_gone)
    for name in limits:
        shop.admin(f"ALTER SYSTEM RESET {name}")
    shop.admin("SELECT pg_reload_conf()")
    shop.run("swarmctl service scale shop_postgres-member=3")
    shop.wait_whole()
    assert "copying the database again" in shop.logs()


@pytest.mark.slow
def test_members_with_empty_volumes_rejoin(shop: Project) -> None:
    with writing(shop):
        for service in "postgres-etcd", "postgres-member":
            slot = shop.primary()
            shop.run(f"swarmctl volume use shop_{service}-{slot} --empty --yes --node {shop.server(slot, service)}")
            shop.wait_whole()


@pytest.mark.slow
def test_a_deploy_applies_settings_and_passwords_or_refuses_them(shop: Project) -> None:
    for variables, message in {
        "POSTGRES_SETTINGS=work_mem": "Write NAME=VALUE",
        "POSTGRES_SETTINGS=work_mem=much": 'invalid value for parameter "work_mem"',
        "POSTGRES_SETTINGS=wrok_mem=1MB": 'unrecognized configuration parameter "wrok_mem"',
        "POSTGRES_SETTINGS=synchronous_commit=off": "The recipe sets synchronous_commit itself",
        "POSTGRES_S3_URL=http://s3.example/bucket": "must have the form https://",
        "POSTGRES_RETENTION_DAYS=0": "a whole number above 0",
        "POSTGRES_USER=postgres": "a name that PostgreSQL reserves",
    }.items():
        assert message in shop.refused(f"{MEMBER} -- env {variables} recipe member")

    shop.admin("ALTER ROLE postgres PASSWORD 'second'")
    shop.variables |= {
        "POSTGRES_ADMIN_PASSWORD": "second",
        "POSTGRES_PASSWORD": f"new {PASSWORD}",
        "POSTGRES_SETTINGS": "shared_buffers=64MB; work_mem = 5MB",
    }
    shop.deploy()
    shop.wait_whole()
    assert shop.sql("SELECT current_setting('shared_buffers'), current_setting('work_mem')") == "64MB|5MB"
    assert PASSWORD not in shop.logs() + shop.run("swarmctl service inspect shop_postgres-member")
