"""Measures what notifications cost an idle leader, and the time for the last lines of small and large logs."""

import os
import statistics
import subprocess
import time
from collections.abc import Iterator

from benchmark_volumes import report
from cluster import PROBE_IMAGE, Cluster, Node
from receivers import Hooks
from servers import Bed
from waiting import wait

Results = Iterator[tuple[str, float]]
NODES, STACKS = 20, 10
# The length of one measurement of the processor time.
SECONDS = 60
READS = 21
# The MB that a stack writes on each manager.
SIZES = {"small": 50, "large": 500}


def processor_seconds(node: Node) -> float:
    process = node.path("/run/swarmd.id").read_text().strip()
    fields = node.path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def percent(node: Node) -> float:
    began, before = time.monotonic(), processor_seconds(node)
    time.sleep(SECONDS)
    return 100 * (processor_seconds(node) - before) / (time.monotonic() - began)


def idle(cluster: Cluster, rounds: int) -> Results:
    leader, hooks = cluster.manager, Hooks(cluster.client)
    quiet = {"image": PROBE_IMAGE, "command": ["sleep", "9999"], "stop_signal": "KILL"}
    for number in range(STACKS):
        web = quiet | {"deploy": {"replicas": 3}, "ports": [f"{8000 + number}:80"]}
        cluster.deploy(f"stack{number}", {"web": web, "db": quiet | {"volumes": ["/data"]}})
        cluster.tasks(f"stack{number}_web")
        cluster.tasks(f"stack{number}_db")
    wait("a healthy cluster", lambda: leader.run("swarmctl doctor"), pause=1)
    for _ in range(rounds):
        alone = percent(leader)
        for kind in "json", "heartbeat":
            leader.run(f"swarmctl notify add --kind {kind} {kind} {hooks.url(kind)}")
        notifying = percent(leader)
        leader.run("swarmctl notify rm json; swarmctl notify rm heartbeat")
        yield "leader without receivers, % of a core", alone
        yield "leader with a receiver and a heartbeat, % of a core", notifying
        yield "difference, % of a core", notifying - alone
    assert cluster.api(f"nodes/{leader.name}")["ManagerStatus"].get("Leader"), "the leader has changed"


def milliseconds(node: Node, stack: str) -> float:
    """Returns the median time for the last lines. The loop runs on the server, because entering it takes longer."""
    timed = f"a=$(date +%s%N); n=$(swarmctl stack logs --tail 100 {stack} | wc -l); echo $n $(($(date +%s%N) - a))"
    reads = [line.split() for line in node.run(f"for _ in $(seq {READS}); do {timed}; done").splitlines()]
    assert {lines for lines, _ in reads} == {"100"}, reads
    return statistics.median(int(nanoseconds) for _, nanoseconds in reads) / 1e6


def release(cluster: Cluster, stack: str, script: str, last_line: str) -> None:
    """Runs a script on each manager, and waits for its last line."""
    command = ["sh", "-c", f"{script}; echo {last_line}; sleep 9999".replace("$", "$$")]
    deploy = {"mode": "global", "placement": {"constraints": ["node.role==manager"]}}
    cluster.deploy(
        stack, {"writer": {"image": PROBE_IMAGE, "command": command, "stop_signal": "KILL", "deploy": deploy}}
    )
    ends = f"service logs --raw --tail 1 {stack}_writer"
    wait("all lines", lambda: cluster.docker(ends).split().count(last_line) == 3, pause=1)


def tails(leader: Node, case: str, rounds: int) -> Results:
    subprocess.run(["sync"], check=True)
    for _ in range(rounds):
        small, large = (milliseconds(leader, stack) for stack in SIZES)
        yield f"last 100 lines of the small stack {case}, ms", small
        yield f"ratio for the large stack {case}", large / small


def logs(cluster: Cluster, rounds: int) -> Results:
    for stack, megabytes in SIZES.items():
        release(cluster, stack, f"yes $(printf %0199d 0) | head -{5000 * megabytes}", "loud")
    yield from tails(cluster.manager, "after the flood", rounds)
    for stack in SIZES:
        release(cluster, stack, "seq 100", "quiet")
    yield from tails(cluster.manager, "after a quiet release", rounds)
    for stack in SIZES:
        cluster.remove(stack)
    yield from tails(cluster.manager, "after its removal", rounds)


def measure(bed: Bed, rounds: int) -> Results:
    cluster = Cluster(bed, "oci", NODES).start(managers=3)
    yield from idle(cluster, rounds)
    yield from logs(cluster, rounds)


if __name__ == "__main__":
    report(__doc__, measure)
