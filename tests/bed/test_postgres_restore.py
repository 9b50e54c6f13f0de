"""Data enters the PostgreSQL recipe from a single database, and from the repository after the loss of all servers."""

import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime

import postgres_image
import pytest
from bare import Bare, User
from cluster import Cluster
from host import SYSTEM_PATH
from postgres import INSECURE, PSQL, SERVICES, Project, Storage, documented, set_up
from postgres_image import IMAGE
from programs import recipes
from servers import REGISTRY, Bed
from waiting import DEADLINE, FULL, Load, wait

pytestmark = pytest.mark.slow
# pgbench writes 15 MiB for each unit of its scale.
SCALE = 690 if FULL else 2
LIMIT = DEADLINE * (15 if FULL else 3)
CONTENT = "SELECT count(*), sum(abalance), (SELECT sum(delta) FROM pgbench_history) FROM pgbench_accounts"


@contextmanager
def timed(what: str) -> Iterator[None]:
    began = time.monotonic()
    yield
    print(f"{what} took {time.monotonic() - began:.0f} s.")


def destroy(server: Bare) -> None:
    server.cut_power()
    shutil.rmtree(server.directory / "disk")


def test_a_dropped_table_returns_and_then_the_whole_database_on_new_servers(bed: Bed) -> None:
    postgres_image.build()
    user, storage = User(bed), Storage(bed)
    old = user.servers(3)
    set_up(user, old, "old")
    shop = Project(user.machine, old, storage)
    shop.deploy()
    shop.wait_for_backup()
    shop.client(["pgbench", "--initialize", "--init-steps=dtGvp", f"--scale={SCALE}"], LIMIT)
    shop.run("swarmctl service run shop_postgres-backup", seconds=LIMIT)
    assert not FULL or shop.backups()[-1]["info"]["size"] > 10 << 30
    shop.run("swarmctl cluster export cluster.tar")

    with Load(lambda: shop.client(["pgbench", "--no-vacuum", "--client=2", "--time=3"])) as load:
        load.advance(1)
        shop.sql("CREATE TABLE invoices AS SELECT generate_series(1, 1000) AS id")
        payments, moment = shop.sql("SELECT count(*), clock_timestamp() FROM pgbench_history").split("|")
        shop.sql("DROP TABLE invoices")
        load.advance(1)
    with timed("The recovery"):
        shop.recover(moment, LIMIT)
    assert wait("the proxy", lambda: shop.sql("SELECT count(*) FROM invoices")) == "1000"
    assert int(shop.sql("SELECT count(*) FROM pgbench_history")) >= int(payments) > 0
    accounts, balances, deltas = shop.sql(CONTENT, LIMIT).split("|")
    assert (int(accounts), balances) == (SCALE * 100_000, deltas)

    # Only the archive has this row, and no command has sent it there.
    shop.wait_whole(LIMIT)
    shop.wait_for_backup(LIMIT)
    inserted = shop.sql("INSERT INTO invoices VALUES (1001) RETURNING now()")
    segment, content = shop.admin("SELECT pg_walfile_name(pg_current_wal_lsn())"), shop.sql(CONTENT, LIMIT)
    wait("the archive", lambda: any(f"/{segment}-" in key for key in storage.objects()), pause=1)

    def check_rows() -> None:
        assert (shop.sql("SELECT count(*) FROM invoices"), shop.sql(CONTENT, LIMIT)) == ("1001", content)

    # The first drill lacks its repository, so its members must wait instead of creating a database.
    objects, spare = storage.objects(), Bare(user, 7)
    drill, age = documented("--drill").replace("root@spare", f"{INSECURE} {spare}").splitlines()
    unreachable = drill.replace("--repository s3.example.com:443", "--drill-timeout 5s")
    assert "cannot restore its data without its repository" in shop.refused(unreachable)
    with shop.using("drill"):
        wait("the reason", lambda: "The repository cannot be read" in shop.logs(), 2 * DEADLINE, pause=1)
        assert not shop.run("swarmctl exec -n postgres-member.1 -- find /var/lib/postgresql -type f")
    with timed("The drill"):
        print(shop.run(drill.replace("s3.example.com", storage.address), seconds=LIMIT))
    assert datetime.fromisoformat(shop.run(age)) >= datetime.fromisoformat(inserted)
    with shop.using("drill"):
        check_rows()
        shop.sql("DELETE FROM invoices")
        shop.admin("SELECT pg_switch_wal()")
        shop.run(f"swarmctl exec -n postgres-member.{shop.primary()} -- recipe hand-over")
        assert "writes nothing" in shop.refused("swarmctl exec -n postgres-member -- recipe backup")
        shop.wait_whole(LIMIT)
    destroy(spare)
    # Production may have archived further WAL of its own timeline.
    changed = {key for key, _ in objects.items() ^ storage.objects().items()}
    assert all(f"/{segment[:8]}" in key and key not in objects for key in changed), changed
    check_rows()

    for server in old:
        destroy(server)
    shop.nodes = [Bare(user, number) for number in (4, 5, 6)]
    with timed("The return on new servers"):
        shop.run(f"swarmctl cluster setup --restore cluster.tar {INSECURE} node4 node5 node6")
        wait("the database", lambda: shop.sql("SELECT 1"), LIMIT, pause=1)
        shop.wait_whole(LIMIT)
    check_rows()
    shop.sql("INSERT INTO invoices VALUES (1002)")
    shop.run("swarmctl service run shop_postgres-backup", seconds=LIMIT)
    shop.until("swarmctl doctor")

    for variables, message in {
        "STACK=staging": "has files, but no backup of the stack staging",
        "PGBACKREST_REPO1_CIPHER_PASS=wrong": "The repository cannot be read",
        "PGBACKREST_REPO1_S3_KEY_SECRET=wrong": "The repository cannot be read",
        "PGBACKREST_REPO1_S3_BUCKET=missing": "waiting for the repository",
    }.items():
        attempt = f"{variables} timeout 8 recipe bootstrap /tmp/data-0 latest; ls /tmp/data-0"
        output = shop.refused(f"swarmctl exec -n postgres-member -- sh -c '{attempt}'")
        assert message in output and "No such file" in output, output


