"""Commands treat the volumes of a service as one, and believe the disks rather than the records.

node1 has the client. The data is on node2 and node3, which have different executors. The slow cases swap the two.
"""

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cluster import ENGINE, PROBE_IMAGE, Cluster, Node, lines_with
from test_web import Page
from waiting import DEADLINE, wait

ONLY_KINDS = "oci+oci+docker"
# Only a command makes another recovery point.
STANDBY = {"skep.volumes.standby": "1h", "skep.volumes.pause": "10s"}


@pytest.fixture(scope="module")
def cluster(booted: Cluster) -> Cluster:
    booted.start(managers=3)
    booted.manager.run("swarmctl cluster update --heartbeatperiod 1s")
    return booted


def service(*volumes: str, **settings: object) -> dict[str, Any]:
    deploy = {
        "update_config": {"monitor": "100ms"},
        "restart_policy": {"delay": "100ms"},
        "placement": {"constraints": ["node.hostname!=node1"]},
    }
    common = {"image": PROBE_IMAGE, "command": "sleep 9999", "stop_signal": "KILL", "network_mode": "host"}
    return common | {"deploy": deploy, "volumes": list(volumes)} | settings


class App:
    """A stack whose service `db` starts on the node `first`, with the volumes `data` and `wal`."""

    def __init__(self, cluster: Cluster, first: Node, second: Node) -> None:
        self.cluster, self.first, self.second = cluster, first, second
        self.name = f"app{len(list(cluster.manager.path('/run').glob('app*')))}"
        self.data, self.wal = f"{self.name}_data", f"{self.name}_wal"
        self.pattern = rf"{self.name}_\w+"
        self.directory = cluster.manager.path(f"/run/{self.name}")
        self.directory.mkdir()
        self.ctl(f"volume create {self.data} --node {first}")

    def ctl(self, arguments: str, fails: bool = False) -> str:
        return self.cluster.manager.run(f"cd /run/{self.name}; {'!' * fails} swarmctl {arguments} 2>&1")

    def deploy(self, *more: str, labels: dict[str, str] | None = None, data: str = "data", **others: Any) -> str:
        services = {"db": service(f"{data}:/data", "wal:/wal", *more, labels=labels or {})} | others
        content = {"services": services, "volumes": {data: {}, "wal": {}}}
        (self.directory / "compose.yaml").write_text(json.dumps(content))
        return self.ctl("deploy")

    def run(self, script: str) -> str:
        return self.cluster.tasks(f"{self.name}_db")[0].run(script)

    def write(self, text: str) -> None:
        self.run(f"echo {text} | tee /data/rows >/wal/rows; sync /data/rows /wal/rows /data /wal")

    def read(self) -> list[str]:
        return self.run("cat /data/rows /wal/rows").split()

    def snapshot(self) -> str:
        return wait("a snapshot", lambda: self.ctl(f"volume snapshot {self.data}"), pause=1)

    def path(self, node: Node) -> str:
        """Returns the directory of the volume `data`."""
        if node.has_engine:
            return str(node.api(f"volumes/{self.data}", ENGINE)["Mountpoint"])
        return f"/var/lib/swarmd/worker/volumes/{self.data}"

    def standby_file(self) -> Path:
        [path] = self.second.path("/var/lib/swarmd/standbys").glob(f"*/tree/{self.data}/rows")
        return path

    def remedy(self, pattern: str) -> str:
        """Waits until the doctor advises a command that begins like this."""
        lines = wait("a remedy", lambda: self.cluster.findings(self.pattern, pattern), 2 * DEADLINE, pause=2)
        return str(re.findall(rf"swarmctl ({pattern}[^`)]*)", " ".join(lines))[0])

    def remove_with_docker(self) -> None:
        docker = f"docker --host unix://{ENGINE}" if self.first.has_engine else "docker"
        wait("the removal", lambda: self.first.run(f"{docker} volume rm {self.data}"), pause=1)

    def cut_power(self) -> None:
        self.first.cut_power()
        wait("the node to be down", lambda: lines_with(self.ctl("node ls"), self.first.name, "[Dd]own"), pause=1)

    def boot(self) -> None:
        self.first.boot().start_engine()
        self.first.start_swarmd()
        self.cluster.wait_ready()


