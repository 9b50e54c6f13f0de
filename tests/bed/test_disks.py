"""The disks and files of a worker: not mounted, damaged, full, or without an answer."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import Cluster, lines_with
from doctor import Doctor
from servers import Bed
from waiting import wait

KINDS = "oci"
STATE = "/var/lib/swarmd"
ON_WORKER = "--restart-delay 100ms --constraint node.hostname==node2"


@pytest.fixture(scope="module")
def cluster(programs: Path, kind: str) -> Iterator[Cluster]:
    with Bed(programs) as bed:
        yield Cluster(bed, f"oci+{kind}").start()


@pytest.fixture
def doctor(cluster: Cluster) -> Iterator[Doctor]:
    doctor = Doctor(cluster)
    yield doctor
    doctor.clear()


def cut(file: Path, halves: int) -> None:
    os.truncate(file, file.stat().st_size * halves // 2)


def wait_for_reason(doctor: Doctor, service: str, *words: str) -> None:
    wait(f"a reason with {words}", lambda: lines_with(doctor.ctl(f"service ps --no-trunc {service}"), *words))


@pytest.mark.slow
def test_tasks_wait_for_the_disk_of_their_volumes(cluster: Cluster, doctor: Doctor) -> None:
    node = cluster.nodes[1]
    volumes = "/var/lib/docker/volumes" if node.has_engine else f"{STATE}/worker/volumes"
    mount = f"mkdir -p /var/lib/second {volumes}; mount --bind /var/lib/second {volumes}"
    node.run(mount)
    for name in "kept", "dropped":
        doctor.create(name, f"{ON_WORKER} --mount src={name},dst=/data")
    for name in "kept", "dropped":
        cluster.tasks(name)[0].run("echo honey >/data/order")
    node.cut_power()
    node.boot().start_engine()
    node.start_swarmd()
    wait_for_reason(doctor, "kept", "volume kept is missing", "mount the disk")
    assert not node.path(f"{volumes}/kept").exists()
    doctor.ctl("service update --detach --constraint-rm node.hostname==node2 kept")
    for command in "move kept --to node1", "export kept /run/kept.tar":
        output = cluster.manager.run(f"! swarmctl volume {command} 2>&1")
        assert lines_with(output, "volume kept is missing"), output
    doctor.ctl("volume use dropped --empty --node node2 --yes")
    cluster.tasks("dropped")[0].run("test ! -e /data/order")
    node.run(mount)
    if node.has_engine:
        node.kill("dockerd", "TERM")
        node.start_engine()
    assert cluster.tasks("kept")[0].run("cat /data/order") == "honey"
    node.run(f"umount --lazy {volumes}")


@pytest.mark.parametrize("halves", [0, 1])
def test_a_node_starts_with_damaged_files(cluster: Cluster, doctor: Doctor, halves: int) -> None:
    node = cluster.nodes[1]
    doctor.create("db", f"{ON_WORKER} --mount src=cut{halves},dst=/data")
    [task] = cluster.tasks("db")
    task.run("echo honey >/data/order")
    node.cut_power()
    node.boot().start_engine()
    node.path(f"{STATE}/worker/tasks/{task.id}/end.json").write_text('{"code":0,"signal":null,"out_of_memory":false}')
    for name in "volumes.json", f"tasks/{task.id}/end.json":
        cut(node.path(f"{STATE}/worker/{name}"), halves)
    node.start_swarmd()
    [running] = wait("a new task", lambda: [new for new in cluster.tasks("db") if new.id != task.id])
    node.kill("swarmd", "TERM")
    cut(node.path(f"{STATE}/worker/tasks.db"), halves)
    node.start_swarmd()
    order = wait("the task", lambda: doctor.ctl(f"exec {running.id} -- cat /data/order"))
    assert order == "honey" and cluster.tasks("db") == [running]
    cluster.update("db")
    assert cluster.tasks("db")[0].run("cat /data/order") == "honey"


def test_a_volume_that_a_command_has_removed_starts_empty(cluster: Cluster, doctor: Doctor) -> None:
    node = cluster.nodes[1]
    doctor.create("again", f"{ON_WORKER} --mount src=again,dst=/data")
    cluster.tasks("again")[0].run("echo honey >/data/order")
    doctor.ctl("service rm again")
    engine = "--host unix:///run/docker.sock" if node.has_engine else ""
    wait("the removal", lambda: node.run(f"docker {engine} volume rm again"))
    doctor.create("again", f"{ON_WORKER} --mount src=again,dst=/data")
    cluster.tasks("again")[0].run("test ! -e /data/order")


def test_a_file_system_that_hangs_is_named_and_stops_nothing_else(cluster: Cluster, doctor: Doctor) -> None:
    node = cluster.nodes[1]
    # This file system has a server that never reads a request.
    mount = "mount --mkdir -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 silent /run/silent"
    node.start("silent", f"sh -c 'exec 3<>/dev/fuse; {mount}; exec sleep 9999'")
    wait("the mount", lambda: "/run/silent" in node.path("/proc/1/mounts").read_text())
    for name in "stuck", "removed":
        doctor.create(name, f"{ON_WORKER} --mount type=bind,src=/run/silent,dst=/data")
    wait_for_reason(doctor, "removed", "run/silent does not answer")
    doctor.ctl("service rm removed")
    wait("the end of its task", lambda: len(cluster.api("tasks")) == 1)
    node.kill("swarmd", "TERM")
    node.run("umount --lazy --no-canonicalize /run/silent")
    node.kill("silent")
    node.start_swarmd()
    cluster.tasks("stuck")
