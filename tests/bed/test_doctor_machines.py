"""The faults of a machine with a Skep manager and a Docker engine in the swarm."""

import pytest
from doctor import Doctor, administer
from servers import Bed
from test_machines import joined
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
