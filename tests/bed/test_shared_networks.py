"""The networks that stacks share do not run out of addresses."""

from ipaddress import ip_address, ip_network

import pytest
from authority import IMAGE
from cluster import PROBE_IMAGE, Node
from proxy import Proxy, mirror
from registry import HERE
from servers import Bed
from test_upgrades import FOURTH, install, upgrade
from waiting import Load, wait


def test_tasks_that_cannot_be_placed_leave_addresses_for_other_stacks(bed: Bed) -> None:
    proxy = Proxy(bed).start()
    proxy.enable("10.77.0.0/26")
    proxy.release("shop", {"web": mirror("skep.domain=shop.example")})
    many = {"replicas": 250, "placement": {"max_replicas_per_node": 1}}
    proxy.release("greedy", {"web": mirror("skep.domain=greedy.example", deploy=many)}, "--detach --no-preflight")
    proxy.expect({"shop": 200, "greedy": 200})
    wait("the limit", lambda: "network skep-https" in proxy.ctl("service ps --no-trunc greedy_web"))

    second = mirror("skep.domain=shop.example", environment=["RELEASE=2"])
    with Load(lambda: proxy.ask("shop").facts) as load:
        proxy.release("shop", {"web": second}, "--detach")
        proxy.release("blog", {"web": mirror("skep.domain=blog.example")}, "--detach")
        proxy.expect({"blog": 200})
        wait("the update", lambda: proxy.api("services/shop_web").get("UpdateStatus", {}).get("State") == "completed")
        load.advance(5)
    assert "stack greedy has used up its share" in proxy.ctl("service ps --no-trunc greedy_web")


@pytest.mark.parametrize(
    ("executor", "is_upgraded"),
    [
        ("oci", False),
        pytest.param("docker", False, marks=pytest.mark.slow),
        pytest.param("oci", True, marks=pytest.mark.releases),
        pytest.param("docker", True, marks=pytest.mark.releases),
    ],
)
def test_the_networks_of_the_proxy_and_the_mesh_grow_under_load(bed: Bed, executor: str, is_upgraded: bool) -> None:
    proxy = Proxy(bed)
    worker = Node(bed, 2, executor).boot()
    proxy.nodes.append(worker)
    if is_upgraded:
        install(worker, FOURTH)
    proxy.start()
    proxy.ctl(f"https enable --no-acme --image {IMAGE}")
    proxy.manager.run(f"cp {HERE}/mirror.py /run")

    def release(name: str, node: str, port: int, **more: object) -> None:
        placement = {"placement": {"constraints": [f"node.hostname=={node}"]}}
        web = mirror(f"skep.domain={name}.example", deploy=placement, ports=[f"{port}:8000"], **more)
        proxy.release(name, {"web": web})
        proxy.expect({name: 200})

    release("old", "node2", 8001)
    [old] = proxy.tasks("old_web")
    with Load(lambda: proxy.ask("old", body="order").facts) as load:
        for number in range(260):
            spec = {
                "Name": f"site{number}",
                "Labels": {"skep.domain": f"site{number}.example", "skep.domain.port": "8000"},
                "Mode": {"Replicated": {"Replicas": 0}},
                "TaskTemplate": {"ContainerSpec": {"Image": PROBE_IMAGE}, "Networks": [{"Target": "skep-https"}]},
                "EndpointSpec": {"Ports": [{"TargetPort": 8000}]},
            }
            proxy.api("services/create", body=spec)
        if is_upgraded:
            wait("the warning", lambda: proxy.findings("network", "uses"))
            upgrade(worker)
        release("near", "node1", 8002)
        release("far", "node2", 8003)
        [near], [far] = proxy.tasks("near_web"), proxy.tasks("far_web")
        for network, address in old.addresses.items():
            first = ip_network(f"{address}/24", strict=False)
            assert network not in far.addresses or ip_address(far.addresses[network]) not in first
        for port in 8001, 8002, 8003:
            for node in proxy.nodes:
                assert proxy.client.reaches(node.address, port)
        for caller, callee in (old, near), (old, far), (near, old), (far, old), (near, far):
            assert not any(caller.reaches(address, 8000) for address in callee.addresses.values())
        # The old proxy must close its connections to a task in the new subnet before that task stops.
        with Load(lambda: proxy.ask("far", body="order").facts):
            release("far", "node2", 8003, environment=["RELEASE=2"])
        load.advance(5)
    assert [task.id for task in proxy.tasks("old_web")] == [old.id]
    assert not proxy.findings("network", "uses")
