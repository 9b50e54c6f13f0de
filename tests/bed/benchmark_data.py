"""Compares two builds: a move, a sync, and an unchanged deploy. Each has its own cluster, and they take turns."""

import argparse
import json
import os
import re
import statistics
import time
from collections.abc import Callable
from pathlib import Path

from benchmark_standby import GIB, change_pages, write
from benchmark_volumes import VOLUME, fill
from cluster import PROBE_IMAGE, Cluster, Node
from servers import Bed
from waiting import wait

Figures = dict[str, float]
SERVICE = {
    "image": PROBE_IMAGE,
    "command": "sleep 99999",
    "stop_signal": "KILL",
    "volumes": ["data:/data"],
    "deploy": {"placement": {"constraints": ["node.role==worker"]}},
}


def bytes_read(node: Node) -> int:
    """Returns what the daemon has read from files, also from the page cache."""
    counters = node.path(f"/proc/{node.path('/run/swarmd.id').read_text().strip()}/io").read_text()
    return int(re.findall(r"rchar: (\d+)", counters)[0])


class Side:
    def __init__(self, bed: Bed) -> None:
        self.manager, self.primary, self.other = Cluster(bed, "oci").start().nodes
        self.timed(f"volume create data --node {self.primary}")
        self.deploy({})
        fill(self.primary, range(1))

    def timed(self, arguments: str) -> float:
        began = time.monotonic()
        self.manager.run(f"cd /run; swarmctl {arguments}")
        return time.monotonic() - began

    def deploy(self, labels: dict[str, str]) -> None:
        file = {"name": "app", "services": {"db": SERVICE | {"labels": labels}}, "volumes": {"data": {"name": "data"}}}
        self.manager.path("/run/compose.yaml").write_text(json.dumps(file))
        self.timed("deploy")

    def move(self) -> Figures:
        seconds = self.timed(f"volume move data --to {self.other}")
        self.timed("volume prune --yes")
        self.primary, self.other = self.other, self.primary
        return {"move of 1 GB in 4,100 files, s": seconds}

    def redeploy(self) -> Figures:
        return {"unchanged deploy, ms": 1000 * statistics.median(self.timed("deploy") for _ in range(10))}

    def redeploy_beside_a_dead_node(self) -> Figures:
        return {"unchanged deploy while the standby's node is dead, ms": 1000 * self.timed("deploy")}

    def add_standby(self) -> None:
        self.primary.run(f"rm {VOLUME}/*")
        write(self.primary.path(f"{VOLUME}/rows"), GIB)
        self.deploy({"skep.volumes.standby": "24h", "skep.volumes.pause": "30s"})
        wait("the first sync", lambda: self.timed("volume snapshot data"), pause=1)

    def is_idle(self) -> bool:
        """Whether the scrub has ended, whose reads would count for a sync. One that is due starts within 30 s."""
        read = bytes_read(self.other)
        time.sleep(35)
        return bytes_read(self.other) - read < GIB / 1000

    def sync(self) -> Figures:
        """Times a regular sync, because a snapshot would also copy the file on the standby."""
        change_pages(self.primary.path(f"{VOLUME}/rows"))
        os.sync()
        [standby] = self.other.path("/var/lib/swarmd/standbys").iterdir()
        last, read = (standby / "point").read_bytes(), bytes_read(self.other)
        label = "service update --detach app_db --label-add skep.volumes.standby"
        self.timed(f"{label}=1s")
        wait("a sync", lambda: list(standby.glob("incoming/*")), pause=0.01)
        began = time.monotonic()
        self.timed(f"{label}=24h")
        wait("its end", lambda: (standby / "point").read_bytes() != last, pause=0.01)
        return {
            "sync of 1 % of 1 GiB, s": time.monotonic() - began,
            "bytes that the receiver reads for each changed byte": (bytes_read(self.other) - read) / (GIB / 100),
        }


def compare(sides: list[Side], measure: Callable[[Side], Figures], rounds: int) -> None:
    """Prints rows with medians and ranges. The first round only warms up."""
    pairs = []
    for number in range(rounds + 1):
        results = {}
        for side in sides if number % 2 else reversed(sides):
            os.sync()
            results[side] = measure(side)
        pairs.append([results[side] for side in sides])
    for what in pairs[0][0]:
        columns = zip(*((new[what], old[what], new[what] / old[what]) for new, old in pairs[1:]), strict=True)
        cells = [f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})" for values in columns]
        print(f"| {what} | {' | '.join(cells)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory with optimised builds of swarmd and swarmctl")
    parser.add_argument("baseline", type=Path, help="the same for the other version")
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    with Bed(arguments.programs) as new, Bed(arguments.baseline) as old:
        sides = [Side(new), Side(old)]
        print("| measurement | this build | baseline | ratio |\n|---|---|---|---|")
        compare(sides, Side.redeploy, arguments.rounds)
        compare(sides, Side.move, arguments.rounds)
        for side in sides:
            side.add_standby()
        for side in sides:
            wait("the end of the scrub", side.is_idle)
        compare(sides, Side.sync, arguments.rounds)
        for side in sides:
            side.other.cut_power()
        compare(sides, Side.redeploy_beside_a_dead_node, arguments.rounds)


if __name__ == "__main__":
    main()
