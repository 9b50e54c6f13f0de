"""Measures the downtime of `deploy --adopt` beside that of `docker compose down` and `up`.

The project has PostgreSQL on `./data` and a web server on a named volume. A visitor asks both, and inserts a row.
"""

import argparse
import contextlib
import itertools
import json
import statistics
import time
from collections.abc import Callable
from pathlib import Path

from cluster import ENGINE, Cluster, request
from compose.targets import COMPOSE
from laptops import Checkout
from oracle.image import image
from servers import REGISTRY, Bed
from waiting import Load, wait

WEB = {"Cmd": ["httpd", "-f", "-p", "80", "-h", "/www"], "StopSignal": "SIGKILL", "Env": ["PATH=/bin"]}
# The volumes are on the file system of the first directory.
PARENTS = {"rename": "/var/lib", "copy": "/opt"}


def project() -> dict[str, object]:
    database = {
        "image": f"{REGISTRY}/postgres:17-alpine",
        "environment": {"POSTGRES_PASSWORD_FILE": "/run/secrets/password"},
        "secrets": ["password"],
        "volumes": ["./data:/var/lib/postgresql/data"],
        "ports": ["5432:5432"],
        "restart": "always",
    }
    web = {"image": image(WEB), "volumes": ["site:/www"], "ports": ["8080:80"], "depends_on": ["db"]}
    secrets = {"password": {"file": "password"}}
    return {"services": {"db": database, "web": web}, "volumes": {"site": {}}, "secrets": secrets}


class Visitor:
    def __init__(self, cluster: Cluster) -> None:
        self.machine, self.address, self._numbers = cluster.client, cluster.manager.address, itertools.count()
        # The times of the answers, by the numbers of their rows.
        self.answers: dict[int, float] = {}

    def sql(self, statement: str) -> str:
        psql = f"PGPASSWORD=beeswax PGCONNECT_TIMEOUT=2 psql -qAt -h {self.address} -U postgres"
        return self.machine.run(f"{psql} -c '{statement}' && echo done")

    def visit(self) -> None:
        number = next(self._numbers)
        with contextlib.suppress(OSError, AssertionError):
            request(self.machine.connect(self.address, 8080, timeout=0.2), "/page")
            self.machine.connect(self.address, 5432, timeout=0.2).close()
            self.sql(f"insert into orders values ({number})")
            self.answers[number] = time.monotonic()

    def downtime(self, action: Callable[[], object]) -> float:
        """Returns the longest time without an answer. No acknowledged row may be lost."""
        self.answers.clear()
        with Load(self.visit):
            wait("an answer", lambda: self.answers)
            action()
            ended = time.monotonic()
            wait("an answer", lambda: max(self.answers.values()) > ended)
        assert set(map(str, self.answers)) <= set(self.sql("select * from orders").split())
        return max(later - earlier for earlier, later in itertools.pairwise(self.answers.values()))


def measure(programs: Path, parent: str, gigabytes: int, rounds: int) -> str:
    with Bed(programs) as bed:
        cluster = Cluster(bed, "docker", size=1).start()
        server, laptop, visitor = cluster.manager, Checkout(cluster, "shop", "admin"), Visitor(cluster)
        compose = f"cd {parent}/shop; DOCKER_HOST=unix://{ENGINE} {COMPOSE}"
        laptop.write("compose.yaml", project())
        server.run(f"mkdir {parent}/shop; printf beeswax >{parent}/shop/password")
        server.path(f"{parent}/shop/compose.yaml").write_text(json.dumps(project()))
        server.run(f"{compose} up --detach; {compose} exec -T web sh -c 'echo 1 >/www/page' </dev/null")
        wait("the database", lambda: visitor.sql("create table orders (number int)"))
        for number in range(gigabytes):
            server.run(f"head -c 1G /dev/urandom >{parent}/shop/data/filler{number}; sync")
        restarts, adoptions = [], []
        for _ in range(rounds):
            restarts.append(visitor.downtime(lambda: server.run(f"{compose} down; {compose} up --detach")))
            adoptions.append(visitor.downtime(lambda: laptop.run("deploy --adopt")))
            visitor.downtime(lambda: laptop.run("stack hand-back"))
            server.run(f"rm -rf {parent}/shop/data.before-skep*; sync")
        restart, adoption = statistics.median(restarts), statistics.median(adoptions)
        return f"Compose {restart:.2f} s, adoption {adoption:.2f} s, ratio {adoption / restart:.2f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--gigabytes", type=int, nargs="+", default=[1, 10])
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    for gigabytes, (way, parent) in itertools.product(arguments.gigabytes, PARENTS.items()):
        print(f"{gigabytes} GB, {way}: {measure(arguments.programs, parent, gigabytes, arguments.rounds)}", flush=True)


if __name__ == "__main__":
    main()
