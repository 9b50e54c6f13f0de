"""The shop of examples/shop, on three managers. With several kinds of node, only the first one is a manager."""

import os
from functools import partial

import pytest
from cluster import Cluster, lines_with
from stacks import Shop
from waiting import FULL, Load, wait

KINDS = "oci,docker,oci+docker+stock" if FULL else "oci,oci+docker+stock"
UPDATES, REQUESTS, PAUSE = (20, 50_000, 0.005) if FULL else (2, 1000, 0.03)
if os.getenv("SKEP_BED_EMULATED"):
    # More requests leave the nodes no processor time to withdraw a task within their five seconds.
    UPDATES, REQUESTS, PAUSE = 2, 100, 1.5


@pytest.fixture(scope="module")
def cluster(booted: Cluster) -> Cluster:
    return booted.start(managers=1 if "+" in booted.kind else 3)


@pytest.fixture(scope="module")
def shop(cluster: Cluster) -> Shop:
    return Shop(cluster)


def test_orders_arrive_through_each_node(cluster: Cluster, shop: Shop) -> None:
    orders = [shop.call(node, "/orders", f"{node}'s honey") for node in shop.entrances]
    assert [order["item"] for order in orders] == [f"{node}'s honey" for node in shop.entrances]
    assert shop.call(cluster.manager, "/orders")[-len(orders) :] == orders


def test_nginx_logs_the_address_of_the_client(cluster: Cluster, shop: Shop) -> None:
    def logged() -> list[str]:
        return lines_with(cluster.docker("service logs --raw shop_web"), "POST")

    for node in shop.entrances:
        shop.call(node, "/orders", "wax")
    wait("the log", lambda: len(logged()) >= len(shop.entrances))
    assert {line.split()[0] for line in logged()} == {cluster.client.address}


def test_nginx_cannot_reach_the_database(cluster: Cluster, shop: Shop) -> None:
    [db], app = cluster.tasks("shop_db"), cluster.tasks("shop_app")[0]
    [address] = app.resolve("db")
    assert app.reaches(address, 5432)
    for web in cluster.tasks("shop_web"):
        assert not web.dig("db")
        assert not any(web.reaches(it, 5432) for it in [address, *db.interfaces()])


def test_a_drain_and_updates_lose_no_request(cluster: Cluster, shop: Shop) -> None:
    services = ["shop_app", "shop_web"]

    def tasks_on(node: object) -> list[int]:
        return [sum(task.node is node for task in cluster.tasks(service)) for service in services]

    # A drain stops tasks before their replacements run. So each service needs a replica on another node.
    drained = max(cluster.nodes[1:], key=lambda node: (node.kind == "stock", sum(tasks_on(node))))
    assert max(tasks_on(drained)) == 1
    with Load(*(partial(shop.call, node) for node in shop.entrances), pause=PAUSE) as load:
        load.advance(10)
        wait("the drain", lambda: cluster.docker(f"node update --availability drain {drained}"))
        wait("the moved tasks", lambda: not any(tasks_on(drained)))
        wait("the activation", lambda: cluster.docker(f"node update --availability active {drained}"))
        for service in services * (UPDATES // 2):
            cluster.update(service)
        for _ in range(load.count, REQUESTS, 100 * len(shop.entrances)):
            load.advance(100)
    print(f"0 of {load.count} requests failed")


def test_the_shop_returns_after_a_power_cut(cluster: Cluster, shop: Shop) -> None:
    order = shop.call(cluster.manager, "/orders", "candle")
    cluster.power_cycle()
    shop.wait_open()
    # A replica that starts late on a restarted engine may not know the name of the database yet.
    wait("the name of the database", lambda: all(it.dig("db") for it in cluster.tasks("shop_app")))
    assert order in shop.call(shop.entrances[-1], "/orders")
