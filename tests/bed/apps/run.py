"""Takes one project through all stages, on servers of its own."""

import contextlib
import signal
import traceback
from collections.abc import Callable, Iterable
from pathlib import Path
from subprocess import TimeoutExpired
from typing import TextIO

from cluster import Cluster
from servers import Bed
from waiting import DEADLINE, wait

from apps import mounts, probes, stand_ins
from apps.isolation import isolate
from apps.model import Project
from apps.stack import Stack

# Names and ports follow the tasks after a moment.
SETTLING_TIME = DEADLINE / 9


class Run:
    def __init__(self, original: Path, log: TextIO) -> None:
        self._original, self._log = original, log
        self._writes = {"data": mounts.Writes(to_files=False), "file-data": mounts.Writes(to_files=True)}
        self._stage = "setup"
        self.has_failed = False

    def _report(self, probe: str, reasons: Iterable[str]) -> None:
        lines = [f"{self._original.name} {self._stage} {probe}: {reason}" for reason in reasons]
        if lines:
            self.has_failed = True
            print(*lines, sep="\n", file=self._log, flush=True)
            print(" ".join(lines[0].split())[:400] + (f" (and {len(lines) - 1} more)" if lines[1:] else ""), flush=True)

    def _await(self, probe: Callable[[Stack], Iterable[str]], stack: Stack, seconds: float) -> None:
        """Repeats a probe until it passes or the time is up."""
        with contextlib.suppress(TimeoutError):
            wait(probe.__name__, lambda: not any(probe(stack)), seconds, pause=0.5)
            return
        self._report(probe.__name__, probe(stack))

    def _probe(self, stack: Stack) -> None:
        self._await(probes.tasks, stack, DEADLINE)
        self._await(probes.names, stack, SETTLING_TIME)
        self._await(probes.ports, stack, SETTLING_TIME)
        self._report("read-only", mounts.read_only(stack))
        self._report("originals", mounts.originals(stack))
        for name, writes in self._writes.items():
            self._report(name, [*writes.append(stack, self._stage), *writes.check(stack)])

    def _run_stages(self, bed: Bed, kind: str, only_plan: bool) -> None:
        cluster = Cluster(bed, kind)
        project = Project(self._original, cluster.manager)
        stand_ins.publish(bed, project)
        for node in cluster.nodes:
            isolate(node, project)
        stack = Stack(cluster.start(), project, self._log)
        self._stage = "plan"
        stack.plan()
        if only_plan:
            return
        for self._stage, change in ("deploy", stack.deploy), ("update", stack.deploy), ("drain", stack.drain):
            change()
            self._probe(stack)
        self._stage = "removal"
        stack.remove()
        self._await(probes.leftovers, stack, SETTLING_TIME)

    def execute(self, programs: Path, kind: str, *, only_plan: bool, keep: bool) -> None:
        with Bed(programs) as bed:
            try:
                self._run_stages(bed, kind, only_plan)
            except (OSError, AssertionError, TimeoutExpired) as error:
                traceback.print_exc(file=self._log)
                self._report("command", [str(error)])
            if self.has_failed:
                print(bed.logs("node*/*.log"), file=self._log, flush=True)
            if self.has_failed and keep:
                print(f"Enter a server with {bed.directory}/NAME/enter", flush=True)
                signal.pause()
