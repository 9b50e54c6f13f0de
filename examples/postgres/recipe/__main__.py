"""The command `recipe`, which all services of compose.yaml run."""

import inspect
import os
import sys
from collections.abc import Callable
from functools import partial

import commands
import etcd
import member
import repository
from common import JOINED, Problem, call, retry

USAGE = """usage: recipe status              show the members and the backups
       recipe psql [ARGUMENT...]  connect to the primary as the superuser
       recipe recover TIME        return the database to a moment, or to `latest` in the archive
       recipe import <DUMP        load the output of `pg_dump -Fc`"""


def serve(command: list[str], port: int, path: str) -> None:
    """Becomes a server. A child process reports to the health check once the path has answered."""
    if os.fork():
        os.execvp(command[0], command)
    retry(command[0], partial(call, "127.0.0.1", port, path), pause=0.5)
    JOINED.touch()


COMMANDS: dict[str, Callable[..., None]] = {
    "status": commands.status,
    "psql": commands.psql,
    "recover": commands.recover,
    "import": commands.import_dump,
    "check": commands.check,
    "request-backup": commands.request_backup,
    "backup": repository.back_up,
    "bootstrap": member.bootstrap,
    "member": member.serve,
    "hand-over": member.hand_over,
    "etcd": lambda: serve(etcd.command(), 2379, "/health"),
    "proxy": lambda: serve(["haproxy", "-db", "-f", "/etc/haproxy/haproxy.cfg"], 8404, "/"),
}

try:
    function = COMMANDS[sys.argv[1]]
    inspect.signature(function).bind(*sys.argv[2:])
except (LookupError, TypeError):
    sys.exit(USAGE)
try:
    function(*sys.argv[2:])
except Problem as problem:
    sys.exit(str(problem))
