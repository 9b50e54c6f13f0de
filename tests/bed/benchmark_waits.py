"""Measures what a user waits for: a deploy of a changed line, a deploy from far away, and a first push.

The servers are those of `cluster setup`. The user's machine has a stock engine, which builds for Skep and for Docker Compose.
"""

import argparse
import json
import os
import re
import statistics
import tarfile
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from bare import Bare, User
from cluster import request
from compose.targets import COMPOSE
from host import execute
from registry import SHOP
from relay import SOCKET, Relay
from servers import REGISTRY, SWITCH, Bed
from waiting import Load, wait

EMPTY_REGISTRY = f"{SWITCH}:5001"
# The layers of the pushed image, by their Debian packages. The last one is cut at the size.
LAYERS = [
    "libc6 coreutils bash dpkg apt util-linux libssl3* perl-base tar",
    "git perl-modules-* libperl5* curl nginx",
    "python3.*-minimal libpython3.*-minimal libpython3.*-stdlib python3-pytest",
    "postgresql-[0-9]* postgresql-client-[0-9]* libicu[0-9]* systemd",
]
IMAGE_BYTES = 250_000_000
LINK = "tbf rate 20mbit burst 32kb latency 50ms"
# One engine can publish the port only once.
FOR_COMPOSE = {"web": {"deploy": {"replicas": 1}}}
ONE_REPLICA = {"app": {"deploy": {"replicas": 1}}}
FILES = "-f compose.yaml -f compose.override.yaml"

# The seconds that a relay adds to each round trip of a distant client.
ROUND_TRIP = 0.25

Results = Iterator[tuple[str, str, float]]


def seconds(user: User, script: str) -> float:
    start = time.monotonic()
    user.machine.run(script)
    return time.monotonic() - start


def changed_lines(user: User, server: Bare, rounds: int) -> Results:
    """The deploys of Skep fail unless each request is answered meanwhile."""
    laptop = user.machine
    laptop.run(f"cp -r '{SHOP}' /var/lib/shop")
    for name, services in {"engine": FOR_COMPOSE, "one": ONE_REPLICA}.items():
        laptop.path(f"/var/lib/shop/{name}.yaml").write_text(json.dumps({"services": services}))

    def deploy(command: str) -> float:
        return seconds(user, f"cd /var/lib/shop; echo '# {time.time()}' >>app.py; {command}")

    compose = f"{COMPOSE} {FILES} -f engine.yaml up --build --wait"
    deploy(compose)
    for _ in range(rounds):
        yield "changed line", "Docker", deploy(compose)
        for name, files in {"Skep": "", "Skep, one replica": f"{FILES} -f one.yaml"}.items():
            # The measured deploy must not also change the number of replicas.
            deploy(f"swarmctl deploy {files}")
            with Load(lambda: request(laptop.connect(server.address, 8080), "/"), pause=0.1):
                yield "changed line", name, deploy(f"swarmctl deploy {files}")
    laptop.run(f"cd /var/lib/shop; {COMPOSE} down; swarmctl stack rm shop")


def round_trips(server: Bare, rounds: int) -> Results:
    """Divides the time that a distance adds to a deploy by the time of one round trip. The connection is open already."""
    server.run(f"cp -r '{SHOP}' /var/lib/far")
    server.run("swarmctl node update --label-add shop=data node1")
    server.run("echo beeswax | swarmctl secret create shop_db_password -")
    command = f"cd /var/lib/far; REGISTRY={REGISTRY}/ swarmctl --socket {SOCKET} deploy --name shop -f compose.yaml"
    with Relay(server) as relay:

        def deploy(round_trip: float, script: str) -> float:
            relay.round_trip, start = round_trip, time.monotonic()
            server.run(script)
            return time.monotonic() - start

        server.run(command)
        for _ in range(rounds):
            for what, change in {"changed": "date +'# %N' >>/var/lib/far/app.py", "unchanged": "true"}.items():
                near, far = (deploy(round_trip, f"{change}; {command}") for round_trip in (0, ROUND_TRIP))
                yield f"round trips, {what}", "Skep", (far - near) / ROUND_TRIP
    server.run("swarmctl stack rm shop")


