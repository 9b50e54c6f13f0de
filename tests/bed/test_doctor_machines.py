"""The faults of a machine with a Skep manager and a Docker engine in the swarm."""

import pytest
from cluster import Cluster
from doctor import Doctor, administer
from servers import Bed
from stacks import create_probe
from test_machines import has_cluster, joined
from test_task_socket import MOUNT
from waiting import wait

pytestmark = pytest.mark.slow


def test_the_daemon_that_is_down_is_started_and_not_removed(bed: Bed) -> None:
    cluster = joined(bed, "docker+docker", 2)
    doctor, node = Doctor(cluster), cluster.nodes[1]
    doctor.ctl("node demote node2")
    wait("the demotion", lambda: "ManagerStatus" not in cluster.api("nodes/node2"))
    doctor.wait_silent()
    for unit, problem in ("docker", "the Docker engine of node2 is down"), ("swarmd", "swarmd on node2 is down"):
        administer(node, f"systemctl stop {unit}")
        finding = doctor.find(problem)
        assert unit == "swarmd" or "node rm" not in str(doctor.findings())
        doctor.cure(finding, f"systemctl start {unit}")
    node.cut_power()
    doctor.cure(doctor.find("^node2 is down"), "swarmctl node rm")


def test_a_service_of_docker_gets_the_cluster_on_a_manager_that_has_no_engine_of_that_swarm(bed: Bed) -> None:
    cluster = Cluster(bed, "stock+docker").start(managers=2)
    for name in "proxy", "cleaner":
        create_probe(cluster, name, f"{MOUNT} --stop-signal KILL --update-monitor 1s")
    cluster.manager = cluster.nodes[1]
    cluster.api, doctor = cluster.manager.api, Doctor(cluster)
    wait("the demotion", lambda: doctor.ctl("node demote node1"))
    for name, command in ("proxy", "=full"), ("cleaner", "=host"):
        finding = doctor.find(f"{name} has the Docker socket of the host on the manager node2")
        assert not has_cluster(cluster.tasks(name)[1])
        doctor.follow(finding, f"swarmctl service update --container-label-add skep.docker-socket{command}")
    doctor.wait_silent()
    assert [has_cluster(cluster.tasks(name)[1]) for name in ["proxy", "cleaner"]] == [True, False]


def test_a_drained_machine_is_activated_as_a_whole(bed: Bed) -> None:
    cluster = joined(bed, "docker+stock")
    doctor, engine = Doctor(cluster), cluster.api("nodes/node1")
    swarmd = engine["Spec"]["Labels"]["skep.machine.swarmd"]
    doctor.ctl("node drain node1")
    # Without its engine, a swarmd would start the engine's tasks with other volumes.
    doctor.ctl(f"service create -d --name each --mode global --constraint node.id=={swarmd} -- sleep 999")
    doctor.cure(doctor.find("the global service each waits"), "swarmctl node activate")
    assert [cluster.api(f"nodes/{it}")["Spec"]["Availability"] for it in [swarmd, engine["ID"]]] == ["active"] * 2
