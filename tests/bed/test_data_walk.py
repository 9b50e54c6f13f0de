"""A seeded walk through data commands and faults on real daemons. SKEP_WALK_SEED repeats one.

After each step, the task must have the expected rows in both volumes, and gets another row. It also counts in both
volumes all the time, so a copy from two moments shows.
"""

import json
import os
import random
import re
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import Cluster, lines_with
from test_data import App, service
from waiting import DEADLINE, FULL, wait

ONLY_KINDS = "oci+oci+docker"
pytestmark = pytest.mark.slow
STEPS = 300 if FULL else 30
LABELS = {"skep.volumes.standby": "5s", "skep.volumes.failover": "5m", "skep.volumes.pause": "10s"}
COUNTER = """
import os, time
wal, data = (os.open(f"/{name}/count", os.O_CREAT | os.O_RDWR | os.O_SYNC) for name in ("wal", "data"))
ahead, count = (int(os.read(file, 9) or 0) for file in (wal, data))
assert ahead - count in (0, 1), "the volumes are from different moments"
while True:
    count += 1
    for file in wal, data:
        os.pwrite(file, b"%9d" % count, 0)
    time.sleep(0.2)
"""


class Walk(App):
    """`first` is always the node of the primary."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        super().__init__(cluster, *cluster.nodes[1:])
        self.random = random.Random(seed)
        self.rows: list[str] = []
        self.points: dict[str, list[str]] = {}
        self.deploy(db=service("data:/data", "wal:/wal", labels=LABELS, command=["python3", "-S", "-c", COUNTER]))
        self.append("start")
        self.export()

    def append(self, row: str) -> None:
        self.run(f"echo {row} | tee -a /data/rows >>/wal/rows; sync /data/rows /wal/rows /data /wal")
        self.rows = [*self.rows, row]

    def check(self) -> None:
        # The second value proves that this task has passed its own check.
        script = "cat /data/count; sleep 0.5; cat /data/count"
        wait("the counter", lambda: len(set(self.run(script).split())) == 2, 2 * DEADLINE)
        assert self.read() == self.rows * 2
        if self.cluster.tasks(f"{self.name}_db")[0].node is self.second:
            self.first, self.second = self.second, self.first
        assert not self.second.run("pgrep -f 'from different moment[s]'", check=False), "there are two writers"

    def retry(self, arguments: str) -> None:
        """Repeats a command while a node is still connecting."""
        wait(arguments, lambda: [self.ctl(arguments)], pause=1)

    def save(self) -> None:
        self.points[self.snapshot()] = self.rows

    def revert(self) -> None:
        self.save()
        point, self.rows = self.random.choice(list(self.points.items()))
        self.ctl(f"volume revert {self.wal} {point} --yes")

    def remove_point(self) -> None:
        self.save()
        point = self.random.choice(list(self.points))
        self.ctl(f"volume rm {self.data} --point {point} --yes")
        del self.points[point]

    def remove_standbys(self) -> None:
        self.save()
        self.retry(f"volume rm {self.data} --standby --yes")
        self.points.clear()

    def export(self) -> None:
        self.retry("cluster export all.tar")
        self.exported = self.rows

    def restore(self) -> None:
        self.ctl("stack stop")
        self.ctl(f"volume use {self.data} --empty --node {self.first} --yes")
        for name in self.data, self.wal:
            assert "belongs with" in self.ctl(f"volume import {name} all.tar --yes")
        self.ctl("stack start")
        self.rows = self.exported

    def make_room(self) -> None:
        self.ctl("volume prune --yes")
        for line in lines_with(self.ctl("volume ls"), self.second.name, "outdated"):
            self.retry(f"volume rm {re.findall(self.pattern, line)[0]} --node {self.second} --yes")

    def move(self) -> None:
        self.make_room()
        self.retry(f"volume move {self.data} --to {self.second}")

    def move_and_return(self) -> None:
        self.move()
        self.run("echo abandoned >>/data/rows")
        self.ctl(f"volume use {self.wal} --node {self.first} --yes")

    def drain(self) -> None:
        self.make_room()
        self.retry(f"node drain {self.first} --move-volumes")
        self.ctl(f"node activate {self.first}")

    def kill_a_daemon_in_a_transfer(self) -> None:
        self.make_room()
        command, victim = self.random.choice(["move", "snapshot"]), self.random.choice(self.cluster.nodes)
        with ThreadPoolExecutor() as pool:
            pool.submit(self.cluster.manager.run, f"swarmctl volume {command} {self.data}", False)
            time.sleep(self.random.random())
            victim.kill("swarmd", "KILL")
            victim.start_swarmd()
        self.cluster.wait_ready()
        self.save()

    def update(self) -> None:
        self.ctl("deploy --force")

    def remove_and_deploy(self) -> None:
        self.ctl("stack rm")
        self.ctl("deploy")

    def fail_over(self) -> None:
        self.save()
        self.ctl(f"volume failover {self.data} --yes")

    def reboot(self) -> None:
        self.save()
        self.first.cut_power()
        self.boot()

    def lose_the_server(self) -> None:
        # A task that has started without a standby on another node gets its lease only with the next standby.
        orders = f"cat /run/skep/wardens-*/{self.cluster.tasks(f'{self.name}_db')[0].id}/orders.json"
        wait("a lease", lambda: json.loads(self.first.run(orders))["lease"])
        self.save()
        self.first.cut_power()
        wait("a failover", lambda: lines_with(self.ctl("volume ls"), self.data, self.first.name, "outdated"), pause=2)
        self.boot()

    def roll_the_disk_back(self) -> None:
        self.save()
        self.ctl("stack stop")
        self.first.run(f"tar -cPf /run/disk.tar {self.path(self.first)} {self.path(self.first)}~history")
        self.ctl("stack start")
        self.append("only-on-the-standby")
        self.ctl("stack stop")
        self.save()
        # A sync that runs meanwhile would see neither the old disk nor the new one.
        self.first.kill("swarmd", "TERM")
        self.first.run("tar -xPf /run/disk.tar")
        self.first.start_swarmd()
        self.follow_doctor_to_standby()

    def delete_a_volume(self) -> None:
        self.ctl("stack stop")
        self.save()
        self.remove_with_docker()
        self.follow_doctor_to_standby()

    def follow_doctor_to_standby(self) -> None:
        self.cluster.wait_ready()
        self.ctl(f"{self.remedy('volume failover')} --yes")
        self.ctl("stack start")

    def consult_doctor(self) -> None:
        def is_silent() -> bool:
            report = self.cluster.manager.run("swarmctl --format json doctor", check=False).splitlines()
            findings = [json.loads(line) for line in report if self.data in line or self.wal in line]
            for finding in findings:
                for remedy in re.findall(r"swarmctl (volume rm [^`)]*)", finding["remedy"]):
                    self.ctl(f"{remedy} --yes")
            assert not findings
            return True

        wait("a silent doctor", is_silent, pause=1)

    def steps(self) -> list[Callable[[], None]]:
        points = [self.save, self.revert, self.remove_point, self.remove_standbys, self.export, self.restore]
        moves = [self.move, self.move_and_return, self.drain, self.fail_over, self.kill_a_daemon_in_a_transfer]
        others = [self.update, self.remove_and_deploy, self.consult_doctor]
        slow = [self.reboot, self.lose_the_server, self.roll_the_disk_back, self.delete_a_volume]
        return 3 * (points + moves + others) + slow


def test_a_random_walk_loses_no_row(booted: Cluster) -> None:
    booted.start(managers=3)
    booted.manager.run("swarmctl cluster update --heartbeatperiod 1s")
    seed = int(os.getenv("SKEP_WALK_SEED") or (random.randrange(1 << 32) if FULL else 1))
    walk = Walk(booted, seed)
    for number, step in enumerate(walk.random.choices(walk.steps(), k=STEPS)):
        print(time.strftime("%X"), f"seed {seed}, step {number}: {step.__name__}", flush=True)
        step()
        walk.check()
        walk.append(str(number))
    walk.consult_doctor()
