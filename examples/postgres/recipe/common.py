"""Settings, and the clients of the programs."""

import base64
import http.client
import json
import os
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

NAME = socket.gethostname()
MEMBERS = [f"postgres-member-{slot}" for slot in (1, 2, 3)]
# The health check passes once this file exists.
JOINED = Path("/tmp/joined")
# In a rehearsal of a restore, the repository belongs to the live cluster.
IS_DRILL = os.environ.get("SKEP_DRILL") == "1"
SECRETS = {
    "POSTGRES_PASSWORD": "postgres-app-password",
    "POSTGRES_ADMIN_PASSWORD": "postgres-admin-password",
    "POSTGRES_S3_SECRET": "postgres-s3-secret",
    "POSTGRES_BACKUP_PASSWORD": "postgres-backup-password",
}


class Problem(Exception):
    """An error with a message for the user."""


def single_line(variable: str, value: str) -> str:
    if not value or value != value.strip() or not value.isprintable():
        raise Problem(f"{variable} must be one line, not empty, and without spaces at its ends. Change it and deploy.")
    return value


def setting(variable: str) -> str:
    return single_line(variable, os.environ.get(variable, ""))


def secret(variable: str) -> str:
    return single_line(variable, Path("/run/secrets", SECRETS[variable]).read_text().removesuffix("\n"))


def number(variable: str) -> int:
    value = setting(variable)
    if not value.isascii() or not value.isdigit() or int(value) < 1:
        raise Problem(f"{variable} is {value!r}. Set it to a whole number above 0, and deploy.")
    return int(value)


def write_private(path: Path, text: str) -> None:
    """Replaces a file in one step, because another process may be reading it."""
    new = path.with_suffix(f".{os.getpid()}")
    new.touch(0o600)
    new.write_text(text)
    new.replace(path)


def retry(what: str, attempt: Callable[[], T], pause: float = 1) -> T:
    """Repeats an attempt until it has no problem, and logs each new problem."""
    last = ""
    while True:
        try:
            return attempt()
        except Problem as problem:
            if str(problem) != last:
                last = str(problem)
                print(f"waiting for {what}: {problem}")
        time.sleep(pause)


def run(*command: str, text: str = "", environment: dict[str, str] | None = None, limit: float | None = None) -> str:
    """Returns the output of a command that reads `text`, and may take `limit` seconds."""
    variables = os.environ | (environment or {})
    try:
        done = subprocess.run(
            command, input=text, env=variables, capture_output=True, errors="replace", timeout=limit, check=False
        )
    except subprocess.TimeoutExpired:
        raise Problem(f"{command[0]} has not answered within {limit} seconds.") from None
    if done.returncode:
        raise Problem(done.stderr.strip() or done.stdout.strip() or f"{command[0]} exited with {done.returncode}")
    return done.stdout.strip()


def call(host: str, port: int, path: str, body: object = None, password: str = "", timeout: float = 3) -> Any:
    """Sends a GET request, or POST if there is a body. Returns the JSON or the text of a successful answer."""
    headers = {"Authorization": "Basic " + base64.b64encode(f"patroni:{password}".encode()).decode()}
    connection = http.client.HTTPConnection(host, port, timeout=timeout)
    try:
        method, content = ("GET", None) if body is None else ("POST", json.dumps(body))
        connection.request(method, path, content, headers if password else {})
        response = connection.getresponse()
        answer = response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        raise Problem(f"{host} does not answer: {error}") from error
    finally:
        connection.close()
    if response.status >= 300:
        raise Problem(f"{host} answers {response.status}: {answer.strip()}")
    return json.loads(answer) if answer.startswith("{") else answer


def patroni(path: str, body: object = None) -> Any:
    """Calls the Patroni of this member."""
    if body is None:
        return call("127.0.0.1", 8008, path)
    return call("127.0.0.1", 8008, path, body, secret("POSTGRES_ADMIN_PASSWORD"), timeout=50)


def succeeds(attempt: Callable[..., object], *arguments: object) -> bool:
    try:
        attempt(*arguments)
    except Problem:
        return False
    return True


def primary_login() -> dict[str, str]:
    """Returns the variables with which a client of PostgreSQL finds the primary, without the proxy."""
    return {
        "PGHOST": ",".join(MEMBERS),
        "PGTARGETSESSIONATTRS": "primary",
        "PGCONNECT_TIMEOUT": "3",
        "PGUSER": "postgres",
        "PGPASSWORD": secret("POSTGRES_ADMIN_PASSWORD"),
    }


def sql(script: str, environment: dict[str, str] | None = None) -> str:
    """Runs a script of psql, by default on this member. Its commits wait for no replica."""
    options = {"PGOPTIONS": "-c synchronous_commit=local -c statement_timeout=0 -c log_statement=none"}
    # Without keepalive, a job would wait forever for a primary that has lost its power.
    database = "dbname=postgres keepalives_idle=10 keepalives_interval=5 keepalives_count=3"
    return run("psql", "-XqAt", "-vON_ERROR_STOP=1", database, text=script, environment=options | (environment or {}))
