"""Measures a deploy with a key beside one through ssh, and a call in a cluster with one user and with 1,001.

The sides alternate on the same three servers, which `cluster setup` has joined.
"""

import argparse
import json
import statistics
import time
from pathlib import Path

from bare import User
from cluster import PROBE_IMAGE
from servers import REGISTRY, Bed

WITH_KEY = 'SWARM_KEY="$(cat /run/key)" swarmctl'
CLIENTS = {"ssh": "swarmctl", "key": WITH_KEY}
USERS, CALLS = 1000, 200


def seconds(user: User, script: str) -> float:
    start = time.monotonic()
    user.machine.run(script)
    return time.monotonic() - start


def deploys(user: User, rounds: int) -> dict[str, float]:
    """Returns the median seconds. A changed deploy relabels five services, so no start of a task hides the calls."""
    service = {"image": PROBE_IMAGE, "init": True, "deploy": {"labels": {"round": "${ROUND}"}}}
    file = {"name": "shop", "services": {f"s{number}": service for number in range(5)}}
    user.machine.path("/run/shop.json").write_text(json.dumps(file))
    user.machine.run("ROUND=first swarmctl deploy -f /run/shop.json")
    times: dict[str, list[float]] = {}
    for number in range(4 * rounds):
        for name, client in sorted(CLIENTS.items(), reverse=number % 2 == 1):
            for kind in "changed", "unchanged":
                deploy = f"ROUND={name}{number} {client} deploy -f /run/shop.json"
                times.setdefault(f"{kind} deploy, {name}", []).append(seconds(user, deploy))
    return {name: statistics.median(values) for name, values in times.items()}


def calls(user: User, rounds: int) -> dict[str, float]:
    """Returns the median seconds of `service ls`, with the start of the program and its connection."""
    server, times = user.bed.servers[-1], dict[str, list[float]]()
    script = f'export SWARM_KEY="$(cat /run/key)"; for _ in $(seq {CALLS}); do swarmctl service ls; done'
    for _ in range(rounds):
        times.setdefault("call, 1 user", []).append(seconds(user, script) / CALLS)
        for start in range(0, USERS, 250):
            server.run(f"for n in $(seq {start + 1} {start + 250}); do swarmctl user add a$n --role viewer 2>&1; done")
        times.setdefault(f"call, {USERS + 1} users", []).append(seconds(user, script) / CALLS)
        server.run(f"swarmctl user rm $(seq -f a%g {USERS})")
    return {name: statistics.median(values) for name, values in times.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with Bed(options.programs.resolve()) as bed:
        user = User(bed)
        user.servers(3)
        user.swarmctl(f"cluster setup --env SWARM_INSECURE_REGISTRY={REGISTRY} node1 node2 node3")
        user.swarmctl("user open")
        user.machine.path("/run/key").write_text(user.swarmctl("user add ci --role deployer --stack shop --pipeline"))
        for measure in deploys, calls:
            for name, value in measure(user, options.rounds).items():
                print(f"{name}: {value * 1000:.2f} ms", flush=True)


if __name__ == "__main__":
    main()
