"""A shutdown of a server stops its tasks in order, and they return after the boot."""

from functools import partial
from pathlib import Path

import pytest
from cluster import PROBE_IMAGE, Cluster, Node
from rented import STOPPING
from servers import REGISTRY, Bed
from stacks import ECHO, create_probe, wait_served
from waiting import Load, wait

# The units of a shutdown. The bed has removed them, with all others that it does not need.
UNITS = """basic.target final.target local-fs.target local-fs-pre.target network-online.target reboot.target
    shutdown.target systemd-reboot.service umount.target"""
# It records the databases that still run when the network goes down.
NETWORK = """
[Unit]
Before=network-online.target
[Service]
RemainAfterExit=yes
ExecStart=true
ExecStop=sh -c 'pgrep --count --exact postgres >/var/lib/running; ip link set eth0 down'
"""
# It needs some seconds for its last write, and then exits with 0.
SLOW = 'trap "sleep 3; echo saved >/data/state; exit 0" TERM; touch /data/ready; while sleep 1; do :; done'


def start_services(cluster: Cluster, node: Node) -> None:
    """Starts PostgreSQL and a slow task on a node. Neither would be restarted after it has exited with 0."""
    options = f"-d --constraint node.hostname=={node} --restart-condition on-failure --stop-grace-period 5m"
    cluster.manager.run("echo beeswax | docker secret create password -")
    database = "--secret password -e POSTGRES_PASSWORD_FILE=/run/secrets/password"
    database += f" --mount src=orders,dst=/var/lib/postgresql/data {REGISTRY}/postgres:17-alpine"
    cluster.docker(f"service create --name db {options} {database}")
    cluster.docker(f"service create --name slow {options} --mount src=state,dst=/data {PROBE_IMAGE} sh -c '{SLOW}'")
    wait("the database", lambda: "ready to accept connections" in cluster.docker("service logs db 2>&1"), pause=1)
    wait("the slow task", partial(cluster.tasks("slow")[0].run, "test -e /data/ready; echo yes"))


def assert_returned(cluster: Cluster, old: set[str]) -> None:
    def successor(service: str) -> str:
        [task] = cluster.tasks(service)
        assert task.id not in old
        return task.id

    wait("the slow task", partial(successor, "slow"))
    assert cluster.tasks("slow")[0].run("cat /data/state") == "saved"
    logs = partial(cluster.docker, f"service logs {wait('the database', partial(successor, 'db'))} 2>&1")
    wait("its start", lambda: "ready to accept connections" in logs(), pause=1)
    assert "database system was shut down at" in logs()


def tasks(cluster: Cluster) -> set[str]:
    return {task.id for service in ("db", "slow") for task in cluster.tasks(service)}


@pytest.mark.parametrize("executor", ["oci", pytest.param("docker", marks=pytest.mark.slow)])
def test_a_shutdown_loses_no_request_and_no_write(bed: Bed, executor: str) -> None:
    cluster = Cluster(bed, executor, size=2).start()
    manager, node = cluster.nodes
    start_services(cluster, node)
    create_probe(cluster, "echo", f"--mode global --publish {ECHO}:7000")
    ask, old = partial(cluster.client.ask, manager.address, ECHO), tasks(cluster)
    wait_served(ask, cluster.tasks("echo"))

    node.path("/usr/sbin/systemctl").write_text(STOPPING)
    node.path("/usr/sbin/systemctl").chmod(0o755)
    with Load(partial(ask, timeout=0.9)) as load:
        load.advance(5)
        node.kill("swarmd", "TERM")
        node.cut_power()
        load.advance(50)
    assert "the server shuts down" in manager.run(f"swarmctl node inspect {node}")
    node.boot().start_engine()
    node.start_swarmd()
    assert_returned(cluster, old)


@pytest.mark.packaged
def test_systemd_stops_the_tasks_before_the_network(bed: Bed) -> None:
    cluster = Cluster(bed, "package", size=1).start()
    node = cluster.manager
    for unit in UNITS.split():
        node.path(f"/etc/systemd/system/{unit}").write_text(Path("/usr/lib/systemd/system", unit).read_text())
    node.path("/etc/systemd/system/network.service").write_text(NETWORK)
    node.run("systemctl daemon-reload; systemctl start network network-online.target local-fs.target")
    start_services(cluster, node)
    old = tasks(cluster)

    node.run("systemctl restart swarmd")
    cluster.wait_ready()
    assert tasks(cluster) == old
    node.run("systemctl --no-block reboot")
    wait("the reboot", lambda: not node.proc.exists())
    node.halt()
    node.boot().start_swarmd()
    assert node.run("cat /var/lib/running") == "0"
    assert_returned(cluster, old)
