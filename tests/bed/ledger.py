"""Writes to SQLite and LMDB in two volumes, without any sync. It runs in a container, and also checks copies by itself.

Each transfer keeps the sum of all accounts at zero, and raises a number in both databases.
"""

import json
import os
import random
import socket
import sqlite3
import sys
import threading
import time
from pathlib import Path
from typing import Any

sys.path.append("/usr/lib/python3/dist-packages")
import lmdb  # type: ignore[import-not-found, unused-ignore]

ACCOUNTS, FILLER, PORT = 20_000, 500, 7100


class Ledger:
    def __init__(self, data: Path, more: Path) -> None:
        self.sqlite = sqlite3.connect(data / "ledger.db")
        self.sqlite.executescript(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; PRAGMA wal_autocheckpoint = 50;"
            "CREATE TABLE IF NOT EXISTS account (id INTEGER PRIMARY KEY, balance INTEGER, filler BLOB);"
            "CREATE TABLE IF NOT EXISTS last AS SELECT 0 AS number"
        )
        self.lmdb = lmdb.open(str(more), map_size=1 << 28, writemap=True, sync=False, metasync=False)

    def fill(self) -> None:
        with self.sqlite:
            rows = ((account, os.urandom(FILLER)) for account in range(ACCOUNTS))
            self.sqlite.executemany("INSERT OR IGNORE INTO account VALUES (?, 0, ?)", rows)
        with self.lmdb.begin(write=True) as transaction:
            for account in range(ACCOUNTS):
                transaction.put(b"%d" % account, b"%*d" % (FILLER, 0), overwrite=False)

    def transfer(self, number: int) -> None:
        amount = random.randrange(1, 1000)
        changes = list(zip([amount, -amount], random.sample(range(ACCOUNTS), 2), strict=True))
        with self.sqlite:
            self.sqlite.executemany("UPDATE account SET balance = balance + ? WHERE id = ?", changes)
            self.sqlite.execute("UPDATE last SET number = ?", [number])
        with self.lmdb.begin(write=True) as transaction:
            for change, account in changes:
                transaction.put(b"%d" % account, b"%*d" % (FILLER, int(transaction.get(b"%d" % account)) + change))
            transaction.put(b"last", b"%d" % number)

    def check(self) -> int:
        """Returns the number of the last transfer that both databases have."""
        assert self.sqlite.execute("PRAGMA integrity_check").fetchall() == [("ok",)], "SQLite is damaged"
        assert not self.sqlite.execute("SELECT sum(balance) FROM account").fetchone()[0], "SQLite is not balanced"
        with self.lmdb.begin() as transaction:
            balances = [int(value) for key, value in transaction.cursor() if key != b"last"]
            assert len(balances) in (0, ACCOUNTS) and not sum(balances), "LMDB is not balanced"
            last = int(transaction.get(b"last", b"0"))
        ahead = self.sqlite.execute("SELECT number FROM last").fetchone()[0] - last
        assert ahead in (0, 1), f"the volumes are {ahead} transfers apart"
        return last


def serve(status: dict[str, Any]) -> None:
    with socket.create_server(("", PORT)) as server:
        while True:
            with server.accept()[0] as connection:
                try:
                    connection.recv(4096)
                    connection.sendall(b"HTTP/1.0 200 OK\r\n\r\n" + json.dumps(status).encode())
                except OSError:
                    pass


def run(ledger: Ledger) -> None:
    """The status has the first and the last transfer of this process, and the result of its check."""
    status: dict[str, Any] = {"host": socket.gethostname(), "started": time.time(), "problem": ""}
    try:
        status["first"] = ledger.check()
    except (AssertionError, sqlite3.Error, lmdb.Error, ValueError) as error:
        status |= {"first": 0, "problem": repr(error)}
    status["last"] = status["first"]
    ledger.fill()
    threading.Thread(target=serve, args=[status], daemon=True).start()
    with open("/data/alive", "wb", buffering=0) as alive:
        while True:
            os.pwrite(alive.fileno(), b"%.3f" % time.time(), 0)
            ledger.transfer(status["last"] + 1)
            status["last"] += 1
            time.sleep(float(os.getenv("PAUSE", "0.005")))


if __name__ == "__main__":
    if sys.argv[1:]:
        print(Ledger(*map(Path, sys.argv[1:])).check())
    else:
        run(Ledger(Path("/data"), Path("/more")))
