"""Measures how fast one node starts containers on an overlay, and its memory, beside a stock engine.

The memory is the proportional set size of the node's own processes, and the sealed copy of swarmd if there is one.
"""

import argparse
import re
import statistics
import time
from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from oracle.image import image
from oracle.target import RUNTIMES, Target
from servers import Bed
from waiting import wait

OWN = re.compile("swarmd|exe|skep-monitor|dockerd|containerd.*|docker-proxy")


def megabytes(target: Target) -> float:
    total, copies = 0, {}
    for process in target.node.path("/proc").glob("[0-9]*"):
        if not OWN.fullmatch((process / "comm").read_text().strip()):
            continue
        for mapping in re.split(r"\n(?=[0-9a-f]+-[0-9a-f]+ )", (process / "smaps").read_text()):
            # The sealed copy counts as a whole, also the pages that no process has touched.
            if "/memfd:swarmd" in mapping:
                copies["swarmd"] = (process / "exe").stat().st_size
                if re.search(r"^Anonymous: +0 ", mapping, re.MULTILINE):
                    continue
            total += sum(int(size) * 1024 for size in re.findall(r"^Pss: +(\d+)", mapping, re.MULTILINE))
    return (total + sum(copies.values())) / 1e6


def scale(target: Target, replicas: int) -> float:
    """Returns the seconds until the service has this number of running tasks, and no others."""

    def has_converged() -> bool:
        status = target.get("services?status=true")[0]["ServiceStatus"]
        return bool(status["RunningTasks"] == replicas)

    start = time.monotonic()
    wait("the change", lambda: target.node.run(f"docker service scale --detach sleepers={replicas}"))
    wait("the tasks", has_converged, seconds=900, pause=0.2)
    seconds = time.monotonic() - start
    wait("the end of old tasks", lambda: len(target.tasks("sleepers")) == replicas, seconds=900, pause=1)
    return seconds


def measure(programs: Path, name: str) -> Iterator[tuple[str, float]]:
    # The node is alone. Otherwise it would share the pages of its program with others.
    with Bed(programs) as bed:
        target = Target(bed, 1, name)
        target.start()
        target.node.run(
            "docker network create --driver overlay --subnet 10.9.0.0/22 bench; docker service create --detach "
            f"--name sleepers --replicas 0 --network bench --stop-signal KILL {image({})} sleep 100000"
        )
        for replicas in 1, 10, 200:
            scale(target, 0)
            seconds = scale(target, replicas)
            # The measurement is repeated if a process ends meanwhile.
            yield f"MB with {replicas}", wait("the memory", partial(megabytes, target))
        yield "seconds for 200", seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory with optimised builds of swarmd and swarmctl")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    results: dict[tuple[str, str], list[float]] = defaultdict(list)
    for name in ["stock", *RUNTIMES] * arguments.rounds:
        for what, value in measure(arguments.programs, name):
            results[what, name].append(value)
    print("| measurement | node | median | range |\n|---|---|---|---|")
    for (what, name), values in sorted(results.items()):
        print(f"| {what} | {name} | {statistics.median(values):.1f} | {min(values):.1f} to {max(values):.1f} |")


if __name__ == "__main__":
    main()
