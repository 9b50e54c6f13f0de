"""Measures Skep's network beside Docker's overlay and a bare VXLAN. Needs the packages iperf3, sockperf and dnsperf.

The candidates take turns in each round, so that other load on the machine affects them equally.
"""

import argparse
import json
import re
import statistics
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from cluster import Cluster
from host import Host
from servers import Bed, Server
from stacks import probe
from waiting import wait


@dataclass
class Route:
    """A client, and the address at which it reaches the measuring servers on another node."""

    client: Host
    address: str

    def throughput(self, seconds: int) -> float:
        report = json.loads(self.client.tool(f"iperf3 --json -c {self.address} -t {seconds}"))
        return float(report["end"]["sum_received"]["bits_per_second"]) / 1e9

    def round_trip(self, seconds: int) -> float:
        report = self.client.tool(f"sockperf ping-pong --tcp --full-rtt -i {self.address} -t {seconds}")
        return float(re.findall(r"percentile 50.000 = *(\S+)", report)[0])

    def queries(self, seconds: int, questions: Path) -> float:
        report = self.client.tool(f"dnsperf -s 127.0.0.11 -d {questions} -l {seconds}")
        assert re.search(r"NOERROR \d+ \(100", report), report
        return float(re.findall(r"Queries per second: *(\S+)", report)[0])


def serve(server: Server, pid: str, route: Route) -> Route:
    """Starts the measuring servers in the network of a process."""
    for name, arguments, port in ("iperf3", "-s", 5201), ("sockperf", "server --tcp", 11111):
        server.start(name, f"nsenter --net --target {pid} {name} {arguments}")
        wait(name, partial(route.client.reaches, route.address, port))
    return route


def overlay(cluster: Cluster) -> Route:
    cluster.deploy("bench", {"client": probe(), "server": probe("node2")})
    client, [server] = cluster.tasks("bench_client")[0], cluster.tasks("bench_server")
    [address] = wait("the name", lambda: client.dig("tasks.server" if cluster.kind == "stock" else "server"))
    return serve(server.node, server.proc.name, Route(client, address))


def bare_vxlan(bed: Bed) -> Route:
    """Connects two namespaces through veth devices, bridges and VXLAN, without any rules."""
    nodes = [Server(bed, f"bare{number}", number).boot() for number in (11, 12)]
    ends = [Server(bed, f"end{number}", number).boot() for number in (21, 22)]
    for node, peer, end in zip(nodes, reversed(nodes), ends, strict=True):
        node.wire("end", end, "eth1")
        node.run(f"ip link add vx0 up mtu 1450 type vxlan id 1 dstport 4789 remote {peer.address}")
        node.run("ip link add br0 up type bridge; ip link set vx0 master br0; ip link set end master br0")
        node.run("sysctl --ignore net.bridge.bridge-nf-call-iptables=0")
        end.run(f"ip link set eth1 mtu 1450; ip address add 10.9.0.{end.number}/24 dev eth1")
    return serve(ends[1], "1", Route(ends[0], "10.9.0.22"))


def time_to_traffic(cluster: Cluster) -> float:
    """Returns the milliseconds from a task's first passed health check until it has answered callers on all nodes."""
    node = cluster.nodes[1]
    node.run("rm -rf /run/gate; mkdir /run/gate")
    test = "touch /gate/checked; test -e /gate/open && { test -e /gate/passed || touch /gate/passed; }"
    check = {"test": test, "interval": "1s", "start_period": "1h"}
    service = probe(node.name, networks=["bench_default"], volumes=["/run/gate:/gate"], healthcheck=check)
    cluster.deploy("gated", {"probe": service}, {"bench_default": {"external": True}})
    address, callers = cluster.virtual_ip("gated_probe", "bench_default"), cluster.tasks("bench_client")
    wait("the container", node.path("/run/gate/checked").exists)

    def first_answer(caller: Host) -> float:
        wait("an answer", lambda: caller.ask(address, timeout=0.005), pause=0.002)
        return time.time()

    node.path("/run/gate/open").touch()
    with ThreadPoolExecutor() as threads:
        delay = max(threads.map(first_answer, callers)) - node.path("/run/gate/passed").stat().st_mtime
    cluster.remove("gated")
    wait("the container's end", lambda: not cluster.api('tasks?filters={"label":["com.docker.stack.namespace=gated"]}'))
    return delay * 1000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory with optimised builds of swarmd and swarmctl")
    parser.add_argument("--kind", choices=["oci", "docker"], default="oci")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=int, default=3, help="length of one measurement")
    arguments = parser.parse_args()
    results: dict[tuple[str, str], list[float]] = defaultdict(list)
    with Bed(arguments.programs) as ours, Bed(arguments.programs) as theirs:
        skep = Cluster(ours, arguments.kind).start()
        routes = {
            "Skep": overlay(skep),
            "Docker": overlay(Cluster(theirs, "stock").start()),
            "bare VXLAN": bare_vxlan(ours),
        }
        questions = ours.directory / "questions"
        questions.write_text("server A\n")
        for _ in range(arguments.rounds):
            for name, route in routes.items():
                results["throughput, Gbit/s", name].append(route.throughput(arguments.seconds))
            for name, route in routes.items():
                results["round trip, µs", name].append(route.round_trip(arguments.seconds))
            for name in "Skep", "Docker":
                results["DNS queries a second", name].append(routes[name].queries(arguments.seconds, questions))
        results["healthy until traffic, ms", "Skep"] = [time_to_traffic(skep) for _ in range(arguments.rounds)]
    print("| measurement | network | median | range |\n|---|---|---|---|")
    for (what, name), values in results.items():
        print(f"| {what} | {name} | {statistics.median(values):.1f} | {min(values):.1f} to {max(values):.1f} |")


if __name__ == "__main__":
    main()
