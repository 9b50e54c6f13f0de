"""The network of the proxy, with probe.py in the place of Traefik. test_domains.py has the real one."""

import socket

import pytest
from cluster import Cluster, request
from stacks import create_probe
from waiting import wait

PROXY = "skep-https"
ECHO_PORT = 7948


@pytest.mark.parametrize("option", ["", pytest.param("--opt encrypted", marks=pytest.mark.emulated)])
def test_only_the_proxy_reaches_others_also_against_forged_packets(cluster: Cluster, option: str) -> None:
    cluster.docker(f"network create --driver overlay --internal {option} {PROXY}")
    for name, options in (PROXY, ""), ("bank", "--mode global"), ("blog", f"--hostname {PROXY}"):
        create_probe(cluster, name, f"--network {PROXY} {options}")
    [proxy], victims, [intruder] = map(cluster.tasks, [PROXY, "bank", "blog"])
    virtual_ip = cluster.virtual_ip("bank", PROXY)
    wait("the service", lambda: proxy.ask(virtual_ip, timeout=1))
    assert proxy.dig("bank") == {virtual_ip} and not intruder.dig("bank")
    assert not intruder.reaches(virtual_ip)

    # A container may write raw packets, so it can do all of this.
    device = intruder.interfaces()[intruder.addresses[PROXY]]["ifname"]
    intruder.tool(f"ip address add {proxy.addresses[PROXY]}/32 dev {device}")
    for victim in victims:
        address = victim.addresses[PROXY]
        mac = ":".join(f"{byte:02x}" for byte in b"\2\x42" + socket.inet_aton(address))
        intruder.tool(f"ip neighbour replace {address} lladdr {mac} dev {device}")
        assert wait("the task", lambda: proxy.reaches(address)) and not intruder.reaches(address)  # noqa: B023 (it is called at once)
        with victim.open("udp") as listener:
            listener.bind((address, 9))
            for source in intruder, proxy:
                with intruder.open("udp") as forged:
                    forged.bind((source.addresses[PROXY], 0))
                    forged.sendto(b"intruder", (address, 9))
            with proxy.connect(address, 9, "udp") as genuine:
                genuine.send(b"proxy")
            assert listener.recv(100) == b"proxy"

    for node in cluster.nodes:
        [namespace] = [path for path in node.namespaces() if path.endswith(cluster.api(f"networks/{PROXY}")["Id"])]
        balancer = node.run(f"nsenter --net={namespace} ip -4 -brief address show br0").split()[2].split("/")[0]
        assert request(proxy.connect(balancer, ECHO_PORT), "/1.5") == 1.5
        assert not intruder.reaches(balancer, ECHO_PORT)
    cluster.docker(f"service rm {PROXY} bank blog")
    wait("the removal", lambda: cluster.docker(f"network rm {PROXY}"))
