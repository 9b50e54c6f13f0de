"""The findings of `swarmctl doctor` about services, each with its real fault and its advised command."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import PROBE_IMAGE, Cluster
from doctor import Doctor
from servers import Bed
from waiting import DEADLINE, wait

# Tasks with these settings fail while their node lacks the file /run/switch/on.
SWITCHED = "--constraint node.hostname==node1 --mount type=bind,src=/run/switch,dst=/switch"
NEEDS_SWITCH = "cat /switch/on && sleep 9999"


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with Bed(programs) as bed:
        yield Cluster(bed, "oci", size=2).start()


@pytest.fixture
def doctor(cluster: Cluster) -> Iterator[Doctor]:
    doctor = Doctor(cluster)
    cluster.manager.run("rm -rf /run/switch; mkdir /run/switch; swarmctl node activate node2")
    yield doctor
    doctor.clear()


def test_a_global_service_with_an_unmet_constraint(cluster: Cluster, doctor: Doctor) -> None:
    doctor.create("each", "--mode global --constraint 'node.labels.disk == ssd'")
    reason = "node1, node2: the constraint node.labels.disk == ssd is not met"
    assert reason in doctor.ctl("service ps each")
    finding = doctor.find(f"the global service each waits for .*{reason}")
    doctor.cure(finding, "swarmctl service update")
    cluster.tasks("each")


@pytest.mark.parametrize(("action", "state"), [("drain", "drained"), ("pause", "paused")])
def test_a_global_service_whose_only_node_gets_no_tasks(
    cluster: Cluster, doctor: Doctor, action: str, state: str
) -> None:
    doctor.ctl(f"node {action} node2")
    doctor.create("each", "--mode global --constraint node.role==worker")
    doctor.cure(doctor.find(f"the global service each waits for .*node2: {state}"), "swarmctl node activate")
    cluster.tasks("each", 1)


def test_a_task_that_waits_for_the_paused_node_of_its_volume(cluster: Cluster, doctor: Doctor) -> None:
    doctor.create("db", "--constraint node.hostname==node2 --mount src=orders,dst=/data")
    cluster.tasks("db")[0].run("echo honey >/data/order")
    doctor.ctl("node pause node2")
    doctor.ctl("service update -d --force --constraint-rm node.hostname==node2 db")
    finding = doctor.find("0 of 1 tasks of db run: .*its volume orders is on node2, which is paused", seconds=20)
    doctor.cure(finding, "swarmctl volume move", NODE="node1")
    [task] = cluster.tasks("db")
    assert task.node is cluster.manager and task.run("cat /data/order") == "honey"


def test_an_image_whose_copies_are_lost(cluster: Cluster, doctor: Doctor) -> None:
    cluster.manager.use_buildah()
    cluster.manager.run(f"buildah pull -q {PROBE_IMAGE}; buildah tag {PROBE_IMAGE} comb:1; swarmctl image push comb:1")
    doctor.ctl("service create -d --name comb --replicas 0 comb:1")
    for node in cluster.nodes:
        node.kill("swarmd", "TERM")
    for node in cluster.nodes:
        node.run("rm /var/lib/swarmd/worker/blobs/*")
        node.start_swarmd()
    finding = doctor.find("no running node stores the image of comb")
    doctor.cure(finding, "swarmctl image push")


@pytest.mark.slow
def test_a_task_that_waits_for_the_stopped_node_of_its_volume(cluster: Cluster, doctor: Doctor) -> None:
    doctor.create("db", "--constraint node.hostname==node2 --mount src=stock,dst=/data")
    cluster.tasks("db")[0].run("echo honey >/data/order")
    cluster.nodes[1].cut_power()
    cluster.nodes[1].boot()
    assert "the volume stock" in doctor.find("node2 is down").consequence
    doctor.cure(doctor.find("its volume stock is on node2, which is down", seconds=20), "systemctl start")
    assert cluster.tasks("db")[0].run("cat /data/order") == "honey"


@pytest.mark.slow
def test_a_task_whose_volume_has_left_the_cluster(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=2).start()
    doctor = Doctor(cluster)
    doctor.ctl("node pause node1")
    doctor.create("db", "--mount src=orders,dst=/data")
    cluster.tasks("db")[0].node.cut_power()
    doctor.ctl("node activate node1")
    doctor.ctl("node rm --force node2")
    finding = doctor.find("its volume orders is on .*, which has left the cluster", seconds=20)
    doctor.cure(finding, "swarmctl volume use orders --empty", "--yes", NODE="node1")
    cluster.tasks("db")


def test_a_task_that_fails_at_each_start(cluster: Cluster, doctor: Doctor) -> None:
    doctor.create("app", f"{SWITCHED} --restart-delay 100ms", NEEDS_SWITCH)
    finding = doctor.find("tasks of app fail repeatedly: .*exit")
    assert "/switch/on" in doctor.follow(finding, "swarmctl service logs")
    cluster.manager.run("touch /run/switch/on")
    doctor.cure(finding, "swarmctl service update")
    cluster.tasks("app")


@pytest.mark.slow
def test_an_update_whose_tasks_fail_after_their_monitor_period(cluster: Cluster, doctor: Doctor) -> None:
    doctor.create("app", "--env SECONDS_TO_LIVE=9999", "sleep $SECONDS_TO_LIVE; exit 1")
    cluster.tasks("app")
    doctor.ctl("service update --env-add SECONDS_TO_LIVE=15 app")
    doctor.find("tasks of app fail repeatedly", 60 + DEADLINE)
    cluster.tasks("app")
    # The finding stays while the next task runs.
    [finding] = doctor.findings()
    doctor.cure(finding, "swarmctl service rollback")
    cluster.tasks("app")


@pytest.mark.parametrize("mode", ["replicated", "global"])
def test_a_task_that_is_not_started_again(cluster: Cluster, doctor: Doctor, mode: str) -> None:
    doctor.create("app", f"{SWITCHED} --mode {mode} --restart-condition none", NEEDS_SWITCH)
    finding = doctor.find("a task of app has failed permanently: .*exit")
    cluster.manager.run("touch /run/switch/on")
    doctor.cure(finding, "swarmctl service update")
    cluster.tasks("app", 1)


@pytest.mark.slow
def test_tasks_that_find_no_node(cluster: Cluster, doctor: Doctor) -> None:
    # The services share the minute that a task may take to start.
    doctor.create("many", "--replicas 3 --replicas-max-per-node 1")
    doctor.create("picky", "--constraint node.labels.disk==ssd")
    doctor.create("full", "--replicas 2 --replicas-max-per-node 1 --update-order start-first")
    cluster.tasks("full")
    doctor.ctl("service update -d --force full")
    assert not doctor.findings()
    doctor.follow(doctor.find("2 of 3 tasks of many run: .*max replicas", 60 + DEADLINE), "swarmctl service scale")
    doctor.follow(doctor.find("0 of 1 tasks of picky run: .*constraints"), "swarmctl service update")
    doctor.cure(doctor.find("a new task of full waits: .*max replicas"), "swarmctl service update")
    for service in "many", "picky", "full":
        cluster.tasks(service)


@pytest.mark.slow
def test_a_task_that_never_gets_healthy(cluster: Cluster, doctor: Doctor) -> None:
    doctor.create("app", f"{SWITCHED} --health-cmd 'cat /switch/on' --health-interval 1s --health-start-period 1h")
    finding = doctor.find("0 of 1 tasks of app run: one has not become healthy", 60 + DEADLINE)
    assert "Starting" in doctor.follow(finding, "swarmctl service ps")
    cluster.manager.run("touch /run/switch/on")
    doctor.wait_silent()


def test_an_update_that_has_stopped(cluster: Cluster, doctor: Doctor) -> None:
    doctor.create("app", "--restart-delay 100ms", 'test -z "$BROKEN" && sleep 9999')
    cluster.tasks("app")
    doctor.ctl("service update -d --update-monitor 1m --env-add BROKEN=1 app")
    doctor.cure(doctor.find("the update of app has stopped: "), "swarmctl service rollback")
    cluster.tasks("app")


@pytest.mark.slow
def test_a_rollback_that_has_stopped(cluster: Cluster, doctor: Doctor) -> None:
    cluster.manager.run("touch /run/switch/on")
    doctor.create("app", SWITCHED, NEEDS_SWITCH)
    cluster.tasks("app")
    doctor.ctl("service update --rollback-monitor 20s app")
    doctor.ctl("service update --env-add VERSION=2 app")
    cluster.manager.run("rm /run/switch/on; swarmctl service rollback -d app")
    finding = doctor.find("the rollback of app has stopped: ")
    assert "/switch/on" in doctor.follow(finding, "swarmctl service logs")
    cluster.manager.run("touch /run/switch/on")
    doctor.cure(finding, "swarmctl service update")
    cluster.tasks("app")


def test_a_job_that_may_run_no_task(cluster: Cluster, doctor: Doctor) -> None:
    cluster.docker(f"service create -d --name idle --mode replicated-job --replicas 0 {PROBE_IMAGE} busybox true")
    cluster.docker("service scale -d idle=1")
    doctor.cure(doctor.find("the job idle may run 0 tasks at a time"), "swarmctl service update")
    wait("the completion", lambda: "Complete" in doctor.ctl("service ps idle"))


@pytest.mark.slow
def test_an_update_and_a_drain_that_wait_for_a_member(cluster: Cluster, doctor: Doctor) -> None:
    doctor.ctl("node pause node1")
    doctor.create("db", "--label skep.quorum=db")
    doctor.create("peer", "--label skep.quorum=db --constraint node.labels.disk==ssd")
    [old] = cluster.tasks("db")
    doctor.ctl("service update -d --force db")
    update = doctor.find("the update of db waits for the quorum db, whose member peer.1 is down", 60 + DEADLINE)
    doctor.follow(update, "swarmctl service update")
    assert cluster.tasks("db")[0].id != old.id

    doctor.ctl("node activate node1")
    cluster.docker("node update --availability drain node2")
    doctor.follow(doctor.find("the drain of node2 waits for the quorum db", 60 + DEADLINE), "swarmctl node drain")
    wait("the move", lambda: cluster.tasks("db")[0].node is cluster.manager)
    assert "skep.quorum.ignore" in cluster.api("nodes/node2")["Spec"]["Labels"]
    doctor.ctl("node activate node2")
    assert "skep.quorum.ignore" not in cluster.api("nodes/node2")["Spec"]["Labels"]
