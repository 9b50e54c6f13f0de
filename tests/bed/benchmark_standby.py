"""Measures what a standby costs: the rate of pgbench, the bytes of a round beside rsync, memory, and the pause by size."""

import json
import os
import random
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from benchmark_volumes import SSH, VOLUME, megabytes, report, start_ssh
from cluster import PROBE_IMAGE, Cluster, Node
from servers import REGISTRY, Bed
from waiting import DEADLINE, Load, wait

Results = Iterator[tuple[str, float]]
MIB, GIB, PAGE = 1 << 20, 1 << 30, 8192
WORKERS = "--constraint node.role==worker"
# Writes to each large file ten times a second, so that a round must read all of them while it is frozen.
WRITER = """
import os, time
while True:
    for name in filter(lambda name: name.startswith("busy"), os.listdir("/data")):
        with open(f"/data/{name}", "r+b") as file:
            file.write(os.urandom(8))
    time.sleep(0.1)
"""


def standby(cluster: Cluster, volume: str) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(cluster.manager.run(f"swarmctl --format json volume points {volume}"))
    return found


def ends(cluster: Cluster, volume: str) -> tuple[Node, Node]:
    """Waits for the first point, and returns the nodes of the original and of the standby."""
    wait("a point", lambda: "point" in standby(cluster, volume), pause=1)
    _, first, second = cluster.nodes
    has_original = first.path(VOLUME).with_name(volume).exists()
    return (first, second) if has_original else (second, first)


def pause_of(point: dict[str, Any]) -> float:
    seconds = float(point.get("pause", "0s").removesuffix("s"))
    assert seconds > 0, "no task was frozen"
    return seconds


def snapshot(cluster: Cluster) -> dict[str, Any]:
    point: dict[str, Any] = json.loads(cluster.manager.run("swarmctl --format json volume snapshot data"))
    return point


def pgbench(cluster: Cluster, arguments: str) -> str:
    program = max(Path("/usr/lib/postgresql").glob("*/bin/pgbench"))
    variables = [f"PGHOST={cluster.manager.address}", "PGUSER=postgres", "PGPASSWORD=wax"]
    command = [*cluster.client.enter(), *variables, str(program), *arguments.split()]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def rate(cluster: Cluster, minutes: int) -> float:
    return float(re.findall(r"tps = ([\d.]+)", pgbench(cluster, f"--client 4 --time {60 * minutes}"))[0])


