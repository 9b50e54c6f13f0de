"""Runs Patroni, and does for a member what Patroni leaves to its operator.

Each recovery starts a new *generation* of the database, with its own data directory and its own keys in etcd.
The key `generation` names the current one. So the data of the previous one is untouched until the new one works.
"""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import etcd
import repository
from common import (
    IS_DRILL,
    JOINED,
    MEMBERS,
    NAME,
    Problem,
    call,
    number,
    patroni,
    primary_login,
    retry,
    run,
    secret,
    setting,
    sql,
    succeeds,
    write_private,
)

VOLUME = Path("/var/lib/postgresql")
# The seconds after which a commit goes to the archive, even if its WAL segment is not full.
ARCHIVE_INTERVAL = 60
# The seconds without progress after which a replica gives its data up.
STALL_TIMEOUT = 30
# The seconds for which a primary waits for its successor. In a task that stops, stop_grace_period ends that sooner.
HANDOVER_TIMEOUT = 120
# Patroni takes these from etcd, where they are written once.
CLUSTER = {
    # This is the least that Patroni accepts. It is the main part of the time for a failover.
    "ttl": 20,
    "loop_wait": 1,
    "retry_timeout": 9,
    # A commit waits for either replica, so the loss of one stops no write.
    "synchronous_mode": "quorum",
    "synchronous_mode_strict": True,
    # Without etcd, the primary goes on as long as it reaches all members.
    "failsafe_mode": True,
    "primary_start_timeout": 20,
    # A primary that shuts down waits for its archive, which may be failing.
    "primary_stop_timeout": 30,
    "postgresql": {
        "use_pg_rewind": True,
        "remove_data_directory_on_rewind_failure": True,
        "parameters": {"max_connections": 200, "wal_keep_size": "1GB"},
    },
}
DEFAULTS = {
    # A replica that is down must not fill the primary's disk. It gets a new copy instead.
    "max_slot_wal_keep_size": "2GB",
    # After a handover, no commit ends until a replica has connected to the new primary.
    "wal_retrieve_retry_interval": "500ms",
    "wal_receiver_timeout": "15s",
    "wal_sender_timeout": "15s",
}
# The recipe or Patroni sets these parameters, and would ignore another value or lose its guarantees.
RESERVED = re.compile(
    r"archive_.*|recovery_.*|restore_command|primary_.*|synchronous_.*|fsync|full_page_writes|unix_socket_.*|.*_file"
    r"|data_directory|listen_addresses|port|cluster_name|hot_standby|wal_(level|log_hints|keep_size)|track_commit_timestamp"
    r"|max_(connections|wal_senders|replication_slots|prepared_transactions|locks_per_transaction|worker_processes)"
)
APPLICATION = r"""
\getenv user POSTGRES_USER
\getenv database POSTGRES_DB
\getenv password PASSWORD
SET log_min_error_statement = panic;
SELECT format('CREATE ROLE %I LOGIN', :'user') WHERE NOT EXISTS (SELECT FROM pg_roles WHERE rolname = :'user') \gexec
ALTER ROLE :"user" PASSWORD :'password';
SELECT format('CREATE DATABASE %I OWNER %I', :'database', :'user')
WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = :'database') \gexec
"""
# Only the primary knows whether a replica receives WAL. A diverged replica claims that at each of its attempts.
TIMELINE_UNLESS_STREAMING = f"""
SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)
WHERE NOT EXISTS (
    SELECT FROM pg_stat_replication WHERE application_name = '{NAME}' AND state IN ('catchup', 'streaming')
)
"""


def data_directory(generation: Any) -> Path:
    return VOLUME / f"data-{generation['number']}"


def _user_parameters() -> dict[str, str]:
    parameters = {}
    for entry in filter(str.strip, re.split("[;\n]", os.environ["POSTGRES_SETTINGS"])):
        name, equals, value = (part.strip() for part in entry.partition("="))
        if not equals:
            raise Problem(f"POSTGRES_SETTINGS has {name!r}. Write NAME=VALUE, with a semicolon between two settings.")
        if RESERVED.fullmatch(name.lower()):
            raise Problem(f"The recipe sets {name} itself. Remove it from POSTGRES_SETTINGS.")
        parameters[name.lower()] = value
    # Patroni would drop a wrong parameter with only a warning.
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "postgresql.conf").touch()
        try:
            run("postgres", "-C", "port", "-D", directory, *(f"--{name}={value}" for name, value in parameters.items()))
        except Problem as problem:
            raise Problem(f"PostgreSQL refuses POSTGRES_SETTINGS. Correct it and deploy. {problem}") from None
    return parameters