def write_layers(directory: Path) -> None:
    """Writes a project whose image has the files of LAYERS."""
    left = IMAGE_BYTES
    for number, patterns in enumerate(LAYERS):
        listed = execute(
            ["dpkg-query", "--show", "--showformat=${db:Status-Status} ${binary:Package}\n", *patterns.split()]
        )
        paths = execute(["dpkg-query", "--listfiles", *re.findall(r"^installed (\S+)", listed, re.MULTILINE)])
        with tarfile.open(directory / f"{number}.tar", "w") as tar:
            for path in paths.splitlines():
                if left > 0 and os.path.isfile(path) and not os.path.islink(path):
                    tar.add(path)
                    left -= os.path.getsize(path)
            # No two rounds share a layer.
            tar.addfile(tarfile.TarInfo(str(time.time_ns())))
    assert left <= 0, f"the packages lack {left} bytes"
    additions = "".join(f"ADD {number}.tar /\n" for number in range(len(LAYERS)))
    (directory / "Dockerfile").write_text(f"FROM scratch\n{additions}")


def first_pushes(user: User, rounds: int) -> Results:
    laptop, switch, image = user.machine, user.bed.switch, f"{EMPTY_REGISTRY}/big"
    storage = {"filesystem": {"rootdirectory": "/var/lib/empty"}}
    switch.path("/run/empty.yml").write_text(
        json.dumps({"version": "0.1", "storage": storage, "http": {"addr": EMPTY_REGISTRY}})
    )
    switch.start("empty", "docker-registry serve /run/empty.yml")
    laptop.run(f"mkdir /var/lib/big; tc qdisc add dev eth0 root {LINK}")
    counter = laptop.path("/sys/class/net/eth0/statistics/tx_bytes")
    for _ in range(rounds):
        write_layers(laptop.path("/var/lib/big"))
        laptop.run(f"docker build --quiet --tag {image} /var/lib/big; sync")
        for name, command in {"Docker": "docker push", "Skep": "swarmctl image push"}.items():
            before = int(counter.read_text())
            yield "first push", name, seconds(user, f"{command} {image}")
            yield "first push, MB", name, (int(counter.read_text()) - before) / 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", choices=["line", "far", "push"], action="append")
    options = parser.parse_args()
    assert COMPOSE.exists(), "Docker Compose is missing; run .ci/install/compose"
    results: dict[tuple[str, str], list[float]] = defaultdict(list)
    with Bed(options.programs.resolve()) as bed:
        user = User(bed)
        # The other builder needs the plugin buildx.
        user.machine.environment |= {"REGISTRY": f"{REGISTRY}/", "DOCKER_BUILDKIT": "0"}
        user.machine.start_dockerd(f"--insecure-registry {EMPTY_REGISTRY}")
        server, *_ = user.servers(3)
        user.swarmctl(f"cluster setup --env SWARM_INSECURE_REGISTRY={REGISTRY} node1 node2 node3")
        wait("the engine", lambda: user.machine.run("docker info"))
        parts = {
            "line": changed_lines(user, server, options.rounds),
            "far": round_trips(server, options.rounds),
            "push": first_pushes(user, options.rounds),
        }
        for part in options.only or parts:
            for what, name, value in parts[part]:
                results[what, name].append(value)
    print("| measurement | program | median | range | multiple of Docker's |\n|---|---|---|---|---|")
    for (what, name), values in sorted(results.items()):
        ratios = [own / other for own, other in zip(values, results.get((what, "Docker"), []), strict=False)]
        spread, ratio = f"{min(values):.1f} to {max(values):.1f}", f"{statistics.median(ratios):.2f}" if ratios else ""
        print(f"| {what} | {name} | {statistics.median(values):.1f} | {spread} | {ratio} |")


if __name__ == "__main__":
    main()
