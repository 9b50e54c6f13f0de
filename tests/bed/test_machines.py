"""A Docker engine in the swarm and the Skep manager beside it are one node."""

import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from cluster import ENGINE, PROBE_IMAGE, Cluster, Task, lines_with
from doctor import Doctor
from machines import add_manager, hand_back, take_over
from servers import Bed
from stacks import create_probe
from test_task_socket import MOUNT, call
from waiting import wait

ON_MANAGERS = "--constraint node.role==manager"
# A program that asks only once, at its start.
ASK = """import socket
api = socket.socket(socket.AF_UNIX)
api.connect("/api.sock")
api.send(b"GET /services HTTP/1.0" + bytes([13, 10, 13, 10]))
print(api.recv(12).decode())"""


def has_cluster(task: Task) -> bool:
    return isinstance(call(task, "/services"), list)


def joined(bed: Bed, kind: str, managers: int = 1) -> Cluster:
    """Starts a cluster whose managers have --join-engine."""
    cluster = Cluster(bed, kind)
    for node in cluster.nodes[:managers]:
        node.settings["SWARM_JOIN_ENGINE"] = "true"
    cluster.start(managers)
    wait("the pairs", lambda: json.dumps(cluster.api("nodes")).count("skep.machine.role") == managers)
    cluster.wait_ready()
    return cluster


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with Bed(programs) as bed:
        cluster = joined(bed, "docker+stock")
        cluster.docker("network create --driver overlay own")
        create_probe(cluster, "tool", f"{MOUNT} --network own --endpoint-mode dnsrr --stop-signal KILL")
        yield cluster


def test_a_machine_is_listed_and_counted_once(cluster: Cluster) -> None:
    listed = cluster.docker("node ls --format '{{.Hostname}} {{.Self}} {{.ManagerStatus}}'")
    assert listed.splitlines() == ["node1 true Leader", "node2 false"]
    assert cluster.docker("info --format '{{.Swarm.Nodes}} {{.Swarm.Managers}}'") == "2 1"
    for role, name in ("manager", "node1"), ("worker", "node2"):
        assert cluster.docker(f"node ls --filter role={role} --format '{{{{.Hostname}}}}'") == name
    for command in "node ls", "node usage":
        assert len(lines_with(cluster.manager.run(f"swarmctl {command} 2>&1"), "node1")) == 1
    assert lines_with(cluster.manager.run("swarmctl top --once"), "node1 leads", "2 nodes")


def test_containers_and_processes_of_a_machine_are_on_its_node(cluster: Cluster) -> None:
    cluster.tasks("tool")
    cluster.docker("service create --detach --name host process sleep 999")
    assert cluster.tasks("host")[0].node is cluster.manager
    for command in "docker node ps", "swarmctl node ps node1", "swarmctl task ls --node node1":
        listed = cluster.manager.run(command)
        assert "tool." in listed and "host.1" in listed, command
    cluster.docker("service rm host")


def test_a_network_shows_what_the_engine_knows_of_it(cluster: Cluster) -> None:
    cluster.tasks("tool")

    def parts(socket: str | None) -> list[object]:
        found = cluster.api("networks/own?verbose=true", socket)
        return [found["Containers"], sorted(found.get("Services", [])), len(found.get("Peers", []))]

    wait("equal answers", lambda: all(parts(ENGINE)) and parts(None) == parts(ENGINE))


def test_a_task_for_managers_has_the_cluster_from_its_start(cluster: Cluster) -> None:
    options = f"{MOUNT} {ON_MANAGERS} --restart-condition none"
    cluster.docker(f"service create -d --name once {options} {PROBE_IMAGE} python3 -c '{ASK}'")
    assert wait("its output", lambda: cluster.docker("service logs --raw once")).split()[1:] == ["200"]
    cluster.docker("service rm once")


def test_the_socket_survives_restarts_and_that_of_the_host_stays(cluster: Cluster) -> None:
    create_probe(cluster, "plain", f"{MOUNT} {ON_MANAGERS} --container-label skep.docker-socket=host")
    create_probe(cluster, "own", f"{MOUNT.replace('docker.sock', 'swarmd-docker.sock')} {ON_MANAGERS}")
    (here, there), [plain], [own] = cluster.tasks("tool"), cluster.tasks("plain", 1), cluster.tasks("own", 1)
    for signal in "TERM", "KILL":
        cluster.manager.kill("swarmd", signal)
        cluster.manager.start_swarmd()
        wait("the sockets", lambda: has_cluster(here) and has_cluster(own))
    cluster.wait_ready()
    assert "not a swarm manager" in call(there, "/services") and "not a swarm manager" in call(plain, "/services")
    assert "Skep" not in cluster.api("version", ENGINE)["Platform"]["Name"]
    assert cluster.tasks("plain", 1)[0].id == plain.id
    cluster.docker("service rm plain own")