def _check_settings() -> None:
    for variable in "POSTGRES_USER", "POSTGRES_DB":
        if len(setting(variable).encode()) > 63:
            raise Problem(f"{variable} has more than 63 bytes. Choose a shorter name.")
    if re.fullmatch("postgres|public|none|pg_.*", setting("POSTGRES_USER")):
        raise Problem("POSTGRES_USER is a name that PostgreSQL reserves. Choose another one, such as app.")
    if setting("POSTGRES_DB") in ("postgres", "template0", "template1"):
        raise Problem("POSTGRES_DB is a name that PostgreSQL reserves. Choose another one, such as app.")
    secret("POSTGRES_PASSWORD")
    if not (password := secret("POSTGRES_ADMIN_PASSWORD")).isascii() or "$$" in password:
        raise Problem("Patroni needs a POSTGRES_ADMIN_PASSWORD in ASCII and without $$. Change it and deploy.")
    number("POSTGRES_FULL_BACKUP_DAYS")
    _user_parameters()
    repository.configure(VOLUME)


def _configure(generation: Any) -> None:
    data, password = data_directory(generation), secret("POSTGRES_ADMIN_PASSWORD")
    # pgBackRest refuses a command that lacks its name.
    push = "sh /opt/recipe/pgbackrest-push %p"
    archive = (
        {"archive_mode": "off", "archive_command": ""} if IS_DRILL else {"archive_mode": "on", "archive_command": push}
    )
    # Patroni caches a name for ten minutes, but each new task has a new address. It could not reach a member that
    # has restarted, and would refuse a failover. So the members publish addresses.
    address = socket.gethostbyname(NAME)
    login = {"username": "postgres", "password": password}
    config: dict[str, object] = {
        "scope": f"postgres-{generation['number']}",
        "name": NAME,
        "log": {"traceback_level": "DEBUG"},
        "restapi": {
            "listen": "0.0.0.0:8008",
            "connect_address": f"{address}:8008",
            "authentication": {"username": "patroni", "password": password},
        },
        # Through the virtual IP, the watch could hang on a dead member while all other requests succeed.
        "etcd3": {"hosts": [f"{host}:2379" for host in etcd.HOSTS]},
        "watchdog": {"mode": "off"},
        # Replicas have no restore_command. With one, an outage of the repository would hold up each failover.
        "postgresql": {
            "listen": "0.0.0.0:5432",
            "connect_address": f"{address}:5432",
            "data_dir": str(data),
            "pgpass": "/tmp/pgpass",
            "use_unix_socket": True,
            "authentication": {"superuser": login, "replication": login},
            "basebackup": {"checkpoint": "fast"},
            "parameters": DEFAULTS | _user_parameters() | archive | {"unix_socket_directories": "/run/postgresql"},
            "pg_hba": [
                "local all postgres peer",
                "local replication postgres peer",
                "host all all all scram-sha-256",
                "host replication postgres all scram-sha-256",
            ],
        },
    }
    # Without a target, another member has the data. An empty member must then wait for it.
    if generation["target"] or data.exists():
        command = f"recipe bootstrap {data} '{generation['target']}'" if generation["target"] else "false"
        method = {"command": command, "no_params": True, "keep_existing_recovery_conf": True}
        finish = f"sh -c 'rm -r {data}.unfinished && sync {VOLUME}'"
        config["bootstrap"] = {"dcs": CLUSTER, "method": "recipe", "recipe": method, "post_bootstrap": finish}
    repository.configure(data)
    write_private(Path(os.environ["PATRONICTL_CONFIG_FILE"]), json.dumps(config, ensure_ascii=False))


def bootstrap(data: str, target: str) -> None:
    # The mark stays until PostgreSQL has replayed all WAL.
    revision = retry("etcd", lambda: etcd.bootstrap_revision(Path(data).name.removeprefix("data-")))
    Path(f"{data}.unfinished", revision).mkdir(parents=True, exist_ok=True)
    run("sync", f"{data}.unfinished", str(VOLUME))
    repository.fill(data, target)


