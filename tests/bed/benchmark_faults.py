"""Measures what the clients of a service with two replicas notice when a server loses power, reboots, or is busy."""

import argparse
import contextlib
import os
import subprocess
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from cluster import PROBE_IMAGE
from host import PROBE
from rented import Rented, RentedCluster, Role
from servers import Bed
from waiting import Load, wait

PUBLISHED = 8000
# A request that has no answer after this many seconds has failed.
TIMEOUT = 1
# The requests in progress through each server. A failing one blocks its thread.
THREADS = 8
# The time for which a fault is observed. It includes the replacement of tasks after the loss of a leader.
SECONDS = 50
ROLES: list[Role] = ["leader", "follower", "worker"]


@contextlib.contextmanager
def failures(cluster: RentedCluster, entrances: list[Rented]) -> Iterator[list[float]]:
    """Sends requests through these servers. Yields the times at which the failed ones have started."""
    failed: list[float] = []

    def send(entrance: Rented) -> None:
        start = time.monotonic()
        try:
            cluster.bed.client.ask(entrance.address, PUBLISHED, timeout=TIMEOUT)
        except OSError:
            failed.append(start)

    with Load(*[partial(send, entrance) for entrance in entrances] * THREADS, pause=0.2) as load:
        load.advance(5)
        assert not failed, "requests fail before the fault"
        yield failed


def place(cluster: RentedCluster, victim: Rented) -> None:
    """Starts the service with one replica on this server."""
    cluster.wait_whole()
    manager = cluster.managers[0]
    manager.run("swarmctl service rm web", check=False)
    other = next(server for server in cluster.servers if server is not victim)
    rest = " ".join(server.name for server in cluster.servers if server not in (victim, other))
    manager.run(f"for node in {rest}; do swarmctl node pause $node; done")
    options = f"--replicas 2 --publish {PUBLISHED}:{PROBE} --env 'TASK={{{{.Task.ID}}}}'"
    listens = f"busybox grep -q :{PROBE:04X} /proc/net/tcp6"
    health = f"--health-cmd '{listens}' --health-interval 1s --health-start-period 1m"
    wait("the service", lambda: manager.run(f"swarmctl service create --name web {options} {health} {PROBE_IMAGE}"))
    manager.run(f"for node in {rest}; do swarmctl node activate $node; done")
    assert {process.server for process in cluster.processes(2)} == {victim, other}
    for server in cluster.servers:
        ask = cluster.bed.client.ask
        wait("the mesh", lambda: len({ask(server.address, PUBLISHED).task for _ in range(30)}) == 2)  # noqa: B023 (it is called at once)


def measure(cluster: RentedCluster, busy_seconds: int) -> Iterator[tuple[str, str]]:
    cluster.managers[0].run("systemctl restart swarmd")
    for role in ROLES:
        for fault in Rented.cut_power, Rented.shut_down:
            cluster.wait_whole()
            [victim] = cluster.with_role(role)
            place(cluster, victim)
            with failures(cluster, [server for server in cluster.servers if server is not victim]) as failed:
                start = time.monotonic()
                fault(victim)
                time.sleep(SECONDS if fault is Rented.cut_power else 5)  # The length of the fault.
                victim.boot()
                cluster.wait_whole()
                cluster.processes(2)
            if fault is Rented.cut_power:
                yield f"the {role} loses power: seconds with failures", f"{max(failed, default=start) - start:.1f}"
            else:
                yield f"the {role} reboots: failed requests", str(len(failed))

    place(cluster, cluster.worker)
    before = cluster.processes(2)
    with failures(cluster, cluster.servers) as failed:
        spin = ["timeout", str(busy_seconds), "sh", "-c", "while :; do :; done"]
        for spinner in [subprocess.Popen(spin) for _ in range(2 * len(os.sched_getaffinity(0)))]:
            spinner.wait()
    yield "busy processors: failed requests", str(len(failed))
    yield "busy processors: replaced tasks", str(len(before - cluster.processes(2)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, nargs="+", help="directories with swarmd and swarmctl")
    parser.add_argument("--busy", type=int, default=600, help="the seconds for which all processors are busy")
    arguments = parser.parse_args()
    for programs in arguments.programs:
        with Bed(programs) as bed:
            for what, value in measure(RentedCluster(bed), arguments.busy):
                print(f"{programs}: {what}: {value}", flush=True)


if __name__ == "__main__":
    main()
