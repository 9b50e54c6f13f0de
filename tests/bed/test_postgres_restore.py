"""Data enters the PostgreSQL recipe from a single database."""

import postgres_image
import pytest
from cluster import Cluster
from host import SYSTEM_PATH
from postgres import PSQL, SERVICES, Project, Storage, documented
from postgres_image import IMAGE
from programs import recipes
from servers import REGISTRY, Bed
from waiting import Load

pytestmark = pytest.mark.slow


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
