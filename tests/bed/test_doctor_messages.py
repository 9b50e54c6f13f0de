"""One cause gives one short message, which begins with its stacks and fits each receiver."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cluster import PROBE_IMAGE, Cluster
from doctor import Doctor
from receivers import Chats, Hooks
from servers import Bed
from waiting import DEADLINE, wait

STACKS = ["production", "staging"]
STANDBY = "--label-add skep.volumes.standby=2s"


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with Bed(programs) as bed:
        yield Cluster(bed, "oci", size=2).start()


@pytest.fixture(scope="module")
def chats(cluster: Cluster) -> Chats:
    return Chats(cluster.client)


@pytest.fixture
def doctor(cluster: Cluster) -> Iterator[Doctor]:
    doctor = Doctor(cluster)
    doctor.ctl("notify mute disk")
    yield doctor
    for receiver in receivers(cluster):
        doctor.ctl(f"notify rm {receiver['name']}")
    doctor.ctl("notify mute --end")
    doctor.clear()


def receivers(cluster: Cluster) -> list[Any]:
    return [json.loads(line) for line in cluster.manager.run("swarmctl notify ls --format json").splitlines()]


def deploy(doctor: Doctor, stack: str, names: list[str]) -> None:
    """Deploys services with a volume each."""
    common = {"image": PROBE_IMAGE, "stop_signal": "KILL", "deploy": {"update_config": {"monitor": "1s"}}}
    services = {name: common | {"restart": "always", "volumes": [f"{name}:/data"]} for name in names}
    project = {"services": services, "volumes": dict.fromkeys(names)}
    doctor.cluster.manager.path("/run/stack.yaml").write_text(json.dumps(project))
    doctor.ctl(f"deploy --file /run/stack.yaml --name {stack}")


def check_short(cluster: Cluster, message: dict[str, Any], problem: str, limit: int) -> None:
    print(message["text"])
    assert message["title"].startswith(f"production, staging: {problem}"), message
    assert message["text"].startswith(f"production, staging: {problem}"), message
    assert len(message["text"]) < limit, message
    assert not [node for node in cluster.api("nodes") if node["ID"] in json.dumps(message)]


def burst(doctor: Doctor) -> None:
    """Causes many findings with long texts, and ends the mute after two checks have found them."""
    constraint = f"--constraint 'node.labels.a==honey *{'_' * 300}*'"
    for number in range(12):
        doctor.create(f"each{number}", f"--mode global {constraint}")
    doctor.find("the global service each11 waits")
    doctor.ctl("notify mute --for 25s")


def test_a_long_alert_fits_a_slack_receiver_at_discord(doctor: Doctor, chats: Chats) -> None:
    doctor.ctl("notify mute")
    doctor.ctl(f"notify add --kind slack old {chats.discord('old')}/slack")
    burst(doctor)
    first = wait("the alert", lambda: chats.requests("old")[1:], pause=1)[0]
    assert first["status"] == 200 and first["text"].startswith("each0, each1, "), first
    assert r"honey \*\_\_" in first["text"]


def test_discord_and_telegram(doctor: Doctor, chats: Chats) -> None:
    urls = {"discord": chats.discord, "telegram": chats.telegram}
    doctor.ctl("notify mute")
    for kind, url in urls.items():
        for name in kind, f"{kind}_strict", f"{kind}_busy":
            assert "has accepted a test" in doctor.ctl(f"notify add --kind {kind} {name} {url(name)}")
        chats.set_rule(f"{kind}_strict", "word", "honey")
        chats.set_rule(f"{kind}_busy", "limit", 7)
    assert {receiver["kind"] for receiver in receivers(doctor.cluster)} == set(urls)
    burst(doctor)
    for kind in urls:
        for name, statuses in (kind, [200]), (f"{kind}_strict", [400, 200]), (f"{kind}_busy", [429, 200]):
            alert = wait(f"the alert of {name}", lambda: chats.alerts(name), pause=1)[0]  # noqa: B023
            assert alert["text"].startswith("each0, each1, "), alert
            assert [request["status"] for request in chats.requests(name)[1:]] == statuses
        refused, accepted = chats.requests(f"{kind}_busy")[1:]
        assert 6.5 <= accepted["time"] - refused["time"] < 20
    discord, telegram = (chats.alerts(kind)[0]["fields"] for kind in urls)
    assert (discord["allowed_mentions"], discord["flags"], discord["wait"]) == ({"parse": []}, 4, "true")
    assert r"\*\_\_" in discord["content"] and "honey *__" in telegram["text"]
    assert telegram["link_preview_options"] == {"is_disabled": True}
    with pytest.raises(ChildProcessError, match="400 Bad Request"):
        doctor.ctl(f"notify add --kind telegram typo {chats.telegram('typo', '5')}")


def test_a_key_that_expires_soon(cluster: Cluster, doctor: Doctor) -> None:
    doctor.ctl("user open")
    cluster.manager.run("swarmctl user add later --role viewer --pipeline --expires 15d")
    key = cluster.manager.run("swarmctl user add shop-ci --role deployer --stack shop --pipeline --expires 13d")
    finding = doctor.find(r"the key of the user shop-ci expires at \d{4}-", seconds=10)
    assert finding.id == "user-key/shop-ci"
    doctor.cure(finding, "swarmctl user update")
    cluster.client.run(f"SWARM_KEY='\"{key}\"' swarmctl service ls")
    invitation = cluster.manager.run("swarmctl user add alice --role viewer")
    assert cluster.client.run(f"swarmctl login --print '“{invitation}”.'").startswith("skep-key:")


@pytest.mark.slow
def test_a_drained_server(cluster: Cluster, doctor: Doctor) -> None:
    hooks = Hooks(cluster.client)
    doctor.ctl("node pause node1")
    deploy(doctor, "production", ["db", "queue", "files"])
    doctor.ctl("node activate node1")
    doctor.ctl("node pause node2")
    deploy(doctor, "staging", ["db", "queue"])
    doctor.ctl("node activate node2")
    # The leader's last check may have findings of the previous test.
    doctor.ctl("notify mute --for 15s")
    doctor.ctl(f"notify add --kind json team {hooks.url('team')}")
    doctor.ctl("node drain node2")
    for name in "db", "queue":
        doctor.ctl(f"service update {STANDBY} staging_{name}")
    # Tasks stay with their volumes until they stop.
    for name in "db", "queue", "files":
        doctor.ctl(f"service scale production_{name}=0")
        doctor.ctl(f"service scale --detach production_{name}=1")
    message = wait("the message", lambda: hooks.bodies("team")[1:], pause=1)[0]
    check_short(cluster, message, "node2 is drained", 900)
    assert [finding["incident"] for finding in message["findings"]] == ["node-drained/node2"] * 6
    doctor.cure(doctor.find("^node2 is drained"), "swarmctl node activate")
    [resolved] = wait("the end", lambda: hooks.bodies("team")[2:], pause=1)
    assert resolved["title"] == "production, staging: resolved: node2 is drained"
    assert resolved["resolved"] == [{"incident": "node-drained/node2", "problem": "node2 is drained"}]


@pytest.mark.slow
def test_a_failover_of_two_stacks(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=3).start(managers=3)
    doctor, hooks, lost = Doctor(cluster), Hooks(cluster.client), cluster.nodes[2]
    doctor.ctl("node pause node1 node2")
    for stack in STACKS:
        deploy(doctor, stack, ["db"])
    doctor.ctl("node activate node1 node2")
    for stack in STACKS:
        doctor.ctl(f"service update {STANDBY} --label-add skep.volumes.failover=5m {stack}_db")
        wait("a recovery point", lambda: doctor.ctl(f"volume snapshot {stack}_db"), pause=1)  # noqa: B023
    doctor.ctl("notify mute disk")
    doctor.ctl(f"notify add --kind json team {hooks.url('team')}")
    doctor.wait_silent()
    lost.cut_power()
    message = wait("the message", lambda: hooks.bodies("team")[1:], 2 * DEADLINE, pause=1)[0]
    check_short(cluster, message, "node3 is down; data has failed over", 1000)
    # Recovery points from the same second share a finding.
    failovers = " ".join(finding["problem"] for finding in message["findings"] if finding["id"].startswith("failover/"))
    assert [failovers.count(f"{stack}_db") for stack in STACKS] == [1, 1]
    lost.boot()
    lost.start_swarmd()
    [resolved] = wait("the end", lambda: hooks.bodies("team")[2:], pause=1)
    assert (resolved["title"], resolved["findings"]) == ("production, staging: resolved: node3 is down", [])
