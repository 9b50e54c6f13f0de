"""Prints the CPU time of an idle manager with one container, for each directory with programs. They run at the same time."""

import contextlib
import os
import sys
import time
from pathlib import Path

from cluster import PROBE_IMAGE, Cluster, Node
from servers import Bed

SECONDS = 300


def cpu_seconds(node: Node) -> float:
    fields = node.run("cat /proc/$(cat /run/swarmd.id)/stat").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def start(bed: Bed) -> Node:
    cluster = Cluster(bed, "oci", size=1).start()
    # A release without reserves refuses this.
    cluster.manager.run("swarmctl cluster update --reserve", check=False)
    cluster.manager.run(f"swarmctl service create --name idle {PROBE_IMAGE}")
    return cluster.manager


def main(directories: list[str]) -> None:
    with contextlib.ExitStack() as stack:
        nodes = [start(stack.enter_context(Bed(Path(directory)))) for directory in directories]
        before = [cpu_seconds(node) for node in nodes]
        time.sleep(SECONDS)
        for directory, node, earlier in zip(directories, nodes, before, strict=True):
            print(f"{directory}: {(cpu_seconds(node) - earlier) / SECONDS:.2%} of a core")


if __name__ == "__main__":
    main(sys.argv[1:])
