"""Deadlines, and work in the background."""

import os
import threading
import time
from collections.abc import Callable
from typing import Self, TypeVar

T = TypeVar("T")

# The limit of one wait in seconds. A lower one makes failures quicker while debugging.
DEADLINE = float(os.environ.get("SKEP_BED_DEADLINE", "90"))
# In the emulated machine, frequent checks would leave no time for anything else.
LEAST_PAUSE = 0.7 if os.getenv("SKEP_BED_EMULATED") else 0
FULL = os.environ.get("SKEP_CI_FULL") == "1"


def wait(what: str, condition: Callable[[], T | None], seconds: float = DEADLINE, pause: float = 0.1) -> T:
    """Returns the first true result of a condition. Failed assertions, commands and connections count as false."""
    deadline = time.monotonic() + seconds
    while True:
        cause = None
        try:
            if result := condition():
                return result
        except (OSError, AssertionError) as error:
            cause = error
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s for {what}") from cause
        time.sleep(max(pause, LEAST_PAUSE))


class Load:
    """Repeats each request in a thread of its own during a `with` statement, which fails if any request fails."""

    def __init__(self, *requests: Callable[[], object], pause: float = 0.02) -> None:
        self._counts = [0] * len(requests)
        self._failures: list[str] = []
        self._stopping = threading.Event()
        self._threads = [threading.Thread(target=self._repeat, args=(*it, pause)) for it in enumerate(requests)]

    def _repeat(self, index: int, request: Callable[[], object], pause: float) -> None:
        while not self._stopping.wait(pause):
            try:
                request()
            except Exception as error:  # noqa: BLE001 (`__exit__` reports it)
                self._failures.append(f"{time.strftime('%T', time.gmtime())} request {index}: {error!r}")
            self._counts[index] += 1

    @property
    def count(self) -> int:
        return sum(self._counts)

    def advance(self, rounds: int) -> None:
        """Waits until each request was repeated this often from now on, or until one has failed."""
        goals = [count + rounds for count in self._counts]
        wait("requests", lambda: self._failures or all(self._counts[i] >= goal for i, goal in enumerate(goals)))

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, interruption: type[BaseException] | None, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()
        if self._failures and not interruption:
            summary = f"{len(self._failures)} of {self.count} requests failed"
            raise AssertionError("\n".join([summary, *self._failures[:20]]))
