"""The repository of pgBackRest: its configuration, backups and restores."""

import fcntl
import json
import os
import re
import subprocess
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import etcd
from common import IS_DRILL, Problem, number, retry, run, secret, setting, single_line, sql, write_private

LATEST = "latest"
# The exit code of pgBackRest if a backup is not an ancestor of the wanted timeline.
WRONG_TIMELINE = 58
# The status codes of `pgbackrest info` for a repository that it has read: ok, no stanza, no backup, no stanza data.
READABLE = (0, 1, 2, 3)
SEGMENT_BYTES = 16 << 20
DAY = 24 * 3600


def configure(data: Path | None = None) -> None:
    """Writes the configuration of pgBackRest. Only members have a data directory."""
    text = setting("POSTGRES_S3_URL")
    try:
        url = urlsplit(text)
        bucket, _, directory = url.path.strip("/").partition("/")
        port = url.port or 443
        if url.scheme != "https" or not url.hostname or not bucket or url.username or url.query or url.fragment:
            raise ValueError(text)
    except ValueError:
        raise Problem(
            "POSTGRES_S3_URL must have the form https://HOST/BUCKET/DIRECTORY. Change it and deploy."
        ) from None
    options: dict[str, object] = {
        "repo1-type": "s3",
        "repo1-s3-endpoint": url.hostname,
        "repo1-storage-port": port,
        "repo1-s3-uri-style": "path",
        "repo1-s3-bucket": bucket,
        "repo1-path": f"/{directory}",
        "repo1-s3-region": setting("POSTGRES_S3_REGION"),
        "repo1-s3-key": setting("POSTGRES_S3_KEY_ID"),
        "repo1-s3-key-secret": secret("POSTGRES_S3_SECRET"),
        "repo1-cipher-type": "aes-256-cbc",
        "repo1-cipher-pass": secret("POSTGRES_BACKUP_PASSWORD"),
        # An incremental backup then sends the changed blocks of a file, and not all of it.
        "repo1-bundle": "y",
        "repo1-block": "y",
        "compress-type": "zst",
        "start-fast": "y",
        "process-max": 2,
        "io-timeout": 20,
        "log-level-file": "off",
        "log-level-console": "off",
        "log-level-stderr": "warn",
    }
    if authority := os.environ.get("POSTGRES_S3_CA"):
        write_private(Path("/tmp/s3-ca.pem"), authority)
        options["repo1-storage-ca-file"] = "/tmp/s3-ca.pem"
    if data:
        options |= {"repo1-retention-full-type": "time", "repo1-retention-full": number("POSTGRES_RETENTION_DAYS")}
    lines = ["[global]", *(f"{name}={value}" for name, value in options.items())]
    lines += [f"[{stanza()}]", f"pg1-path={data}"] if data else []
    write_private(Path(os.environ["PGBACKREST_CONFIG"]), "\n".join(lines) + "\n")


def stanza() -> str:
    """Returns the name of the database in the repository. Another stack with the same address cannot take it over."""
    return single_line("the name of the stack", os.environ["STACK"])


def pgbackrest(*arguments: str, limit: float | None = None) -> str:
    return run("pgbackrest", f"--stanza={stanza()}", *arguments, limit=limit)


def _list(path: str, *options: str) -> dict[str, Any]:
    entries = json.loads(pgbackrest("repo-ls", "--output=json", *options, *filter(None, [path])))
    return {name: entry for name, entry in entries.items() if name != "."}


def backups() -> list[Any]:
    """Returns the backups, the oldest first."""
    try:
        # pgBackRest would retry an unreachable server for six minutes, without a message.
        text = pgbackrest("info", "--output=json", limit=30)
        # With a wrong password, its message quotes random bytes.
        (info,) = json.loads("".join(filter(str.isprintable, text)))
        status = info["repo"][0]["status"] if info["repo"] else info["status"]
        if status["code"] not in READABLE:
            raise Problem(status["message"].partition("\nFormatError")[0])
    except Problem as problem:
        hint = "Check the S3 server, and the variables POSTGRES_S3_* and POSTGRES_BACKUP_PASSWORD."
        raise Problem(f"The repository cannot be read. {hint} {problem}") from None
    return list(info["backup"])


def format_time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat(" ", "seconds")


