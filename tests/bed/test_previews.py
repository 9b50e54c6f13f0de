"""`stack copy` fills a second stack while the first one serves, and a preview removes itself."""

import itertools
import json
from typing import Any

import pytest
from cluster import Cluster, lines_with, request
from laptops import Checkout
from oracle.image import image
from waiting import Load, wait

ONLY_KINDS = "oci+docker"
SERVER = {"Cmd": ["httpd", "-f", "-p", "80", "-h", "/www"], "StopSignal": "SIGKILL", "Env": ["PATH=/bin"]}
# A request counts in the log before it counts in the table, as in a database.
ORDER = """#!/bin/sh
echo $QUERY_STRING >>/wal/orders && echo $QUERY_STRING >>/table/orders
printf 'Content-Type: application/json\\r\\n\\r\\n1'
"""


@pytest.fixture(scope="module")
def cluster(booted: Cluster) -> Cluster:
    return booted.start(managers=2)


def shop(cluster: Cluster, stack: str, user: str, role: str, node: int | None, port: int, **labels: str) -> Checkout:
    checkout = Checkout(cluster, stack, user, role)
    placement = {"constraints": [f"node.hostname == node{node}"] if node else []}
    app: dict[str, Any] = {
        "image": image(SERVER),
        "volumes": ["table:/table", "wal:/wal", "./order:/www/cgi-bin/order:ro"],
        "ports": [f"{port}:80"],
        "secrets": ["key"],
        "labels": labels,
        "deploy": {"placement": placement, "update_config": {"monitor": "100ms"}},
    }
    file = {"services": {"app": app}, "volumes": {"table": {}, "wal": {}}, "secrets": {"key": {"file": "order"}}}
    checkout.write("compose.yaml", file)
    checkout.write("order", ORDER)
    checkout.shell("chmod +x order")
    return checkout


def order(cluster: Cluster, port: int, item: object) -> Any:
    return request(cluster.client.connect(cluster.manager.address, port), f"/cgi-bin/order?{item}")


def traces(cluster: Cluster, stack: str) -> list[str]:
    kinds = ("stack", "service", "volume", "network", "secret", "config")
    lists = [cluster.manager.run(f"swarmctl {kind} ls") for kind in kinds]
    return lines_with("\n".join(lists), f"{stack}.*")


@pytest.mark.parametrize(("name", "source", "target"), [("one", 1, 2), ("two", 2, 2)], ids=["other-node", "same-node"])
def test_a_copy_fails_no_request_and_keeps_what_it_replaces(
    cluster: Cluster, name: str, source: int, target: int
) -> None:
    port, items = 8000 + 2 * source, itertools.count()
    production = shop(cluster, name, "admin", "admin", source, port)
    staging = shop(cluster, f"staging{name}", "dev", "deployer", target, port + 1)
    for checkout, number in (production, port), (staging, port + 1):
        checkout.run("deploy")
        wait("the shop", lambda: order(cluster, number, checkout.stack))  # noqa: B023 (it is called at once)
    arguments = f"stack copy {name} {staging.stack}"
    staging.run(f"{arguments} --yes", 1)
    assert "--yes" in production.shell(f"swarmctl {arguments} </dev/null || true")
    tasks = [task.id for task in cluster.tasks(f"{name}_app")]
    with Load(lambda: order(cluster, port, next(items))) as load:
        load.advance(5)
        output = production.run(f"{arguments} --yes")
        load.advance(5)
    assert [task.id for task in cluster.tasks(f"{name}_app")] == tasks
    [task] = cluster.tasks(f"{staging.stack}_app")
    wal, table = (task.path(f"/{volume}/orders").read_text().split() for volume in ("wal", "table"))
    assert wal[:5] == [name, "0", "1", "2", "3"] and table in (wal, wal[:-1])

    kept = [word.rstrip(",.") for word in output.split() if ".before-copy-" in word]
    assert len(kept) == 2, output
    production.shell(f"swarmctl volume export {kept[0]} | swarmctl volume import --yes {staging.stack}_table")
    wait(
        "the earlier data", lambda: production.run(f"exec -n {staging.stack}_app -- cat /table/orders") == staging.stack
    )
    production.run(f"stack rm --volumes --yes {name} {staging.stack}")
    assert not traces(cluster, staging.stack)


def test_a_deployers_preview_expires_with_all_that_it_has_created(cluster: Cluster) -> None:
    preview = shop(cluster, "pr-1", "ci", "deployer", None, 8010, **{"skep.volumes.standby": "10s"})
    assert "There is no stack" in preview.run("stack expire pr-1")
    preview.run("env set PASSWORD=beeswax")
    assert "expire after 1h" in preview.run("deploy --expires 1h")
    wait("the standby", lambda: lines_with(cluster.manager.run("swarmctl volume points pr-1_table"), "node."))

    def deadline() -> str:
        return str(json.loads(preview.run("--format json stack ls"))["expires"])

    first = deadline()
    wait("a renewal", lambda: "is up to date" in preview.run("deploy") and deadline() > first)
    preview.run("stack expire pr-1 --never", 1)
    preview.run("deploy --expires 10s")
    cluster.power_cycle()
    wait("the removal", lambda: not traces(cluster, "pr-1"))
    assert "PASSWORD" not in preview.run("env ls")
    # Logs stay for their retention time. On the executor oci, they have a line about the power cut.
    find = "find /var/lib/swarmd /var/lib/docker -path '*/worker/logs' -prune -o -name '*pr-1_*' -print 2>&-"

    def check_disks() -> bool:
        assert [node.run(find, False) for node in cluster.nodes] == ["", ""]
        return True

    wait("empty disks", check_disks)
    assert lines_with(cluster.manager.run("swarmctl audit"), "expiry", "pr-1")


def test_an_expiry_spares_older_stacks_and_older_or_shared_data(cluster: Cluster) -> None:
    preview = shop(cluster, "pr-2", "ci", "deployer", 1, 8011)
    preview.run("deploy")
    assert "created without --expires" in preview.run("deploy --expires 1h", 1)
    assert "does not expire" in preview.run("stack expire pr-2", 1)
    wait("the shop", lambda: order(cluster, 8011, "older"))
    cluster.manager.run("swarmctl stack rm pr-2; swarmctl volume rm --yes pr-2_wal")

    preview.run("deploy --expires 1h")
    cluster.manager.run("swarmctl stack expire pr-2 --never")
    preview.run("deploy --expires 1h", 1)
    cluster.manager.run("swarmctl stack rm pr-2; swarmctl volume rm --yes pr-2_wal")

    preview.run("deploy --expires 1h")
    mount = "--mount type=volume,source=pr-2_wal,target=/wal,readonly"
    cluster.manager.run(f"swarmctl service create --name reader {mount} {image(SERVER)} sleep 9999")
    assert "was removed" in preview.run("stack expire pr-2")
    assert sorted(line.split()[0] for line in traces(cluster, "pr-2")) == ["pr-2_table", "pr-2_wal"]
    assert "older" in cluster.manager.run("swarmctl volume export pr-2_table | tar -xO")
