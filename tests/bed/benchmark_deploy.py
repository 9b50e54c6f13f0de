"""Measures `swarmctl deploy` beside `docker stack deploy --detach=false` on a Docker swarm, and the memory of a push.

Each round has new servers without images, and both sides get the same files.
"""

import argparse
import json
import os
import statistics
import time
from collections import defaultdict
from pathlib import Path

from cluster import Cluster, Node
from oracle.image import image
from servers import Bed
from stacks import Shop
from waiting import wait

COMMANDS = {
    "oci": "swarmctl deploy --name shop -f {} -f /run/more.yaml",
    "stock": "docker stack deploy --detach=false -c {} -c /run/more.yaml shop",
}
# An engine cannot balance without IPVS, which not every kernel has.
DIRECT = {name: {"deploy": {"endpoint_mode": "dnsrr"}} for name in ("app", "db", "cache")}
RUN = "import resource, subprocess, sys; subprocess.run(sys.argv[1:], check=True); used = resource.getrusage(-1)"
PEAK, USED = f"{RUN}; print(used.ru_maxrss)", f"{RUN}; print(used.ru_utime + used.ru_stime)"


def seconds(node: Node, command: str) -> float:
    start = time.monotonic()
    node.run(command)
    return time.monotonic() - start


def deploy(programs: Path, kind: str) -> tuple[float, float]:
    """Returns the seconds of the first deploy and of an unchanged one."""
    with Bed(programs) as bed:
        cluster = Cluster(bed, kind).start()
        wait("the label", lambda: cluster.docker("node update --label-add shop=data node1"))
        cluster.manager.run("echo beeswax | docker secret create shop_db_password -")
        cluster.manager.path("/run/more.yaml").write_text(json.dumps({"version": "3.8", "services": DIRECT}))
        command = COMMANDS[kind].format(Shop.file)
        return seconds(cluster.manager, command), seconds(cluster.manager, command)


def push(programs: Path, megabytes: int) -> dict[str, float]:
    """Pushes an archive with one layer of random bytes."""
    with Bed(programs) as bed:
        node = Cluster(bed, "oci").start().manager
        node.use_buildah()
        node.run(f"mkdir /var/lib/big; head -c {megabytes}M /dev/urandom >/var/lib/big/data")
        node.path("/var/lib/big/Dockerfile").write_text("FROM scratch\nCOPY data /\n")
        node.run("cd /var/lib/big; buildah build -q -t big .; buildah push -q big docker-archive:big.tar; sync")
        start = time.monotonic()
        kilobytes = int(node.run(f"python3 -c '{PEAK}' swarmctl image push /var/lib/big/big.tar --as big"))
        return {"megabytes": megabytes, "seconds": time.monotonic() - start, "peak MB": kilobytes * 1024 / 1e6}


def processor_times(programs: Path, count: int) -> dict[str, float]:
    """Returns the seconds that swarmctl and the manager's swarmd compute for each command on `count` services."""
    idle = image({"Cmd": ["/bin/sleep", "1000"], "StopSignal": "SIGKILL"})
    services = {f"s{number}": {"image": idle, "volumes": [f"v{number}:/data"]} for number in range(count)}
    file = {"name": "many", "services": services, "volumes": {f"v{number}": {} for number in range(count)}}
    with Bed(programs) as bed:
        node = Cluster(bed, "oci").start().manager
        node.path("/run/many.yaml").write_text(json.dumps(file))

        def daemon() -> float:
            fields = node.run("cat /proc/$(pgrep --oldest --exact swarmd)/stat").split()
            return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")

        times: dict[str, float] = {}
        for name, flags in {"--dry-run": "--dry-run", "first": "", "unchanged": ""}.items():
            before = daemon()
            output = node.run(f"python3 -c '{USED}' swarmctl deploy --quiet -f /run/many.yaml {flags}")
            times |= {f"{name}, swarmctl": float(output.split()[-1]), f"{name}, swarmd": daemon() - before}
        return times


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--services", action="store_true", help="only compare 200 services with 20")
    arguments = parser.parse_args()
    if arguments.services:
        few, many = (processor_times(arguments.programs, count) for count in (20, 200))
        for what, used in few.items():
            print(json.dumps({"deploy": what, "20": used, "200": many[what], "ratio": many[what] / max(used, 0.01)}))
        return
    times: dict[tuple[str, str], list[float]] = defaultdict(list)
    for _ in range(arguments.rounds):
        for kind in COMMANDS:
            for what, value in zip(("first", "unchanged"), deploy(arguments.programs, kind), strict=True):
                times[what, kind].append(value)
    for what in "first", "unchanged":
        ours, theirs = (times[what, kind] for kind in COMMANDS)
        ratio = statistics.median(ours) / statistics.median(theirs)
        print(json.dumps({"deploy": what, "skep": ours, "docker": theirs, "ratio": ratio}), flush=True)
    for megabytes in 100, 2000:
        print(json.dumps(push(arguments.programs, megabytes)), flush=True)


if __name__ == "__main__":
    main()