def back_up() -> None:
    """Makes a backup on the primary. It is a full one if the last of those is too old."""
    if IS_DRILL:
        raise Problem("This cluster is a drill, so it writes nothing to the repository.")
    with open("/tmp/backup.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        # pgBackRest refuses a new primary until it has made a checkpoint.
        sql("CHECKPOINT")
        pgbackrest("stanza-create")
        earlier = backups()
        last_full = max((backup["timestamp"]["start"] for backup in earlier if backup["type"] == "full"), default=0)
        # Without the margin, a daily job would find the backup a few seconds too young, and wait another day.
        is_due = time.time() - last_full > number("POSTGRES_FULL_BACKUP_DAYS") * DAY - 3600
        pgbackrest("backup", f"--type={'full' if is_due else 'incr'}")
        new = backups()[-1]
        print(f"backup {new['label']} has stored {new['info']['repository']['delta']} bytes")
        if earlier:
            _record_gap(earlier[-1], new)


def _archive(backup: Any) -> str:
    return f"archive/{stanza()}/17-{backup['database']['id']}"


def segment_number(name: str) -> int:
    return (int(name[8:16], 16) << 32) // SEGMENT_BYTES + int(name[16:24], 16)


def _record_gap(old: Any, new: Any) -> None:
    """Notifies the check if WAL is missing between two backups. A change of the primary in a long outage causes that."""
    names = (Path(path).name for path in _list(_archive(new), "--recurse"))
    stored = {segment_number(name) for name in names if re.match("[0-9A-F]{24}-", name)}
    if not stored.issuperset(range(segment_number(old["archive"]["stop"]), segment_number(new["archive"]["start"]))):
        etcd.put("gap", {"from": old["timestamp"]["stop"], "to": new["timestamp"]["stop"]})


def candidates(target: str) -> list[Any]:
    """Returns the backups from which a recovery might reach the target, the newest first."""
    found = backups()
    if not found:
        raise Problem("The repository has no backup of this stack.")
    limit = float("inf") if target == LATEST else datetime.fromisoformat(target).timestamp()
    # pgBackRest rounds the end of a backup down to the second.
    usable = [backup for backup in found if backup["timestamp"]["stop"] + 1 <= limit]
    if not usable:
        raise Problem(f"The earliest moment in the repository is {format_time(found[0]['timestamp']['stop'] + 1)}.")
    return usable[::-1]


def _timeline(target: str, backup: Any) -> str:
    """Returns the timeline that was live at the target. A later recovery may have abandoned it."""
    if target != LATEST:
        for name, entry in sorted(_list(_archive(backup), r"--filter=\.history$").items()):
            if entry["time"] > datetime.fromisoformat(target).timestamp():
                reason = pgbackrest("repo-get", f"{_archive(backup)}/{name}").splitlines()[-1].split("\t")[2]
                if reason.startswith(("before", "after")):
                    return str(int(name[:8], 16) - 1)
    return LATEST


def _is_unused() -> bool:
    if backups():
        return False
    if _list(""):
        raise Problem(
            f"POSTGRES_S3_URL has files, but no backup of the stack {stanza()}. "
            "Deploy under the name that made the backups, or choose an empty directory for a new database."
        )
    if IS_DRILL:
        raise Problem("The repository is empty, so a drill has nothing to restore.")
    return True


def fill(data: str, target: str) -> None:
    """Fills the data directory of the first member. Only a repository that is seen to be empty allows a new database."""
    if retry("the repository", _is_unused, pause=5) and target == LATEST:
        print("the repository is empty; creating a new database")
        run("initdb", "--data-checksums", "--encoding=UTF8", "--locale-provider=icu", "--icu-locale=en-US", data)
        return
    usable = candidates(target)
    options = [f"--target-timeline={_timeline(target, usable[0])}"]
    options += ["--recovery-option=restore_command=sh /opt/recipe/fetch-wal %f %p"]
    if target != LATEST:
        options += ["--type=time", f"--target={target}", "--target-action=promote"]
    for backup in usable:
        print(f"restoring backup {backup['label']}, and then the WAL up to: {target}")
        command = ["pgbackrest", f"--stanza={stanza()}", "restore", f"--set={backup['label']}", *options]
        code = subprocess.call(command)
        if code == 0:
            return
        if code != WRONG_TIMELINE:
            break
    raise Problem("The restore has failed. The lines above have the reason.")