def test_a_change_by_name_applies_to_the_whole_machine(cluster: Cluster) -> None:
    swarmd = cluster.api("nodes/node1")["Spec"]["Labels"]["skep.machine.swarmd"]
    wait("the label", lambda: cluster.docker("node update --label-add zone=a node1"))
    for command, availability in ("drain", "drain"), ("activate", "active"):
        cluster.manager.run(f"swarmctl node {command} node1")
        for spec in (cluster.api(f"nodes/{it}")["Spec"] for it in ["node1", swarmd]):
            assert (spec["Availability"], spec["Labels"]["zone"]) == (availability, "a")
    assert not cluster.api("info", ENGINE)["Swarm"]["ControlAvailable"]
    run, clients = partial(cluster.manager.run, check=False), ["docker", "swarmctl"]
    wait("the refusals", lambda: all("last manager" in run(f"{it} node demote node1") for it in clients))
    assert all("must be demoted" in run(f"{it} node rm --force node1") for it in clients)
    assert "only the managers" in run("swarmctl node update --label-add skep.machine.role=manager node2")


@pytest.mark.parametrize("command", ["activate", "update --availability active"])
def test_a_machine_is_activated_also_if_only_its_swarmd_is_drained(cluster: Cluster, command: str) -> None:
    swarmd = cluster.api("nodes/node1")["Spec"]["Labels"]["skep.machine.swarmd"]
    cluster.manager.run(f"swarmctl node drain {swarmd}; swarmctl node {command} node1")
    assert cluster.api(f"nodes/{swarmd}")["Spec"]["Availability"] == "active"


@pytest.mark.slow
def test_a_task_with_the_socket_starts_before_the_swarmd_of_its_machine(bed: Bed) -> None:
    cluster = joined(bed, "docker+docker+docker", 3)
    node = cluster.nodes[2]
    # The managers must not notice the reboot.
    cluster.docker("swarm update --dispatcher-heartbeat 30s")
    create_probe(cluster, "tool", f"{MOUNT} --constraint node.hostname==node3 --restart-delay 1s --stop-signal KILL")

    def is_replaced(old: Task) -> bool:
        return cluster.tasks("tool", 1)[0].id != old.id

    for signal in "TERM", "KILL":
        [old] = cluster.tasks("tool", 1)
        node.kill("swarmd", signal)
        for step in node.cut_power, node.boot, node.start_engine:
            step()
        wait("a new task", partial(is_replaced, old))
        assert "Rejected" not in cluster.docker("service ps tool")
        node.start_swarmd()
        wait("the cluster", partial(has_cluster, cluster.tasks("tool", 1)[0]))


@pytest.mark.slow
def test_a_machine_is_removed_by_force_also_if_its_engine_has_another_name(bed: Bed) -> None:
    cluster = Cluster(bed, "oci+docker")
    cluster.nodes[1].settings |= {"SWARM_JOIN_ENGINE": "true", "SWARM_HOSTNAME": "given"}
    cluster.start(2)
    wait("the pair", lambda: "skep.machine.role" in cluster.api("nodes/given")["Spec"]["Labels"])
    wait("the demotion", partial(cluster.docker, "node demote given"))
    wait("the removal", partial(cluster.docker, "node rm --force given"))
    assert cluster.docker("node ls --format '{{.Hostname}}'") == "node1"


@pytest.mark.slow
def test_a_machine_is_demoted_promoted_and_removed_by_its_name(bed: Bed) -> None:
    cluster = joined(bed, "docker+docker", 2)
    create_probe(cluster, "tool", MOUNT)
    create_probe(cluster, "boss", f"--mode global {ON_MANAGERS}")
    task, ctl = cluster.tasks("tool")[1], Doctor(cluster).ctl
    for change in cluster.docker, ctl:
        cluster.tasks("boss", 2)
        wait("the cluster", lambda: has_cluster(task))
        wait("the demotion", partial(change, "node demote node2"))
        cluster.tasks("boss", 1)
        wait("a worker's socket", lambda: "not a swarm manager" in call(task, "/services"))
        wait("the promotion", partial(change, "node promote node2"))
    cluster.tasks("boss", 2)
    ctl("node demote node2")
    cluster.tasks("boss", 1)
    task.node.cut_power()
    wait("the removal", partial(ctl, "node rm node2"), pause=1)
    assert len(cluster.api("nodes")) == 1


