"""The cron jobs, and the commands for users."""

import json
import os
import subprocess
import time
from collections.abc import Iterator
from datetime import UTC, datetime

import etcd
import repository
from common import IS_DRILL, MEMBERS, NAME, Problem, call, number, primary_login, retry, setting, sql, succeeds
from repository import DAY, LATEST, format_time

LOGS = "swarmctl service logs {}_postgres-member"
STATE = """
SELECT json_build_object(
    'primary', :'HOST',
    'replicas', ARRAY(SELECT application_name FROM pg_stat_replication WHERE state = 'streaming'),
    'waiting', count(*),
    'is_late', min(modification) < now() - interval '10 minutes',
    'has_failed', (SELECT last_failed_time > coalesce(last_archived_time, '-infinity') FROM pg_stat_archiver)
) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'
"""


def _on_primary(command: str) -> str:
    """Runs a shell command in the primary's container, where the data directory is. Returns its output."""
    # PostgreSQL drops the output of a program that fails, so the exit code is the last line.
    script = f"""
        CREATE TEMPORARY TABLE output (number serial, line text);
        COPY output (line) FROM PROGRAM '{command} 2>&1; echo $?' (FORMAT csv, DELIMITER e'\\1', QUOTE e'\\2');
        SELECT line FROM output ORDER BY number;
    """
    output, _, code = sql(script, primary_login()).rpartition("\n")
    if code != "0":
        raise Problem(output)
    return output


def request_backup() -> None:
    print(_on_primary("recipe backup"))


def _database_problems() -> Iterator[str]:
    logs = LOGS.format(repository.stanza())
    try:
        state = json.loads(sql(STATE, primary_login()))
    except Problem as problem:
        yield f"No primary answers. See `{logs}`. {problem}"
        return
    for member in MEMBERS:
        if member not in [state["primary"], *state["replicas"]]:
            yield f"The replica {member} is missing. Without any replica, writes stop. Check its server, and `{logs}`."
    if state["waiting"] and (state["is_late"] or state["has_failed"]):
        size = state["waiting"] * repository.SEGMENT_BYTES >> 20
        yield (
            f"The WAL archive is failing, and {size} MiB wait on the primary's disk. "
            f"The database stops when that disk is full. `{logs}` has the error."
        )


def _backup_problems(overdue_hours: int) -> Iterator[str]:
    remedy = f"Run `swarmctl service run {repository.stanza()}_postgres-backup`."
    if not (backups := repository.backups()):
        yield f"The repository has no backup yet. {remedy}"
    elif time.time() - (end := backups[-1]["timestamp"]["stop"]) > overdue_hours * 3600:
        yield f"The backup is overdue: the last one ended at {format_time(end)}. {remedy}"
    if (gap := etcd.get("gap")) and time.time() - gap["to"] < DAY:
        yield (
            f"The archive lacks WAL, so some moments from {format_time(gap['from'])} to {format_time(gap['to'])} "
            "cannot be recovered. All later moments can. This message ends after a day."
        )


def check() -> None:
    overdue_hours = number("POSTGRES_BACKUP_OVERDUE_HOURS")
    # In a member, the configuration exists already, and has more settings.
    if NAME not in MEMBERS:
        repository.configure()
    problems = list(_database_problems())
    for host in etcd.HOSTS:
        if not etcd.has_quorum(host):
            problems.append(f"{host} is down or has no quorum. A failover needs two members of etcd. Check its server.")
    try:
        for problem in _backup_problems(overdue_hours):
            problems.append(problem)  # noqa: PERF402 (an error must keep the earlier ones)
    except Problem as error:
        problems.append(str(error))
    if problems:
        raise Problem("\n".join(problems))
    print("Both replicas are streaming, the archive works, and the last backup is recent.")


def _parse_target(text: str) -> str:
    if text == LATEST:
        return text
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        moment = None
    if not moment or not moment.tzinfo:
        raise Problem(f"{text!r} is not a time with a zone. Write it like '2030-01-31 14:05:00+01:00', or '{LATEST}'.")
    if moment > datetime.now(UTC):
        raise Problem(f"{text} is in the future. Check the time zone.")
    return moment.astimezone(UTC).isoformat(" ")


def recover(text: str) -> None:
    target = _parse_target(text)
    repository.candidates(target)
    current = etcd.get("generation")
    if not current or "previous" in current:
        raise Problem("The members are still restoring the database. Wait until they have finished.")
    # A recovery stops at the first commit after its target, so the archive must have one.
    if not IS_DRILL and succeeds(sql, "SELECT pg_current_xact_id()", primary_login()):
        try:
            _on_primary('pgbackrest --stanza="$STACK" check')
        except Problem as problem:
            raise Problem(f"The latest changes are not in the archive. Repair the archive first. {problem}") from None
    wanted = {"number": max(int(time.time()), current["number"] + 1), "target": target}
    if not etcd.replace("generation", current, wanted | {"previous": current}):
        raise Problem("Another recovery has just started. Wait until it has finished.")
    print(f"Recovering to {target}. This continues if you disconnect.")
    while "previous" in (generation := retry("etcd", lambda: etcd.get("generation"))):
        time.sleep(1)
    while not _accepts_writes(generation["number"]):
        time.sleep(1)
    if generation != wanted:
        logs = LOGS.format(repository.stanza())
        raise Problem(f"The recovery has failed, and the database is as it was before. `{logs}` has the reason.")
    print("The database is recovered, and accepts writes.")


def _accepts_writes(generation: int) -> bool:
    """Returns whether a generation has a replica that confirms commits."""
    for member in MEMBERS:
        try:
            status = call(member, 8008, "/quorum")
        except Problem:
            continue
        if status["patroni"]["scope"] == f"postgres-{generation}" and status.get("replication_state") == "streaming":
            return True
    return False


def status() -> None:
    subprocess.run(["patronictl", "list"], check=False)
    print(repository.pgbackrest("info", limit=30))


def _application_login() -> dict[str, str]:
    return os.environ | primary_login() | {"PGDATABASE": setting("POSTGRES_DB")}


def psql(*arguments: str) -> None:
    os.execvpe("psql", ["psql", *arguments], _application_login())


def import_dump() -> None:
    """Loads a dump from standard input in one transaction. The application's user owns all its objects."""
    # Only this transaction sees the user as a superuser. Some extensions need that.
    begin = b'\\getenv user POSTGRES_USER\nBEGIN; ALTER ROLE :"user" SUPERUSER; SET ROLE :"user";\n'
    end = b'RESET ROLE; ALTER ROLE :"user" NOSUPERUSER; COMMIT; ANALYZE;\n'
    command = ["psql", "-Xq", "-vON_ERROR_STOP=1", "--output=/dev/null"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, env=_application_login(), bufsize=0) as session:
        assert session.stdin
        session.stdin.write(begin)
        code = subprocess.call(["pg_restore", "--no-owner", "--no-privileges", "--file=-"], stdout=session.stdin)
        if code == 0 and session.poll() is None:
            session.stdin.write(end)
    if code or session.returncode:
        raise Problem(
            "Nothing was imported. The input must be a whole dump of `pg_dump -Fc`, and its tables must be new."
        )
    print("The dump is imported.")
