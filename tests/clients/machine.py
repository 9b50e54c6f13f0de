"""Two servers of the test bed: a manager that runs no tasks, and a worker with a stock Docker engine.

The manager is either a stock engine, too, or `swarmd` with an engine behind it. The names and addresses are the same in
each cluster, so that commands print the same.
"""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "bed"))
from host import SYSTEM_PATH
from servers import Bed, Server
from waiting import DEADLINE, wait

# The test image has a shell and a few commands.
IMPORT_IMAGE = """
mkdir -p /run/image/bin && cd /run/image
cp /bin/busybox bin
for applet in cat date echo env false id ls sh sleep true wc; do ln -s busybox bin/$applet; done
tar -c bin | docker import - busybox:1
"""


@contextmanager
def cluster(programs: Path, is_stock: bool) -> Iterator[Server]:
    """Runs a cluster during a `with` statement, and returns its manager."""
    with Bed(programs) as bed:
        manager, worker = Server(bed, "manager", 1).boot(), Server(bed, "worker", 2).boot()
        try:
            start(manager, worker, is_stock)
        except BaseException:
            print(bed.logs())
            raise
        yield manager


def start(manager: Server, worker: Server, is_stock: bool) -> None:
    address = f"{manager.address}:2377"
    shutil.copy(Path(__file__).with_name("shop.yaml"), manager.path("/run"))
    manager.path("/run/data").write_text("secret\n")
    manager.start_dockerd()
    worker.start_dockerd()
    wait("the engines", lambda: manager.run("docker version") and worker.run("docker version"))
    worker.run(IMPORT_IMAGE)
    if is_stock:
        manager.run(f"docker swarm init --advertise-addr {manager.address} --default-addr-pool 10.0.0.0/8")
    else:
        options = f"--state-dir /var/lib/swarmd --executor docker --listen-remote-api {address}"
        manager.start("swarmd", f"swarmd {options} --listen-docker-api /run/swarmd-docker.sock")
    manager.environment["DOCKER_HOST"] = "unix:///run/docker.sock" if is_stock else "unix:///run/swarmd-docker.sock"
    wait("the manager", lambda: "Ready" in manager.run("docker node ls"))
    # The update fails if the manager changes the node at the same time.
    wait("the drain", lambda: manager.run("docker node update --availability drain manager"))
    worker.run(f"docker swarm join --token {manager.run('docker swarm join-token --quiet worker')} {address}")
    wait("the worker", lambda: manager.run("docker node ls").count("Ready") == 2)


def run(manager: Server, command: str) -> subprocess.CompletedProcess[str]:
    """Runs a shell command in the directory with the files `shop.yaml` and `data`."""
    shell = [*manager.enter(), "sh", "-c", f"cd /run; {command}"]
    return subprocess.run(
        shell, env={"PATH": SYSTEM_PATH}, input="", capture_output=True, text=True, timeout=DEADLINE, check=False
    )