@pytest.mark.slow
def test_a_service_that_docker_stored_finds_its_data_again_after_a_drain(bed: Bed) -> None:
    cluster = Cluster(bed, "stock", 2).start()
    cluster.docker("swarm update --dispatcher-heartbeat 30s")
    create_probe(cluster, "db", "--constraint node.hostname==node2 --mount src=orders,dst=/data --stop-signal KILL")
    cluster.tasks("db")[0].run("echo honey >/data/order")
    cluster.docker("service update -d --constraint-rm node.hostname==node2 db")

    def swarmctl(command: str) -> str:
        return cluster.manager.run(f"swarmctl {command} 2>&1", check=False)

    add_manager(cluster, cluster.manager)
    assert "takeover" in swarmctl("volume bind")
    take_over(cluster)
    wait("the forecast", lambda: lines_with(swarmctl("node drain --dry-run node2"), "orders", "empty", "volume bind"))
    swarmctl("node drain node2")
    wait("another node", lambda: cluster.tasks("db")[0].node is cluster.manager)
    swarmctl("node activate node2")
    [warning] = lines_with(swarmctl("volume bind"), "volume use")
    swarmctl(warning.split("swarmctl ")[1] + " --yes")
    wait("the data", lambda: cluster.tasks("db")[0].run("cat /data/order") == "honey")

    assert "node2 is a Docker engine" in swarmctl("volume move orders")
    warning = swarmctl("node drain node2")
    assert "orders" in warning
    assert "--move-volumes" not in warning


@pytest.mark.slow
def test_a_takeover_and_the_way_back_keep_tasks_and_their_rights(bed: Bed) -> None:
    cluster = Cluster(bed, "stock", 4).start(managers=3)
    cluster.docker("swarm update --dispatcher-heartbeat 30s")
    wait("the label", partial(cluster.docker, "node update --label-add zone=a node2"))
    create_probe(cluster, "tool", f"{MOUNT} {ON_MANAGERS}")
    create_probe(cluster, "worker", f"{MOUNT} --constraint node.role==worker")
    create_probe(cluster, "db", "--constraint node.labels.zone==a --mount src=orders,dst=/data --stop-signal KILL")
    tools, workers, managers = cluster.tasks("tool", 3), cluster.tasks("worker", 1), cluster.nodes[:3]

    def check() -> None:
        wait("the sockets", lambda: all(map(has_cluster, tools)))
        assert (cluster.tasks("tool", 3), cluster.tasks("worker", 1)) == (tools, workers)
        assert not has_cluster(workers[0])

    add_manager(cluster, cluster.manager)
    report = cluster.manager.run("swarmctl takeover --check", check=False)
    assert lines_with(report, "tool", "node2", "node3") and lines_with(report, "worker", "starts", "node2"), report
    for node in managers[1:]:
        add_manager(cluster, node)
    assert "node" not in cluster.manager.run("swarmctl takeover --check 2>&1")
    assert "--engine" in cluster.manager.run("swarmctl node demote node2", check=False)
    cluster.manager.run("swarmctl node activate node2")
    swarmd = cluster.api("nodes/node2")["Spec"]["Labels"]["skep.machine.swarmd"]
    assert cluster.api(f"nodes/{swarmd}")["Spec"]["Availability"] == "drain", "Docker's leader would double tasks"
    take_over(cluster)
    check()
    # Here swarmd can run containers too. It must not get those of the engine, because it has other volumes.
    create_probe(cluster, "each", "--mode global --mount src=own,dst=/data --stop-signal KILL")
    cluster.tasks("each")[1].run("echo honey >/data/order")
    warning = cluster.manager.run("swarmctl node drain node2 2>&1")
    assert lines_with(warning, "not bound", "orders"), warning
    cluster.tasks("each", 3)
    cluster.manager.run("swarmctl node activate node1 node2 node3")
    assert cluster.tasks("each")[1].run("cat /data/order") == "honey"
    cluster.docker("service rm each")
    cluster.docker("service create --detach --name host --constraint node.labels.zone==a process sleep 999")
    assert cluster.tasks("host")[0].node is managers[1]
    cluster.docker("service rm host")
    cluster.docker("service update --force --update-parallelism 0 --update-monitor 1s tool")
    tools = cluster.tasks("tool", 3)
    check()
    hand_back(cluster, managers)
    check()
