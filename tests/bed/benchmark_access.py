"""Measures `swarmctl exec`, `cp` and `port-forward` to a task on another node, beside a local `docker exec` and SSH."""

import itertools
import os
import statistics
import time
from collections.abc import Iterator

from benchmark_volumes import VOLUME, megabytes, report, start_ssh
from cluster import PROBE_IMAGE, Cluster, Node
from servers import Bed
from waiting import Load, wait

SSH = "-i /etc/ssh/key -o StrictHostKeyChecking=accept-new -o UserKnownHostsFile=/run/known_hosts"
SIZE = 1_000_000_000
# Reads each connection to its end.
SINK = """
import socket
server, buffer = socket.create_server(("127.0.0.1", 7100)), bytearray(1 << 20)
while True:
    with server.accept()[0] as connection:
        while connection.recv_into(buffer):
            pass
"""


def milliseconds(node: Node, command: str) -> float:
    """Returns the median time of a command, without that of entering the server."""
    script = f"for _ in $(seq 21); do date +%s%N; {command}; done"
    times = [int(it) for it in node.run(script).split()]
    return statistics.median((after - before) / 1e6 for before, after in itertools.pairwise(times))


def copy(node: Node, command: str) -> float:
    os.sync()
    start = time.monotonic()
    node.run(command)
    return SIZE / 1e6 / (time.monotonic() - start)


def send(node: Node, port: int) -> float:
    block, start = bytes(1_000_000), time.monotonic()
    with node.connect("127.0.0.1", port, timeout=60) as connection:
        for _ in range(SIZE // len(block)):
            connection.sendall(block)
        connection.shutdown(1)
        assert connection.recv(1) == b""
    return SIZE / 1e6 / (time.monotonic() - start)


def measure(bed: Bed, rounds: int) -> Iterator[tuple[str, float]]:
    cluster = Cluster(bed, "oci+oci+stock").start()
    manager, worker, engine = cluster.nodes
    for name, options in ("app", f"{worker} --mount src=data,dst=/data"), ("stock", str(engine)):
        options = f"--name {name} --constraint node.hostname=={options}"
        cluster.docker(f"service create -d {options} {PROBE_IMAGE} python3 -S -c '{SINK}'")
    [stock], _ = cluster.tasks("stock"), cluster.tasks("app")
    start_ssh(manager, worker)
    worker.path("/run/sink.py").write_text(SINK)
    worker.start("sink", "python3 /run/sink.py")
    manager.start("forward", "swarmctl port-forward app 7101:7100")
    manager.start("tunnel", f"ssh {SSH} -N -L 7102:127.0.0.1:7100 {worker.address}")
    wait("the ports", lambda: manager.reaches("127.0.0.1", 7101) and manager.reaches("127.0.0.1", 7102))
    manager.run(f"head -c {SIZE} /dev/urandom >/var/lib/large")
    remote = f"{worker.address}:{VOLUME}/large"
    samples = [[megabytes(manager), megabytes(worker)]]
    for _ in range(rounds):
        yield "docker exec on the same machine, ms", milliseconds(engine, f"docker exec {stock.name} busybox true")
        yield "swarmctl exec on another node, ms", milliseconds(manager, "swarmctl exec app -- busybox true")
        with Load(lambda: samples.append([megabytes(manager), megabytes(worker)]), pause=0.1):
            for what, command in [
                ("scp to the node", f"scp {SSH} /var/lib/large {remote}"),
                ("swarmctl cp to the task", "swarmctl cp /var/lib/large app:/data/large"),
                ("scp from the node", f"scp {SSH} {remote} /var/lib/large"),
                ("swarmctl cp from the task", "swarmctl cp app:/data/large /var/lib/large"),
            ]:
                yield f"{what}, MB/s", copy(manager, command)
            yield "ssh -L, MB/s", send(manager, 7102)
            yield "swarmctl port-forward, MB/s", send(manager, 7101)
    for name, values in zip(["leader", "worker"], zip(*samples, strict=True), strict=True):
        yield f"memory of the {name} before, MB", values[0]
        yield f"most memory of the {name}, MB", max(values)


if __name__ == "__main__":
    report(__doc__, measure)
