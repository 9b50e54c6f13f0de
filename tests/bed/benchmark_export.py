"""Measures the peak memory of `cluster export` at two sizes of a busy file, as a dump and as a copy."""

import argparse
import json
import re
from pathlib import Path

from benchmark_standby import MIB, write
from benchmark_volumes import VOLUME
from cluster import PROBE_IMAGE, Cluster, Node
from servers import Bed

WAYS = {
    "dump": {
        "skep.backup.replaces": "/data",
        "skep.backup.dump": "cat /data/rows",
        "skep.backup.restore": "cat >/data/rows",
    },
    "copy": {"skep.volumes.pause": "60s"},
}
SERVICE = {
    "image": PROBE_IMAGE,
    "command": ["sh", "-c", "while sleep 1; do echo row >>/data/rows; done"],
    "stop_signal": "KILL",
    "volumes": ["data:/data"],
}
# The command that stores the archive is a child of swarmctl, which has written all of it by then.
STORE = "wc -c; grep VmHWM /proc/$PPID/status"


def megabytes(status: str) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+) kB", status)[0]) * 1024 / 1e6


def daemon_peak(node: Node) -> float:
    return megabytes(node.run("cat /proc/$(cat /run/swarmd.id)/status"))


def measure(programs: Path, labels: dict[str, str], size: int) -> list[float]:
    """Returns the peaks of the client, the leader and the volume's node, in a new cluster."""
    with Bed(programs) as bed:
        leader, worker = Cluster(bed, "oci", size=2).start().nodes
        file = {"name": "app", "services": {"db": SERVICE | {"labels": labels}}, "volumes": {"data": {"name": "data"}}}
        leader.path("/run/compose.yaml").write_text(json.dumps(file))
        leader.run(f"cd /run; swarmctl volume create data --node {worker}; swarmctl deploy")
        write(worker.path(f"{VOLUME}/rows"), size)
        stored = leader.run(f"swarmctl cluster export -- sh -c '{STORE}'")
        assert int(stored.split()[0]) > size
        return [megabytes(stored), daemon_peak(leader), daemon_peak(worker)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory with optimised builds of swarmd and swarmctl")
    parser.add_argument("--mib", type=int, default=307, help="the smaller size; the other is ten times as large")
    arguments = parser.parse_args()
    print("| way | swarmctl, MB | leader, MB | the volume's node, MB |\n|---|---|---|---|")
    for way, labels in WAYS.items():
        small, large = (measure(arguments.programs, labels, factor * arguments.mib * MIB) for factor in (1, 10))
        cells = [f"{one:.0f} and {other:.0f}" for one, other in zip(small, large, strict=True)]
        print(f"| {way} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
