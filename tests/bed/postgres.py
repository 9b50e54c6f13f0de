"""A project that includes the PostgreSQL recipe, its S3 server, and clients that remember the acknowledged rows."""

import itertools
import json
import re
import select
import shlex
import shutil
import subprocess
import textwrap
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

from bare import User
from host import SYSTEM_PATH
from postgres_image import EXAMPLE, IMAGE
from registry import HERE
from servers import REGISTRY, Bed, Server
from waiting import DEADLINE, Load, wait

WEED = HERE.parents[1] / "target/seaweedfs/bin/weed"
PSQL = max(Path("/usr/lib/postgresql").glob("*/bin/psql"))
SERVICES = [f"postgres-{name}" for name in ("primary", "member", "etcd", "backup", "check")]
CHECK = "swarmctl exec -n postgres-member -- env POSTGRES_BACKUP_OVERDUE_HOURS=1 recipe check"
INSECURE = f"--env SWARM_INSECURE_REGISTRY={REGISTRY}"
# These characters have a meaning in shells, SQL, YAML, connection strings or files of passwords.
AWKWARD = """'"\\ $x:#=%é"""
USER, DATABASE, PASSWORD = 'the "app"', "the shop's", f"app{AWKWARD}"


def documented(words: str) -> str:
    """Returns the block of the recipe's README that contains these words."""
    blocks = re.findall(r"```\w+\n(.*?)```", (EXAMPLE / "README.md").read_text(), re.DOTALL)
    (block,) = [block for block in blocks if words in block]
    return textwrap.dedent(block).rstrip() + "\n"


def set_up(user: User, servers: Sequence[Server], context: str) -> None:
    hosts = " ".join(server.name for server in servers)
    user.machine.run(f"swarmctl cluster setup --context {context} {INSECURE} {hosts}", seconds=3 * DEADLINE)


