"""Services without networks, and how a node reaches name servers and registries."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from cluster import Cluster, Task
from host import PROBE, exchange
from registry import HERE
from servers import OUTSIDE, SWITCH, Bed
from stacks import create_probe
from waiting import wait

STACK = "--label com.docker.stack.namespace"


@pytest.fixture(scope="module")
def booted(programs: Path, kind: str) -> Iterator[Cluster]:
    with Bed(programs) as bed:
        yield Cluster(bed, kind, size=1)


def start(cluster: Cluster, name: str, options: str = "") -> Task:
    create_probe(cluster, name, options)
    [task] = cluster.tasks(name)
    wait("the program", partial(task.ask, "127.0.0.1"))
    return task


def reaches(caller: Task, target: Task) -> bool:
    [address] = target.interfaces()
    return caller.reaches(address)


def test_a_stack_shares_the_bridge_with_nobody(cluster: Cluster) -> None:
    shop = start(cluster, "shop_web", f"{STACK}=shop -p mode=host,published=8000,target={PROBE}")
    bank, plain = start(cluster, "bank_web", f"{STACK}=bank"), start(cluster, "plain")
    asking = start(cluster, "tools_web", f"{STACK}=tools --network bridge")
    wait("the bridge", partial(reaches, plain, asking))
    for other in bank, plain, asking:
        assert not reaches(shop, other) and not reaches(other, shop), other.name
    for caller in cluster.client, plain:
        assert caller.ask(shop.node.address, 8000).task == shop.id
    assert shop.reaches(SWITCH)


@pytest.mark.releases
def test_an_upgrade_takes_the_running_tasks_of_stacks_off_the_bridge(bed: Bed) -> None:
    cluster, release = Cluster(bed, "oci", size=1), HERE.parent.parent / "target/releases/d850572a"
    assert release.exists(), "run .ci/install/releases first"
    node = cluster.manager
    node.settings["PATH"] = f"{release}:{bed.search_path}"
    shop = start(cluster.start(), "shop_web", f"{STACK}=shop -p mode=host,published=8000,target={PROBE}")
    plain = start(cluster, "plain")
    wait("the bridge", partial(reaches, shop, plain))
    with cluster.client.connect(node.address, 8000) as connection:
        node.kill("swarmd", "TERM")
        del node.settings["PATH"]
        node.start_swarmd()
        wait("the isolation", lambda: not reaches(shop, plain) and not reaches(plain, shop))
        assert exchange(connection).task == shop.id
    wait("the way out", partial(shop.reaches, SWITCH))


def test_a_host_port_serves_ipv6(cluster: Cluster) -> None:
    node = cluster.manager
    ports = [f"8010,target={PROBE}", f"8010,target={PROBE},protocol=udp", f"8011,target={PROBE + 1}"]
    task = start(cluster, "both", " ".join(f"-p mode=host,published={port}" for port in ports))
    for caller, address in (cluster.client, node.address6), (node, "::1"):
        for port, protocol in (8010, "tcp"), (8010, "udp"), (8011, "tcp"):
            assert wait("an answer", partial(caller.ask, address, port, protocol, 1)).task == task.id
    with cluster.client.connect(node.address6, 8010) as connection:
        node.kill("swarmd")
        exchange(connection, 300_000)
        node.start_swarmd()
        cluster.wait_ready()
        # An open connection must not keep the port from the next task.
        cluster.update("both")
    [task] = cluster.tasks("both")
    wait("the next task", lambda: cluster.client.ask(node.address6, 8010, timeout=1).task == task.id)


def test_tasks_resolve_what_their_host_does(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=1).start()
    node = cluster.manager
    bed.switch.run("ip address add fe80::53/64 dev eth0 nodad")
    node.run("ip address add fe80::1/64 dev eth0 nodad")
    cluster.docker("network create --driver overlay names")
    for number, resolv in enumerate(["nameserver fe80::53%eth0\n", "nameserver 127.0.0.1\n", ""]):
        if number == 1:
            node.start("dns", f"dnsmasq -k -C /dev/null -8 - --no-resolv --no-hosts -z -a 127.0.0.1 -S {SWITCH}")
        node.path("/etc/resolv.conf").write_text(resolv)
        wait("the name on the host", lambda: SWITCH in node.resolve(OUTSIDE))
        for name, options in ("alone", ""), ("joined", "--network names"):
            assert SWITCH in start(cluster, f"{name}{number}", options).resolve(OUTSIDE), resolv


def test_a_registry_with_a_port_is_exempt_from_the_proxy(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=1)
    # Nothing listens there.
    proxy = f"http://{SWITCH}:3128"
    cluster.manager.settings |= {"HTTP_PROXY": proxy, "HTTPS_PROXY": proxy, "NO_PROXY": f"{SWITCH}:5000"}
    start(cluster.start(), "pulled")