def database(cluster: Cluster, rounds: int) -> Results:
    """Runs pgbench on 1 GiB, in turns without and with a point each minute."""
    label = "docker service update -d bank --label"
    cluster.docker(
        f"service create -d --name bank {WORKERS} --hostname wax --env POSTGRES_PASSWORD_FILE=/etc/hostname "
        f"--publish 5432:5432 --mount src=rows,dst=/var/lib/postgresql/data {REGISTRY}/postgres:17-alpine"
    )
    wait("PostgreSQL", lambda: [pgbench(cluster, "--initialize --scale 68 --quiet")], pause=1)
    minutes, pauses = -(-10 // rounds), dict[str, float]()

    def note_point() -> None:
        point = standby(cluster, "rows")["point"]
        pauses[point["id"]] = pause_of(point)

    cluster.manager.run(f"{label}-add skep.volumes.standby=1m")
    ends(cluster, "rows")
    completed, longest = 0, 0.0
    for _ in range(rounds):
        cluster.manager.run(f"{label}-rm skep.volumes.standby")
        alone = rate(cluster, minutes)
        before = standby(cluster, "rows")["point"]["id"]
        cluster.manager.run(f"{label}-add skep.volumes.standby=1m")
        with Load(note_point, pause=5):
            protected = rate(cluster, minutes)
        pauses.pop(before, None)
        completed, longest = completed + len(pauses), max([longest, *pauses.values()])
        pauses.clear()
        yield "pgbench without a standby, transactions per second", alone
        yield "pgbench with a standby, ratio", protected / alone
    yield "minutes with a standby", rounds * minutes
    yield "points in that time", completed
    yield "longest pause under pgbench, seconds", longest
    cluster.docker("service rm bank")
    wait("the removal", lambda: [cluster.manager.run("swarmctl volume rm --yes rows")], pause=1)


def write(path: Path, size: int) -> None:
    with path.open("wb") as file:
        for _ in range(size // MIB):
            file.write(os.urandom(MIB))


def change_pages(path: Path) -> None:
    """Overwrites a random hundredth of the pages."""
    pages = path.stat().st_size // PAGE
    with path.open("r+b") as file:
        for page in random.sample(range(pages), pages // 100):
            os.pwrite(file.fileno(), os.urandom(PAGE), page * PAGE)


def rsync(source: Node, keeper: Node) -> float:
    """Returns the MiB that an update of a copy takes, in both directions. Its blocks are the pages."""
    options = f"-a --inplace --ignore-times --block-size {PAGE} --stats -e '{SSH}'"
    totals = source.run(f"rsync {options} {VOLUME}/ {keeper.address}:/var/lib/copy")
    return sum(int(count.replace(",", "")) for count in re.findall(r"Total bytes \w+: ([\d,]+)", totals)) / MIB


def restart(cluster: Cluster, node: Node) -> None:
    node.kill("swarmd", "TERM")
    node.start_swarmd()
    cluster.wait_ready()
    wait("the standby", lambda: standby(cluster, "data").get("answered"), pause=1)


def changes(cluster: Cluster, source: Node, keeper: Node, rounds: int) -> Results:
    file = source.path(f"{VOLUME}/quiet-0")
    write(file, GIB)
    start_ssh(source, keeper)
    rsync(source, keeper)
    snapshot(cluster)
    for _ in range(rounds):
        for case, node in (
            ("", None),
            (" after a restart of the original", source),
            (" after one of the standby", keeper),
        ):
            if node:
                restart(cluster, node)
            change_pages(file)
            sent = int(wait("a point", lambda: snapshot(cluster), pause=1)["sent"]) / MIB
            yield f"MiB for 1 % of 1 GiB{case}", sent
            yield "ratio of those bytes to rsync's", sent / rsync(source, keeper)
    keeper.run("rm -r /var/lib/copy")


def most_memory(cluster: Cluster, nodes: list[Node]) -> list[float]:
    """Returns the most MB of each daemon during a round."""
    samples = [[megabytes(node) for node in nodes]]
    with Load(lambda: samples.append([megabytes(node) for node in nodes]), pause=0.05):
        wait("a point", lambda: snapshot(cluster), 4 * DEADLINE, pause=1)
    return [max(values) for values in zip(*samples, strict=True)]


def memory(cluster: Cluster, source: Node, keeper: Node) -> Results:
    nodes = [cluster.manager, source, keeper]
    # Memory that earlier work has freed would hide a growth.
    for node in nodes:
        restart(cluster, node)
    change_pages(source.path(f"{VOLUME}/quiet-0"))
    small = most_memory(cluster, nodes)
    for number in range(1, 10):
        write(source.path(f"{VOLUME}/quiet-{number}"), GIB)
    large = most_memory(cluster, nodes)
    for name, before, after in zip(["leader", "original", "standby"], small, large, strict=True):
        yield f"growth of the memory of the {name} from 1 to 10 GiB, MB", after - before
    source.run(f"rm {VOLUME}/quiet-*")


def limit(cluster: Cluster, source: Node, rounds: int) -> Results:
    """Adds files that change all the time, until a round is given up. The task must run on."""
    (task,) = cluster.tasks("writer")
    for number in range(1, 33):
        write(source.path(f"{VOLUME}/busy-{number}"), GIB // 4)
        try:
            points = [snapshot(cluster) for _ in range(rounds)]
        except ChildProcessError as error:
            assert "skep.volumes.pause" in str(error) and cluster.tasks("writer")[0].id == task.id, error
            yield "GiB of changing files at which a round is given up", number / 4
            return
        for point in points:
            yield f"pause with {number / 4} GiB of changing files, seconds", pause_of(point)


def measure(bed: Bed, rounds: int) -> Results:
    cluster = Cluster(bed, "oci").start()
    yield from database(cluster, rounds)
    cluster.docker(
        f"service create -d --name writer {WORKERS} --label skep.volumes.standby=24h --stop-signal KILL "
        f"--mount src=data,dst=/data {PROBE_IMAGE} sh -c 'echo > /data/first; exec python3 -S -c \"$0\"' '{WRITER}'"
    )
    source, keeper = ends(cluster, "data")
    yield from changes(cluster, source, keeper, rounds)
    yield from memory(cluster, source, keeper)
    yield from limit(cluster, source, rounds)


if __name__ == "__main__":
    report(__doc__, measure)