class Storage(Server):
    """SeaweedFS with the bucket `backups`."""

    def __init__(self, bed: Bed) -> None:
        super().__init__(bed, "storage", 200)
        assert WEED.exists(), "run .ci/install/postgres"
        self.boot()
        self.run(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout /run/key -out /run/cert"
            f" -subj /CN={self.address} -addext subjectAltName=IP:{self.address}; mkdir /var/lib/weed"
        )
        keys = [{"accessKey": "writer", "secretKey": "s3/secret+"}]
        identities = [{"name": "writer", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"]}]
        self.path("/run/s3.json").write_text(json.dumps({"identities": identities}))
        # SeaweedFS creates sockets in /tmp, which the servers share.
        server = (
            f"{WEED} server -dir=/var/lib/weed -ip=127.0.0.1 -master.volumeSizeLimitMB=1024 -volume.max=200"
            " -s3 -s3.ip.bind=0.0.0.0 -s3.port.https=443 -s3.config=/run/s3.json -s3.key.file=/run/key"
            " -s3.cert.file=/run/cert"
        )
        self.start("weed", f"unshare --mount sh -c 'mount -t tmpfs tmpfs /tmp && exec {server}'")
        wait("the bucket", lambda: self._request("PUT", "") or True, pause=0.5)

    def _request(self, method: str, path: str) -> str:
        login = "--aws-sigv4 aws:amz:us-east-1:s3 --user writer:s3/secret+ -H x-amz-content-sha256:UNSIGNED-PAYLOAD"
        return self.run(f"curl -fsS --max-time 20 {login} -X {method} 'http://127.0.0.1:8333/backups{path}'")

    def objects(self) -> dict[str, str]:
        """Returns the time, the checksum and the size of each object."""
        found: dict[str, str] = {}
        query = ""
        while True:
            listing = self._request("GET", query)
            found |= dict(re.findall("<Key>(.*?)</Key>(.*?)</Contents>", listing))
            if "<IsTruncated>false" in listing:
                return found
            query = f"?marker={quote(list(found)[-1], safe='')}"

    def delete(self, key: str) -> None:
        self._request("DELETE", f"/{key}")

    @contextmanager
    def outage(self, verdict: str = "reject with tcp reset") -> Iterator[None]:
        chain = f"chain input {{ type filter hook input priority 0; tcp dport 443 {verdict}; }}"
        self.run(f"nft 'table inet outage {{ {chain}; }}'")
        try:
            yield
        finally:
            self.run("nft delete table inet outage")


class Project:
    """The stack `shop` in a directory of `machine`. Its service `web` stands for the application."""

    def __init__(self, machine: Server, nodes: Sequence[Server], storage: Storage) -> None:
        self.machine, self.nodes, self.storage = machine, list(nodes), storage
        self.directory = machine.path("/opt/shop")
        shutil.copytree(EXAMPLE, self.directory / "postgres")
        self.variables = {
            "POSTGRES_USER": USER,
            "POSTGRES_DB": DATABASE,
            "POSTGRES_PASSWORD": PASSWORD,
            "POSTGRES_ADMIN_PASSWORD": f"admin{AWKWARD}".replace("é", ""),
            "POSTGRES_BACKUP_PASSWORD": f"backup{AWKWARD}",
            "POSTGRES_S3_URL": f"https://{storage.address}/backups/shop",
            "POSTGRES_S3_KEY_ID": "writer",
            "POSTGRES_S3_SECRET": "s3/secret+",
            "POSTGRES_S3_CA": storage.run("cat /run/cert"),
            # The tests start the jobs themselves.
            "POSTGRES_BACKUP_SCHEDULE": "@every 1000h",
            "POSTGRES_CHECK_SCHEDULE": "@every 1000h",
        }
        # The bed has built the Dockerfile already, because its servers reach no packages.
        image = {"image": f"{REGISTRY}/{IMAGE}"}
        self.overrides: dict[str, dict[str, Any]] = {name: image | {"build": "RESET"} for name in SERVICES}
        self.overrides["postgres-primary"]["ports"] = ["5432:5432"]
        self.overrides["web"] = image | {"command": ["sleep", "infinity"], "init": True}
        (self.directory / "compose.yaml").write_text(documented("include:"))

    def run(self, script: str, check: bool = True, seconds: float = 4 * DEADLINE) -> str:
        overrides = json.dumps({"services": self.overrides}).replace('"RESET"', "!reset null")
        exports = "".join(f"export {name}={shlex.quote(value)}\n" for name, value in self.variables.items())
        for path, text in ("/opt/shop/compose.override.yaml", overrides), ("/run/shop.env", exports):
            # The command of another thread may be reading the file.
            file = self.machine.path(path)
            if not file.exists() or file.read_text() != text:
                file.write_text(text)
        return self.machine.run(f". /run/shop.env; cd /opt/shop; {script}", check, seconds)

    @contextmanager
    def using(self, context: str) -> Iterator[None]:
        self.variables["SWARM_CONTEXT"] = context
        try:
            yield
        finally:
            del self.variables["SWARM_CONTEXT"]

    def until(self, script: str) -> str:
        """Repeats a command until it succeeds."""
        return wait(script, lambda: [self.run(script)], pause=1)[0]

    def refused(self, script: str) -> str:
        """Returns the output of a command that must fail."""
        return self.run(f"! {script} 2>&1")

    def deploy(self, options: str = "") -> None:
        began = time.monotonic()
        print(self.run(f"swarmctl deploy {options} 2>&1"), f"\nThe deploy took {time.monotonic() - began:.0f} s.")

    def logs(self, service: str = "postgres-member") -> str:
        return self.run(f"swarmctl service logs --timestamps shop_{service}", check=False)

    def client(self, command: list[str], seconds: float = DEADLINE) -> str:
        """Runs a client of PostgreSQL as the application does, with the host and the secret from the README."""
        password = 'PGPASSWORD=$(cat /run/secrets/postgres-app-password) exec "$@"'
        login = ["env", f"PGUSER={USER}", f"PGDATABASE={DATABASE}", "sh", "-c", password, "sh"]
        return self.run(f"swarmctl exec -n web -- {shlex.join([*login, *command])}", seconds=seconds)

    def sql(self, statement: str, seconds: float = DEADLINE) -> str:
        return self.client(["psql", "-XqAt", "-c", statement], seconds)

    def admin(self, statement: str) -> str:
        return self.run(f"swarmctl exec -n postgres-member -- recipe psql -XqAt -c {shlex.quote(statement)}")

    def primary(self) -> int:
        """Returns the slot of the primary."""
        return int(self.admin(r"\echo :HOST").removeprefix("postgres-member-"))

    def server(self, slot: int, service: str = "postgres-member") -> Server:
        """Returns the server with the volume of a slot."""
        volume = f"shop_{service}-{slot}"
        (line,) = [line for line in self.run("swarmctl volume ls").splitlines() if volume in line and "in use" in line]
        return next(node for node in self.nodes if node.name in line.split())

    def wait_whole(self, seconds: float = 2 * DEADLINE) -> None:
        """Waits until all tasks run, and the recipe's check passes."""

        def is_whole() -> bool:
            listing = self.run("swarmctl service ls")
            assert len(re.findall(r"shop_postgres-(primary|member|etcd) .* (\d)/\2\b", listing)) == 3, listing
            return "streaming" in self.run(CHECK)

        try:
            wait("the whole database", is_whole, seconds, pause=1)
        except TimeoutError:
            print(self.run("swarmctl service logs --tail 600 shop_postgres-member 2>&1", check=False))
            raise

    def backups(self) -> list[Any]:
        command = "swarmctl exec -n postgres-member -- pgbackrest --stanza=shop info --output=json"
        return list(json.loads(self.run(command))[0]["backup"])

    def wait_for_backup(self, seconds: float = DEADLINE) -> None:
        """Waits for the backup that each new primary makes."""
        timeline = self.admin("SELECT pg_walfile_name(pg_current_wal_lsn())")[:8]
        wait("a backup", lambda: any(it["archive"]["start"][:8] == timeline for it in self.backups()), seconds, pause=1)

    def recover(self, target: str, seconds: float = 4 * DEADLINE) -> None:
        self.run(re.sub("'.*'", f"'{target}'", documented("recipe recover '")), seconds=seconds)

    def check_report(self) -> str:
        """Returns the messages of a run of the cron job, which must fail and become a finding."""
        before = set(self.logs("postgres-check").splitlines())
        self.refused("swarmctl service run shop_postgres-check")
        wait("the finding", lambda: "[job/shop_postgres-check]" in self.run("swarmctl doctor", check=False), pause=1)
        return "\n".join(line for line in self.logs("postgres-check").splitlines() if line not in before)


class Writer:
    """A client that inserts rows through one server. It connects again after an error, or two seconds of silence."""

    numbers = itertools.count(1)

    def __init__(self, node: Server) -> None:
        self.node = node
        # The time at which each row was acknowledged.
        self.acknowledged: dict[int, float] = {}
        self._session: subprocess.Popen[bytes] | None = None

    def write(self) -> None:
        if not self._session:
            login = ["-h", self.node.address, "-U", USER, DATABASE]
            self._session = subprocess.Popen(
                ["nsenter", f"--net={self.node.bed.client.proc}/ns/net", PSQL, "-XqAt", "-vON_ERROR_STOP=1", *login],
                env={"PATH": SYSTEM_PATH, "PGPASSWORD": PASSWORD},
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
            )
        assert self._session.stdin and self._session.stdout
        number = next(self.numbers)
        try:
            self._session.stdin.write(f"INSERT INTO orders VALUES ({number}) RETURNING id;\n".encode())
            is_ready = select.select([self._session.stdout], [], [], 2)[0]
            if is_ready and self._session.stdout.readline() == f"{number}\n".encode():
                self.acknowledged[number] = time.monotonic()
                return
        except BrokenPipeError:
            pass
        self.close()
        time.sleep(0.2)

    def close(self) -> None:
        if self._session:
            self._session.kill()
            self._session.communicate()
            self._session = None

    def wait_for_row(self, after: float) -> None:
        wait(f"a row through {self.node}", lambda: max(self.acknowledged.copy().values(), default=0) > after)

    def longest_pause(self, since: float) -> float:
        """Waits for a further row, and returns the longest time without one."""
        self.wait_for_row(after=time.monotonic())
        times = [since, *(moment for moment in self.acknowledged.copy().values() if moment > since)]
        return max(later - earlier for earlier, later in itertools.pairwise(times))


@contextmanager
def writing(project: Project) -> Iterator[list[Writer]]:
    """Writes through each server. In the end, the database must have all acknowledged rows."""
    project.sql("CREATE TABLE IF NOT EXISTS orders (id int PRIMARY KEY)")
    writers = [Writer(node) for node in project.nodes]
    try:
        with Load(*(writer.write for writer in writers)):
            longest_pause(writers, time.monotonic())
            yield writers
    finally:
        for writer in writers:
            writer.close()
    acknowledged = {number for writer in writers for number in writer.acknowledged}
    lost = acknowledged - set(map(int, project.sql("SELECT id FROM orders").split()))
    print(f"{len(lost)} of {len(acknowledged)} acknowledged rows are lost.")
    assert not lost


def longest_pause(writers: list[Writer], since: float, without: Server | None = None) -> float:
    return max(writer.longest_pause(since) for writer in writers if writer.node is not without)
