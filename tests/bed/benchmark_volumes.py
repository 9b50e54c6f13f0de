"""Measures the move of a volume between two workers beside rsync over SSH, and the pause of its service.

Both sides end with their data on the disk. The heartbeats come ten times a second, so a delayed one makes its node go down.
"""

import argparse
import json
import os
import re
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

from cluster import PROBE_IMAGE, Cluster, Node
from servers import Bed
from waiting import Load, wait

VOLUME = "/var/lib/swarmd/worker/volumes/data"
SSH = "ssh -i /etc/ssh/key -o StrictHostKeyChecking=accept-new -o UserKnownHostsFile=/run/known_hosts"
# Changes 80 KB each second, in five large files.
WRITER = """
import os, time
while True:
    with open(f"/data/large-0-{os.urandom(1)[0] % 5}", "r+b") as file:
        file.seek(os.urandom(1)[0] * 30000)
        file.write(os.urandom(8000))
    time.sleep(0.1)
"""


def fill(node: Node, gigabytes: range) -> None:
    """Each gigabyte is 100 files of 8 MB and 4,000 of 50 KB, which cannot be compressed."""
    for part in gigabytes:
        for name, count, size in ("large", 100, 8_000_000), ("small", 4000, 50_000):
            for number in range(count):
                node.path(f"{VOLUME}/{name}-{part}-{number}").write_bytes(os.urandom(size))
    os.sync()


def move(cluster: Cluster, target: Node) -> tuple[float, float]:
    """Returns the seconds of the whole move and of the pause."""
    start = time.monotonic()
    result = json.loads(cluster.manager.run(f"swarmctl volume move --format json --quiet data --to {target}"))
    seconds = time.monotonic() - start
    cluster.manager.run("swarmctl volume prune --yes")
    os.sync()
    return seconds, float(result.get("pause", "0s").removesuffix("s"))


def rsync(source: Node, target: Node) -> float:
    start = time.monotonic()
    source.run(f"rsync -aHAXS -e '{SSH}' {VOLUME}/ {target.address}:/var/lib/copy")
    target.run("sync -f /var/lib/copy")
    seconds = time.monotonic() - start
    target.run("rm -r /var/lib/copy; sync")
    return seconds


def start_ssh(source: Node, target: Node) -> None:
    source.run("ssh-keygen -q -N '' -f /etc/ssh/key")
    target.path("/etc/ssh/allowed").write_text(source.path("/etc/ssh/key.pub").read_text())
    target.run("mkdir -p /run/sshd; ssh-keygen -A")
    target.start("sshd", "/usr/sbin/sshd -D -e -o AuthorizedKeysFile=/etc/ssh/allowed")
    wait("sshd", lambda: source.reaches(target.address, 22))


def megabytes(node: Node) -> float:
    status = node.path(f"/proc/{node.path('/run/swarmd.id').read_text().strip()}/status").read_text()
    return sum(int(it) for it in re.findall(r"^VmRSS:\s+(\d+)", status, re.MULTILINE)) * 1024 / 1e6


def measure(bed: Bed, rounds: int) -> Iterator[tuple[str, float]]:
    cluster = Cluster(bed, "oci").start()
    manager, source, target = cluster.nodes
    manager.run(f"swarmctl cluster update --heartbeatperiod 100ms; swarmctl volume create --node {source} data")
    start_ssh(source, target)
    for number in range(5):
        source.path(f"{VOLUME}/large-0-{number}").write_bytes(b"")
    manager.run(
        f"docker service create -d --name writer --stop-signal KILL --mount src=data,dst=/data {PROBE_IMAGE} "
        f"python3 -S -c '{WRITER}'"
    )
    wait("the writer", source.path(f"{VOLUME}/large-0-0").read_bytes, seconds=30)
    # The first move also pulls the image.
    move(cluster, target)
    move(cluster, source)
    for _ in range(rounds):
        yield "pause with almost no data, seconds", move(cluster, target)[1]
        move(cluster, source)
    fill(source, range(1))
    for _ in range(rounds):
        yield "rsync of 1 GB, seconds", rsync(source, target)
        seconds, pause = move(cluster, target)
        yield "move of 1 GB, seconds", seconds
        yield "pause with 1 GB, seconds", pause
        move(cluster, source)
    fill(source, range(1, 10))
    samples = [[megabytes(it) for it in cluster.nodes]]
    with Load(lambda: samples.append([megabytes(it) for it in cluster.nodes]), pause=0.05):
        seconds, pause = move(cluster, target)
    yield "move of 10 GB, seconds", seconds
    yield "pause with 10 GB, seconds", pause
    for name, values in zip(["leader", "source", "target"], zip(*samples, strict=True), strict=True):
        yield f"memory of the {name} before, MB", values[0]
        yield f"most memory of the {name} with 10 GB, MB", max(values)
    yield "missed heartbeats", (manager.directory / "swarmd.log").read_text().count("no heartbeat in time")


def report(description: str, run: Callable[[Bed, int], Iterator[tuple[str, float]]]) -> None:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("programs", type=Path, help="directory with optimised builds of swarmd and swarmctl")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    results: dict[str, list[float]] = defaultdict(list)
    with Bed(arguments.programs) as bed:
        for what, value in run(bed, arguments.rounds):
            print(what, value, file=sys.stderr)
            results[what].append(value)
    print("| measurement | median | range |\n|---|---|---|")
    for what, values in results.items():
        print(f"| {what} | {statistics.median(values):.2f} | {min(values):.2f} to {max(values):.2f} |")


if __name__ == "__main__":
    report(__doc__, measure)