@pytest.fixture(params=["docker", pytest.param("oci", marks=pytest.mark.slow)])
def app(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[App]:
    app = App(cluster, *sorted(cluster.nodes[1:], key=lambda node: node.kind != request.param))
    yield app
    cluster.manager.run(f"swarmctl stack rm --volumes --yes {app.name}", check=False)


def test_uploaded_files_follow_the_release_through_a_revert_a_failover_a_move_and_an_archive(app: App) -> None:
    def release(version: str) -> str:
        for name in "index", version:
            (app.directory / "site" / name).write_text(version)
        return app.deploy("./site:/site", labels=STANDBY)

    (app.directory / "site").mkdir()
    plan = release("v1")
    assert lines_with(plan, app.wal, "new, empty"), plan
    [site] = re.findall(r"volume +(\S+) +new, with your files", plan)
    app.run("echo own >/site/own")
    point = app.snapshot()
    app.ctl(f"volume export --frozen {site} site.tar")
    assert lines_with(release("v2"), site, rf"existing, \d.*, {app.first}")
    for command in f"failover {site}", f"revert {site} {point}", f"import {site} site.tar":
        app.ctl(f"volume {command} --yes")
        assert wait("the task", lambda: app.run("cat /site/index /site/v2 /site/own")) == "v2v2own", command
    app.ctl("stack stop")
    app.ctl(f"volume rm --yes --node {app.first} {site} {app.data} {app.wal}")
    app.ctl(f"volume move {site} --to {app.first}")
    release("v3")
    assert app.run("cat /site/index /site/v3 /site/own") == "v3v3own"


def test_a_database_and_its_wal_stay_from_one_moment(app: App) -> None:
    app.deploy()
    app.write("old")
    app.ctl(f"volume move {app.data} --to {app.second}")
    app.write("new")
    for node, text in (app.first, "old"), (app.second, "new"):
        app.ctl(f"volume use {app.data} --node {node} --yes")
        assert app.read() == [text, text]
    app.ctl(f"volume rm {app.wal} --node {app.first} --yes")
    assert "same moment" in app.ctl(f"volume use {app.data} --node {app.first} --yes", fails=True)

    assert f"{app.wal} belongs with" in app.ctl(f"volume use {app.data} --empty --node {app.first} --yes")
    assert "another moment" in app.ctl(f"volume move {app.wal} --to {app.first}", fails=True)
    app.ctl(f"{app.remedy('volume use')} --yes")
    assert app.read() == ["new", "new"]


def test_a_rollback_finds_a_renamed_volume_after_a_move(app: App) -> None:
    app.deploy()
    app.write("honey")
    app.deploy(data="renamed")
    app.ctl(f"volume move {app.name}_renamed --to {app.second}")
    app.ctl("stack rollback --timeout 20s")
    assert app.read() == ["honey", "honey"]


def test_a_stale_copy_that_another_program_has_changed_stays(app: App) -> None:
    app.deploy()
    app.write("honey")
    app.ctl(f"volume move {app.data} --to {app.second}")
    if app.first.has_engine:
        docker = f"docker --host unix://{ENGINE}"
        app.first.run(f"{docker} run --detach --name old --network none -v {app.data}:/data {PROBE_IMAGE} sleep 999")
        findings = app.cluster.findings("the container old", "stale copy")
        app.first.run(f"{docker} rm --force old")
        assert findings
    app.first.run(f"echo wax >>{app.path(app.first)}/rows")
    assert "another program" in app.ctl(f"volume move {app.data} --to {app.first}", fails=True)
    assert lines_with(app.ctl("volume prune --yes"), app.data, "stays")
    app.ctl(f"volume use {app.data} --node {app.first} --yes")
    assert app.read() == ["honey", "wax", "honey"]


def test_a_disk_that_was_restored_does_not_overwrite_its_standby(app: App) -> None:
    app.deploy(labels=STANDBY)
    app.write("old")
    app.snapshot()
    app.first.run(f"tar -cPf /run/disk.tar {app.path(app.first)}*")
    app.write("new")
    app.snapshot()
    app.first.run("tar -xPf /run/disk.tar")
    for command in "snapshot", "move":
        assert "lacks writes" in app.ctl(f"volume {command} {app.data}", fails=True)
    app.ctl(f"{app.remedy('volume failover')} --yes")
    assert app.read() == ["new", "new"]

    # The next failover finds the stale copy in its way.
    app.snapshot()
    assert f"{app.data}.before-failover-" in app.ctl(f"volume failover {app.data} --yes")
    for _ in app.data, app.wal:
        app.ctl(f"{app.remedy('volume rm')} --yes")
    assert not app.cluster.findings(app.pattern, "before-failover")


def test_a_snapshot_is_available_as_soon_as_a_failover_has_ended(app: App) -> None:
    app.deploy(labels=STANDBY)
    app.write("honey")
    point = app.snapshot()
    assert point in app.ctl(f"volume failover {app.data} --yes >/dev/null 2>&1; swarmctl volume points {app.data}")


def test_a_task_does_not_start_empty_beside_the_standby_of_a_deleted_volume(app: App) -> None:
    app.deploy(labels=STANDBY)
    app.write("honey")
    app.snapshot()
    app.ctl("stack stop")
    app.remove_with_docker()
    app.ctl(f"service scale --detach {app.name}_db=1")
    wait("the task to wait", lambda: "is missing" in app.ctl(f"--format json service ps {app.name}_db"), pause=1)
    app.ctl(f"{app.remedy('volume failover')} --yes")
    assert app.read() == ["honey", "honey"]


def test_a_task_does_not_start_on_emptied_volumes_beside_their_standby(app: App) -> None:
    app.deploy(labels=STANDBY)
    app.write("honey")
    app.snapshot()
    app.run("rm -r /data/* /wal/*; mkdir -p /data/lost+found /data/base/1")
    app.ctl(f"service update --detach --force {app.name}_db")
    wait("the task to wait", lambda: "lost all files" in app.ctl(f"--format json service ps {app.name}_db"), pause=1)
    app.ctl(f"{app.remedy('volume failover')} --yes")
    assert app.read() == ["honey", "honey"]


def test_a_task_does_not_start_on_emptied_volumes_beside_their_stale_copies(app: App) -> None:
    app.deploy()
    app.write("honey")
    app.ctl(f"volume move {app.data} --to {app.second}")
    app.run("rm -r /data/* /wal/*; mkdir -p /data/lost+found /data/base/1")
    app.ctl(f"service update --detach --force {app.name}_db")
    wait("the task to wait", lambda: "lost all files" in app.ctl(f"--format json service ps {app.name}_db"), pause=1)
    app.ctl("volume prune --yes")
    app.ctl(f"{app.remedy(f'volume use {app.data} --node {app.first}')} --yes")
    assert app.read() == ["honey", "honey"]


def test_a_host_directory_that_its_first_task_has_created_is_missed(app: App) -> None:
    app.deploy(f"/opt/{app.name}/files:/files")
    app.run("touch /files/order")
    app.ctl("stack stop")
    app.first.run(f"mv /opt/{app.name} /opt/{app.name}.unmounted")
    assert app.cluster.findings(f"{app.name}/files is missing")
    app.ctl(f"service scale --detach {app.name}_db=1")

    def settled() -> list[str]:
        tasks = app.cluster.api(f'tasks?filters={{"service":["{app.name}_db"]}}')
        return lines_with(json.dumps([task["Status"] for task in tasks]), "(running|mount the disk)")

    assert "mount the disk" in wait("the task", settled)[0]


def test_a_scrub_finds_a_damaged_standby_and_no_failover_uses_it(app: App) -> None:
    def damage() -> None:
        before = app.standby_file().stat()
        app.standby_file().write_text("h0000\n")
        os.utime(app.standby_file(), ns=(before.st_atime_ns, before.st_mtime_ns))

    app.deploy(labels=STANDBY)
    app.write("honey")
    app.snapshot()
    damage()
    assert "--allow-damaged" in app.ctl(f"volume failover {app.data} --yes", fails=True)
    app.ctl(app.remedy("volume snapshot"))
    assert app.standby_file().read_text() == "honey\n" and not app.cluster.findings("damaged")

    app.deploy(labels=STANDBY | {"skep.volumes.standby": "2s"})
    # A sync sends a file again until it has been idle for some seconds.
    wait("an idle file", lambda: app.second.run(f"find /var/lib/swarmd/standbys/*/tree/{app.data}/rows -cmin +0.1"))
    damage()
    wait("the repair", lambda: app.standby_file().read_text() == "honey\n", 3 * DEADLINE, pause=1)
    damage()
    app.ctl(f"volume failover {app.data} --yes --allow-damaged")


def test_a_snapshot_outlasts_deploys_and_a_backup_restores_one_volume(app: App) -> None:
    app.deploy(labels=STANDBY)
    app.write("saved")
    point = app.snapshot()
    app.ctl("cluster export cluster.tar")
    app.write("later")
    for release in range(11):
        app.deploy(labels=STANDBY, web=service(environment={"RELEASE": release}))
    assert point in app.ctl("volume points")
    app.ctl(f"volume rm --point {point} {app.data} --yes")
    assert point not in app.ctl("volume points")
    assert f"{app.wal} belongs with" in app.ctl(f"volume import --yes {app.data} cluster.tar")
    assert app.read() == ["saved", "later"] and app.run("ls /data") == "rows"


def test_a_task_has_a_watchdog_before_it_is_healthy(app: App) -> None:
    app.deploy(labels=STANDBY | {"skep.volumes.failover": "2h"})
    app.snapshot()
    [old] = app.cluster.tasks(f"{app.name}_db")
    app.ctl(f"service update --detach --health-cmd false --health-start-period 10m {app.name}_db")

    def watched_processes() -> list[str]:
        files = app.first.path("/run/skep").glob("wardens-*/*/orders.json")
        others = [json.loads(path.read_text()) for path in files if old.id not in str(path)]
        leased = [orders for orders in others if orders["lease"]]
        return [pid for orders in leased for pid in app.first.run(f"cat {orders['group']}/cgroup.procs").split()]

    wait("the watchdog", watched_processes)


def test_sidecars_stop_neither_the_standby_nor_the_failover(app: App) -> None:
    labels = STANDBY | {"skep.volumes.standby": "2s", "skep.volumes.failover": "5m"}
    dumps = service("data:/data:ro", f"/opt/{app.name}:/out")
    sidecar = service("data:/data", command="sleep 3")
    assert "does not include the host directory" in app.deploy(labels=labels, dumps=dumps, sidecar=sidecar)
    app.write("honey")
    app.snapshot()

    def is_announced() -> bool:
        outage = app.ctl(f"stack outage --node {app.first}")
        for name, effect in ("db", f"fails over to {app.second}"), ("dumps", "waits"), ("data", "loses up to"):
            assert lines_with(outage, f"{app.name}_{name}", effect), outage
        return True

    wait("the forecast", is_announced, pause=1)

    with Page(app.cluster.manager, app.name).call(f"outage/{app.name}") as answer:
        assert "fails-over" in [row["effect"] for row in json.load(answer)]
    app.cluster.manager.kill(app.name, "INT")

    def is_restarting() -> bool:
        tasks = app.cluster.api(f'tasks?filters={{"service":["{app.name}_sidecar"]}}')
        return any(task["Status"]["State"] in ("assigned", "preparing", "ready", "starting") for task in tasks)

    wait("a restart of the sidecar", is_restarting, pause=0.02)
    app.cut_power()
    try:
        wait("the failover", lambda: lines_with(app.ctl("volume ls"), app.data, "outdated"), 2 * DEADLINE, pause=1)
        wait("the database", lambda: app.ctl("exec -n db -- cat /data/rows") == "honey", pause=1)
        for _ in range(2):
            refusal = app.ctl("stack rm --volumes --yes", fails=True)
            assert app.first.name in refusal and not lines_with(refusal, "in use|no stack"), refusal
    finally:
        app.boot()
    wait("the removal", lambda: app.ctl("stack rm --volumes --yes"), pause=1)
    assert f"{app.name}_" not in app.ctl("volume ls --quiet")
