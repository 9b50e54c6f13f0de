"""Members with the label `skep.quorum` stop one at a time, and their `pre_stop` hooks still reach the others."""

import json
import shutil
import time
from contextlib import suppress
from typing import Any

import pytest
from cluster import PROBE_IMAGE, Cluster, lines_with, request
from laptops import Checkout
from programs import recipes
from programs.projects import HERE
from rented import RentedCluster
from servers import REGISTRY, Bed
from test_reboot import Provider, reboot
from waiting import Load, wait

NAMES = ["a", "b", "c"]
# It records the stop, if the next member answers.
HAND_OVER = """
import socket, sys
socket.create_connection((sys.argv[1], 7000), timeout=3).close()
open(sys.argv[2], "a").write("stop ")
"""


def members(release: int) -> dict[str, Any]:
    services = {
        name: {
            "image": PROBE_IMAGE,
            "environment": {"RELEASE": release},
            "labels": {"skep.quorum": "db"},
            "volumes": [f"{name}:/data"],
            "pre_stop": [{"command": ["python3", "-c", HAND_OVER, NAMES[number - 1], "/data/stops"]}],
            "deploy": {"update_config": {"monitor": "1s"}},
        }
        for number, name in enumerate(NAMES)
    }
    # No volume binds this member, so a drain moves it. Its hook writes to its log.
    hook = {"command": ["python3", "-c", HAND_OVER, "a", "/proc/1/fd/1"]}
    services["free"] = services["a"] | {"volumes": [], "pre_stop": [hook], "environment": {}}
    return {"services": services, "volumes": {name: {} for name in NAMES}}


def test_members_take_turns_and_wait_for_one_that_is_down(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=2).start()
    pipeline, admin = Checkout(cluster, "db", "ci", "deployer"), Checkout(cluster, "db", "admin")

    def task(name: str) -> Any:
        return cluster.tasks(f"db_{name}")[0]

    def update_message() -> Any:
        """The status is absent until the leader has planned a new update."""
        return cluster.api("services/db_b").get("UpdateStatus", {}).get("Message", "")

    def check_three_run() -> None:
        states = [(it["DesiredState"], it["Status"]["State"]) for it in cluster.api("tasks")]
        assert states.count(("running", "running")) >= 3, states

    pipeline.write("compose.yaml", members(1))
    pipeline.run("deploy")
    pipeline.write("compose.yaml", members(2))
    with Load(check_three_run, pause=0.1):
        assert "waits for the quorum db" in pipeline.run("deploy")
    assert [task(name).run("cat /data/stops") for name in NAMES] == ["stop"] * 3

    drained = task("free").node
    cluster.docker(f"node update --availability drain {drained.name}")
    wait("the move", lambda: task("free").node is not drained)
    assert "stop" in pipeline.run("service logs --raw db_free")
    admin.run(f"node activate {drained.name}")

    pipeline.run("stack stop db_c")
    old, reason = task("b"), "the quorum db, whose member db_c is down"
    cluster.docker("service update --detach --force db_b")
    wait("the reason", lambda: reason in update_message())
    assert reason in pipeline.run("service ps db_b")
    assert reason in admin.run(f"node drain {old.node.name}", 1)
    assert reason in admin.run("volume move db_b", 1)
    assert reason in admin.run("volume export db_b /run/b.tar", 1)
    admin.run("volume export --frozen --pause 10s db_b /run/b.tar")
    assert task("b").id == old.id

    pipeline.run("service update --ignore-quorum db_b")
    assert task("b").id != old.id
    admin.run("volume move --ignore-quorum db_b")
    assert task("b").node is not old.node and task("b").run("cat /data/stops") == "stop stop stop"
    cluster.docker("service update --detach --force db_b")
    wait("the next wait", lambda: reason in update_message())

    pipeline.write("compose.yaml", members(3))
    pipeline.run("deploy --ignore-quorum a")
    assert "RELEASE=3" in cluster.api(f"tasks/{task('a').id}")["Spec"]["ContainerSpec"]["Env"]
    for command in "service rollback", "stack restart":
        old = task("a")
        pipeline.run(f"{command} --ignore-quorum db_a")
        assert task("a").id != old.id


@pytest.mark.slow
def test_etcd_keeps_its_quorum_while_servers_reboot_and_leave(bed: Bed) -> None:
    recipes.build()
    cluster = RentedCluster(bed)
    user, provider = cluster.user, Provider(cluster)
    shutil.copytree(HERE / "etcd", user.machine.path("/run/etcd"))
    # The hook writes a key through another member.
    hook = "etcdctl --endpoints http://etcd{}:2379 put stop-etcd{}-$$(date +%s) done"
    services = {
        f"etcd{own}": {
            "labels": {"skep.quorum": "etcd"},
            "pre_stop": [{"command": ["sh", "-c", hook.format(own % 3 + 1, own)]}],
        }
        for own in (1, 2, 3)
    }
    user.machine.path("/run/etcd/compose.override.yaml").write_text(json.dumps({"services": services}))
    deploy = f"cd /run/etcd; REGISTRY={REGISTRY}/ RELEASE={{}} swarmctl deploy"
    user.machine.run(deploy.format(1), seconds=300)

    def stops(name: str) -> int:
        return len(user.swarmctl(f"exec -n etcd_etcd1 -- etcdctl get --keys-only --prefix stop-{name}").split())

    def host(service: str) -> str:
        [task] = user.rows(f"service ps --filter desired-state=running {service}")
        return str(next(it for it in user.rows("node ls") if it["id"] == task["nodeId"])["description"]["hostname"])

    user.swarmctl("stack stop etcd_etcd3")
    for command in "reboot", f"remove {host('etcd_etcd1')}":
        assert lines_with(user.refused(f"cluster {command}"), "etcd_etcd3 is down", "ignore-quorum")
        user.swarmctl(f"cluster {command} --dry-run --ignore-quorum")
    user.swarmctl("stack start etcd_etcd3")
    written = [time.monotonic()]

    def write() -> None:
        for server in cluster.servers:
            for port in 23791, 23792, 23793:
                with suppress(OSError, AssertionError), bed.client.connect(server.address, port, timeout=1) as stream:
                    request(stream, "/v3/kv/put", json.dumps({"key": "a2V5"}))
                    written.append(time.monotonic())
                    return

    with Load(provider.serve, write, pause=0.2):
        user.machine.run(deploy.format(2), seconds=300)
        report = reboot(cluster)
        assert report.endswith("exit 0"), report
        assert [stops(name) for name in services] == [2, 2, 3]
        user.machine.run(f"swarmctl cluster remove {host('etcd_etcd2')}", seconds=300)
        assert stops("etcd2") == 3
    pause = max(later - earlier for earlier, later in zip(written, [*written[1:], time.monotonic()], strict=True))
    print(f"longest pause: {pause:.1f} s")
    assert pause < 15