def _remove_unfinished_copies() -> None:
    """Removes what an interrupted restore or base backup has left. Patroni would promote half of a recovery."""
    for mark in VOLUME.glob("data-*.unfinished"):
        if mark.with_suffix("").exists():
            shutil.rmtree(mark.with_suffix(""))
        for revision in mark.iterdir():
            etcd.release_bootstrap(mark.stem.removeprefix("data-"), revision.name)
        shutil.rmtree(mark)
    for label in VOLUME.glob("data-*/backup_label"):
        if not (label.parent / "global/pg_control").exists():
            shutil.rmtree(label.parent)


def _find_generation() -> Any:
    """Returns the current generation. If etcd is new, the volumes decide, and the repository only if all are empty."""
    if generation := etcd.get("generation"):
        return generation
    directories = (path.parents[1].name.removeprefix("data-") for path in VOLUME.glob("data-*/global/pg_control"))
    if numbers := [int(name) for name in directories if name.isdigit()]:
        etcd.replace("generation", None, {"number": max(numbers), "target": None})
    else:
        etcd.put(f"empty/{NAME}", True)
        if others := [member for member in MEMBERS if not etcd.get(f"empty/{member}")]:
            raise Problem(f"this volume is empty, and {' or '.join(others)} may have the data")
        etcd.replace("generation", None, {"number": 0, "target": repository.LATEST})
    return etcd.get("generation")


def _archive_inherited_wal(data: Path) -> None:
    """Queues the WAL that this member has received as a replica. The old primary may not have archived all of it."""
    timeline = sql("SELECT pg_walfile_name(pg_current_wal_lsn())")[:8]
    history = data / f"pg_wal/{timeline}.history"
    if not history.exists():
        return
    # The segment in which a timeline ends is incomplete. The next timeline has a copy of it.
    ends = {}
    for line in filter(None, history.read_text().splitlines()):
        parent, position = line.split("\t")[:2]
        ends[int(parent)] = _position(position) // repository.SEGMENT_BYTES
    for status in data.glob(f"pg_wal/archive_status/{'?' * 24}.done"):
        if repository.segment_number(status.stem) < ends.get(int(status.stem[:8], 16), 0):
            try:
                # The check takes the age of this file for the delay of the archive.
                os.utime(status)
                status.rename(status.with_suffix(".ready"))
            except FileNotFoundError:
                print(f"a checkpoint has removed the segment {status.stem}")


def _position(text: str) -> int:
    high, low = text.split("/")
    return int(high, 16) << 32 | int(low, 16)


