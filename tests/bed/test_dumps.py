"""The example's databases return from their dumps, which were taken while clients wrote."""

import json
import re
import shlex
from functools import partial

import pytest
from bare import Bare, User
from programs import recipes
from registry import HERE
from servers import REGISTRY, Bed
from waiting import DEADLINE, Load, wait

pytestmark = pytest.mark.slow
EXAMPLE = HERE / "../../examples/dumps"
SETUP = f"cluster setup --no-trial --env SWARM_INSECURE_REGISTRY={REGISTRY}"
IMAGES = {"postgres": "postgres:15", "mariadb": "mariadb:10", "sqlite": "sqlite:3"}
CLIENTS = {
    "postgres": "psql -qtA -v ON_ERROR_STOP=1 -U shop -d shop -c",
    "mariadb": "mariadb -N -h 127.0.0.1 -u app -pthird app -e",
    "sqlite": "sqlite3 -cmd '.timeout 60000' /data/app.db",
}
# This row looks like a line that the restore of PostgreSQL leaves out.
TRAP = "CREATE ROLE postgres;"


def query(user: User, service: str, sql: str) -> str:
    return user.swarmctl(f"exec -n dumps_{service} -- {CLIENTS[service]} {shlex.quote(sql)}")


def counts(user: User) -> list[int]:
    sql = f"SELECT count(*) FROM orders WHERE item = '{TRAP}'"
    return wait("the databases", lambda: [int(query(user, name, sql)) for name in CLIENTS], 2 * DEADLINE, pause=1)


def test_each_database_returns_from_its_dump(bed: Bed) -> None:
    recipes.build()
    user = User(bed)
    (old,), laptop = user.servers(1), user.machine
    user.swarmctl(f"{SETUP} node1")
    services = {name: {"image": f"{REGISTRY}/{image}", "build": "RESET"} for name, image in IMAGES.items()}
    laptop.run(f"cp -r {EXAMPLE} /run/dumps")
    override = json.dumps({"services": services}).replace('"RESET"', "!reset null")
    laptop.path("/run/dumps/compose.override.yaml").write_text(override)
    (steps,) = re.findall(r"```sh\n(.*?)```", (EXAMPLE / "README.md").read_text(), re.DOTALL)
    *start, export, restore = steps.splitlines()
    laptop.run("cd /run/dumps; " + "\n".join(start))
    admin = (
        "exec -n dumps_postgres -- psql -U postgres -c 'CREATE ROLE shop LOGIN' -c 'CREATE DATABASE shop OWNER shop'"
    )
    wait("PostgreSQL", lambda: user.swarmctl(admin), pause=1)
    for name in CLIENTS:
        create = "CREATE TABLE IF NOT EXISTS orders (item text); SELECT 1"
        wait(name, partial(query, user, name, create), 2 * DEADLINE, pause=1)
    user.swarmctl("exec -n dumps_sqlite -- sh -c 'echo key >/data/key; chown -R 70 /data'")

    def order() -> None:
        for name in CLIENTS:
            query(user, name, f"INSERT INTO orders VALUES ('{TRAP}')")

    order()
    with Load(order):
        before = counts(user)
        laptop.run(f"cd /run/dumps; {export}")
        after = counts(user)
    assert not re.search("^volumes/dumps_", laptop.run("tar -tf /run/dumps/cluster.tar"), re.MULTILINE)

    for name in CLIENTS:
        query(user, name, "DROP TABLE orders")
    laptop.run(f"cd /run/dumps; {restore}")
    restored = counts(user)
    assert all(least <= found <= most for least, found, most in zip(before, restored, after, strict=True))

    old.cut_power()
    Bare(user, 2)
    user.swarmctl(f"{SETUP} --restore /run/dumps/cluster.tar node2")
    assert counts(user) == restored
    assert user.swarmctl("exec -n dumps_sqlite -- stat -c %u /data /data/app.db /data/key").split() == ["70"] * 3
    order()
    wait("a healthy cluster", lambda: user.swarmctl("doctor"), pause=1)
