"""Two machines for tests: a manager that runs no tasks, and a worker with a stock Docker engine.

The manager is either a stock engine, too, or `swarmd` with an engine behind it. Each machine is a network namespace of
its own. This needs root, and the programs of a Docker installation in $PATH.
"""

import os
import pathlib
import shutil
import signal
import subprocess
import tarfile
import time

TIMEOUT = 60

# The names and addresses are the same in each cluster, so that commands print the same. Clusters cannot reach each
# other.
MANAGER = "manager", "10.99.0.1"
WORKER = "worker", "10.99.0.2"

# The name of the test image, which has a shell and a few commands.
IMAGE = "busybox:1"
APPLETS = ["cat", "date", "echo", "env", "false", "id", "ls", "sh", "sleep", "true", "wc"]

# The first process of a machine is the shell that runs START. When it exits, the kernel kills all other processes of
# the machine. The machine also stops if this program is killed.
ISOLATE = ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--uts", "--pid", "--mount-proc", "--fork", "--kill-child"]
START = """
hostname "$0"
ip link set lo up
until ip link set eth0 up 2>/dev/null; do sleep 0.1; done
ip address add "$1/24" dev eth0
dir=$2
shift 2
dockerd --data-root "$dir/data" --exec-root "$dir/run" --pidfile "$dir/pid" --storage-driver vfs \
    -H "unix://$dir/engine.sock" >"$dir/engine.log" 2>&1 &
engine=$!
trap 'kill "$engine"; wait "$engine"; exit' TERM
"$@" >"$dir/swarmd.log" 2>&1 &
wait "$engine"
"""


def missing():
    """Returns the reason why this computer cannot run machines, or None."""
    if os.geteuid() != 0:
        return "this needs root"
    for program in ["docker", "dockerd", "unshare", "setpriv", "nsenter", "ip", "busybox", "curl"]:
        if shutil.which(program) is None:
            return f"there is no {program}"
    return None


class Machine:
    """A machine with a stock engine, and perhaps another program."""

    def __init__(self, directory, name, address, command=("true",)):
        directory.mkdir(parents=True)
        self.directory, self.engine = directory, directory / "engine.sock"
        self.process = subprocess.Popen([*ISOLATE, "sh", "-c", START, name, address, directory, *command])

    def shell(self):
        """Returns the ID of the first process on the machine."""
        process = self.process.pid
        return pathlib.Path(f"/proc/{process}/task/{process}/children").read_text().strip()

    def connect(self, other):
        """Connects two machines with a cable."""
        cable = f"ip link add eth0 type veth peer name eth0 netns {other.shell()}"
        subprocess.run(["nsenter", f"--net=/proc/{self.shell()}/ns/net", *cable.split()], check=True)

    def stop(self):
        # An engine that is killed leaves control groups and mounts of its containers behind.
        docker(self.engine, "docker swarm leave --force; docker rm --force $(docker ps --all --quiet)")
        if shell := self.shell():
            os.kill(int(shell), signal.SIGTERM)
        try:
            self.process.wait(TIMEOUT)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()


class Cluster:
    """A cluster of two machines. It serves the Docker API at `socket`. It runs inside of a `with` statement."""

    def __init__(self, directory, swarmd=None):
        """If `swarmd` is given, it is the manager. Otherwise a stock engine is."""
        self.directory, self.swarmd, self.machines = directory, swarmd, []
        home = directory / "manager"
        self.socket = home / "docker.sock" if swarmd else home / "engine.sock"
        # The working directory of all commands.
        self.files = directory / "files"
        self.files.mkdir(parents=True)

    def start(self):
        home = self.directory / "manager"
        command = ["true"]
        if self.swarmd:
            command = [self.swarmd, "--state-dir", home / "state", "--hostname", MANAGER[0], "--executor", "docker"]
            command += ["--listen-remote-api", f"{MANAGER[1]}:2377", "--listen-control-api", home / "swarmd.sock"]
            command += ["--listen-docker-api", self.socket, "--docker-host", f"unix://{home}/engine.sock"]
            # `swarmd` needs an engine that answers.
            ready = 'until docker -H "unix://$0" version; do sleep 0.1; done; exec "$@"'
            command = ["sh", "-c", ready, home / "engine.sock", *command]
        manager = Machine(home, *MANAGER, command)
        self.machines.append(manager)
        worker = Machine(self.directory / "worker", *WORKER)
        self.machines.append(worker)
        wait("machines", lambda: manager.shell() and worker.shell())
        manager.connect(worker)
        wait("engine", lambda: docker(worker.engine, "docker version").returncode == 0)
        load_image(self.directory, worker.engine)
        if not self.swarmd:
            wait("engine", lambda: self.run("docker version").returncode == 0)
            init = f"docker swarm init --advertise-addr {MANAGER[1]} --default-addr-pool 10.0.0.0/8"
            self.run(init).check_returncode()
        wait("manager", lambda: "Ready" in self.run("docker node ls").stdout)
        # The update fails if the manager changes the node at the same time.
        wait("drain", lambda: self.run(f"docker node update --availability drain {MANAGER[0]}").returncode == 0)
        token = self.run("docker swarm join-token --quiet worker").stdout.strip()
        docker(worker.engine, f"docker swarm join --token {token} {MANAGER[1]}:2377").check_returncode()
        wait("worker", lambda: self.run("docker node ls").stdout.count("Ready") == 2)

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            for log in sorted(self.directory.glob("*/*.log")):
                print(f"The end of {log}:", *log.read_text(errors="replace").splitlines()[-10:], sep="\n")
            self.stop()
            raise
        return self

    def __exit__(self, *_):
        self.run("docker service rm $(docker service ls --quiet)")
        self.stop()

    def stop(self):
        for machine in reversed(self.machines):
            machine.stop()

    def run(self, command):
        """Runs a shell command whose docker client uses this cluster. Returns the result of the process."""
        return docker(self.socket, command, self.files)


def docker(socket, command, directory=None):
    """Runs a shell command whose docker client uses this socket. Returns the result of the process."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("DOCKER_")}
    environment["DOCKER_HOST"] = f"unix://{socket}"
    environment["DOCKER_CONFIG"] = str(socket.parent)
    return subprocess.run(
        ["sh", "-c", command], cwd=directory, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True,
        timeout=TIMEOUT,
    )


def wait(what, condition):
    """Waits until a condition holds."""
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"no {what}")
        time.sleep(0.1)


def load_image(directory, engine):
    """Gives an engine the test image."""
    archive = directory / "image.tar"
    with tarfile.open(archive, "w") as tar:
        tar.add(pathlib.Path(shutil.which("busybox")).resolve(), "bin/busybox")
        for applet in APPLETS:
            link = tarfile.TarInfo(f"bin/{applet}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(link)
    docker(engine, f"docker import {archive} {IMAGE}").check_returncode()