class Member:
    """The Patroni of one generation."""

    def __init__(self, generation: Any) -> None:
        self.generation, self.data = generation, data_directory(generation)
        self.has_joined = False
        # The timeline on which this member was last prepared as the primary.
        self.timeline = 0
        self.backup: subprocess.Popen[bytes] | None = None
        self.next_backup = self.next_switch = self.next_comparison = 0.0
        # The timeline of the primary and the position of this replica, while it is not streaming.
        self.last_comparison: tuple[str, int] | None = None
        self.last_transaction = ""
        _configure(generation)
        self.patroni = subprocess.Popen(["patroni", os.environ["PATRONICTL_CONFIG_FILE"]], process_group=0)

    def tend(self) -> None:
        try:
            status = patroni("/health")
        except Problem:
            # Patroni logs why the member is not running.
            return
        if status.get("role") == "replica":
            self._tend_replica(status)
        elif "timeline" in status and succeeds(patroni, "/primary"):
            self._tend_primary(status["timeline"])

    def _join(self) -> None:
        if not self.has_joined:
            # From here on, a failure of Patroni must not bring the previous generation back.
            if "previous" in self.generation:
                confirmed = {key: self.generation[key] for key in ("number", "target")}
                if not etcd.replace("generation", self.generation, confirmed) and etcd.get("generation") != confirmed:
                    return
            JOINED.touch()
            self.has_joined = True
            for directory in set(VOLUME.glob("data-*")) - {self.data}:
                shutil.rmtree(directory)

    def _tend_primary(self, timeline: int) -> None:
        if timeline != self.timeline:
            if not IS_DRILL:
                _archive_inherited_wal(self.data)
            sql(APPLICATION, {"PASSWORD": secret("POSTGRES_PASSWORD")})
            # The delay leaves the disk to the replicas and the clients while they connect again.
            self.timeline, self.next_backup = timeline, time.monotonic() + 10
        self._join()
        if not IS_DRILL:
            self._back_up_once()
            self._switch_wal()

    def _back_up_once(self) -> None:
        """Makes one backup on each timeline, so that a restore needs no WAL from an earlier primary."""
        if self.backup and (code := self.backup.poll()) is not None:
            self.backup = None
            if code:
                self.next_backup = min(self.next_backup, time.monotonic() + 30)
        if not self.backup and time.monotonic() >= self.next_backup:
            self.backup, self.next_backup = subprocess.Popen(["recipe", "backup"], process_group=0), float("inf")

    def _switch_wal(self) -> None:
        """Does the work of archive_timeout, which would also add 16 MiB a minute to the disk while the archive fails."""
        if time.monotonic() >= self.next_switch and not any(self.data.glob("pg_wal/archive_status/*.ready")):
            self.next_switch = time.monotonic() + ARCHIVE_INTERVAL
            transaction = sql("SELECT pg_current_snapshot()")
            if transaction != self.last_transaction:
                sql("SELECT pg_switch_wal()")
                self.last_transaction = transaction

    def _tend_replica(self, status: Any) -> None:
        """Copies the database again if the replica cannot follow a primary that it reaches.

        Patroni would wait forever if the primary has removed the WAL, or if pg_rewind has missed a divergence.
        """
        if not self.has_joined and status.get("replication_state") == "streaming" and succeeds(patroni, "/quorum"):
            self._join()
        if time.monotonic() >= self.next_comparison:
            self.next_comparison = time.monotonic() + STALL_TIMEOUT
            last, self.last_comparison = self.last_comparison, None
            if not (timeline := sql(TIMELINE_UNLESS_STREAMING, primary_login())):
                return
            self.last_comparison = timeline, status["xlog"]["replayed_location"]
            if self.last_comparison == last:
                print("this replica cannot follow the primary; copying the database again")
                patroni("/reinitialize", {"force": False})

    def stop(self) -> None:
        for process in filter(None, [self.backup, self.patroni]):
            process.terminate()
            process.wait()
            # A restore or a backup outlives its parent, and would use files that are about to be deleted.
            with suppress(ProcessLookupError):
                while True:
                    os.killpg(process.pid, signal.SIGKILL)
                    time.sleep(0.1)


def _supervise(member: Member, stopping: threading.Event) -> None:
    """Returns when the task stops, or when another generation is the current one."""
    generation = member.generation
    last_problem = ""
    while not stopping.wait(1):
        if member.patroni.poll() is not None:
            if "previous" in generation and etcd.replace("generation", generation, generation["previous"]):
                print("the recovery has failed; returning to the previous data")
                return
            raise Problem("Patroni has exited. The lines above have the reason.")
        # Patroni reports an outage of etcd.
        with suppress(Problem):
            if (etcd.get("generation") or generation)["number"] != generation["number"]:
                return
        try:
            member.tend()
        except Exception as problem:  # noqa: BLE001 (the database would end with this process)
            if str(problem) != last_problem:
                last_problem = str(problem)
                print(f"retrying after an error: {problem}")


def serve() -> None:
    _check_settings()
    stopping = threading.Event()
    while not stopping.is_set():
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        retry("etcd", _remove_unfinished_copies)
        member = Member(retry("the other members", _find_generation))
        signal.signal(signal.SIGTERM, lambda *_: stopping.set())
        _supervise(member, stopping)
        member.stop()


def hand_over() -> None:
    if not succeeds(patroni, "/primary"):
        return
    deadline = time.monotonic() + HANDOVER_TIMEOUT
    try:
        print(patroni("/switchover", {"leader": NAME}))
    except Problem as problem:
        # Patroni gives this answer after 20 seconds, while the handover goes on.
        if "status unknown" not in str(problem):
            raise
        while not any(succeeds(call, other, 8008, "/primary") for other in MEMBERS if other != NAME):
            if time.monotonic() > deadline:
                raise Problem("No other member has become the primary yet. Run `recipe status`.") from None
            time.sleep(0.5)