def test_the_guide_moves_a_single_database_without_losing_a_row(bed: Bed) -> None:
    postgres_image.build()
    recipes.build()
    cluster = Cluster(bed, "oci").start()
    shop = Project(cluster.manager, cluster.nodes, Storage(bed))
    # This test also builds and pushes the image. Only the steps of the Dockerfile are done already.
    cluster.manager.use_buildah()
    (shop.directory / "postgres/Dockerfile").write_text(f"FROM {REGISTRY}/{IMAGE}\n")
    recipe = {name: settings for name, settings in shop.overrides.items() if name not in SERVICES}
    single = {
        "image": f"{REGISTRY}/postgres:15",
        "environment": {"POSTGRES_PASSWORD_FILE": "/run/secrets/old", "PATH": f"{PSQL.parent}:{SYSTEM_PATH}"},
        "secrets": ["old"],
        "volumes": ["/var/lib/postgresql/data"],
        "healthcheck": {"test": "pg_isready -h 127.0.0.1", "interval": "1s", "start_period": "1m"},
    }
    secrets = "secrets: {old: {environment: POSTGRES_S3_SECRET}}\n"
    (shop.directory / "compose.yaml").write_text(secrets)
    shop.overrides = recipe | {"db": single}
    shop.deploy()

    def old(statement: str, database: str = "shop") -> str:
        return shop.run(f'swarmctl exec -n db -- psql -XqAt -U postgres {database} -c "{statement}"')

    old("CREATE DATABASE shop", "postgres")
    old("CREATE EXTENSION amcheck; CREATE TABLE orders (id serial PRIMARY KEY, item text)")
    old("INSERT INTO orders (item) SELECT md5(number::text) FROM generate_series(1, 50000) AS number")
    acknowledged: list[str] = []

    def order() -> None:
        """Stands for a client that the user has forgotten to stop."""
        try:
            acknowledged.append(old("INSERT INTO orders (item) VALUES ('honey') RETURNING id"))
        except ChildProcessError as error:
            assert "read-only" in str(error) or "terminating connection" in str(error)

    with Load(order) as load:
        (shop.directory / "compose.yaml").write_text(documented("include:") + secrets)
        shop.run(documented("swarmctl deploy postgres-"))
        load.advance(3)
        shop.run(documented("pg_dump").rpartition("swarmctl exec")[0])
        shop.run("head -c 100000 shop.dump >half.dump")
        assert "Nothing was imported" in shop.refused("swarmctl exec postgres-member -- recipe import <half.dump")
        shop.run("swarmctl exec" + documented("pg_dump").rpartition("swarmctl exec")[2])
        load.advance(3)
    rows = old("SELECT * FROM orders ORDER BY id")
    del shop.overrides["db"]
    shop.run(documented("--prune"))
    assert shop.sql("SELECT * FROM orders ORDER BY id") == rows
    assert acknowledged and set(acknowledged) <= set(shop.sql("SELECT id FROM orders").split())
    assert int(shop.sql("INSERT INTO orders (item) VALUES ('wax') RETURNING id")) > int(acknowledged[-1])
    shop.sql("ALTER TABLE orders ADD price int")
    assert shop.sql("SHOW is_superuser") == "off"
