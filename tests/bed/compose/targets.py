"""The two sides of the comparison: Docker Compose on an engine, and `swarmctl deploy` on a cluster."""

import json
import shlex
from abc import ABC, abstractmethod
from collections.abc import Iterator
from pathlib import Path

from cluster import PROBE_IMAGE, Cluster, Node
from oracle.image import image
from servers import Bed, Server
from waiting import DEADLINE, wait

from .case import IMAGES, Case, Json
from .probes import NUMBERS, Container, Reply, Stage, release

COMPOSE = Path(__file__).resolve().parents[3] / "target/compose/bin/docker-compose"
PROJECTS = "/var/lib/projects"
ENDED = ("complete", "failed", "rejected", "shutdown", "orphaned")


class Target(ABC):
    # The number of projects that are deployed at the same time.
    width: int

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes, self.home = nodes, nodes[0]
        self.servers: list[Server] = [nodes[index % len(nodes)] for index in range(len(NUMBERS))]
        self.images = {name: image(config) for name, config in IMAGES.items()} | {"PROBE_IMAGE": PROBE_IMAGE}

    def write(self, name: str, case: Case) -> None:
        for node in self.nodes if case.host else []:
            node.run(case.host)
        self.home.run(f"mkdir -p {PROJECTS}/{name}; cd {PROJECTS}/{name}\n{case.files}")
        self.home.path(f"{PROJECTS}/{name}/compose.yaml").write_text(json.dumps(case.file(), indent=1))

    def _run(self, name: str, case: Case, stage: Stage, script: str) -> Reply:
        variables = " ".join(map("=".join, (self.images | {"PROJECT": name, "RELEASE": release(stage)}).items()))
        command = (
            f"env {variables} {case.variables} timeout {DEADLINE - 5} unshare --mount sh -ec {shlex.quote(script)}"
        )
        output, _, code = self.home.run(f"{command} 2>&1 && echo exit 0 || echo exit $?").rpartition("exit ")
        return Reply(int(code), output)

    @staticmethod
    def _container(server: Server, project: str, service: str, number: int, state: str, pid: int) -> Container:
        proc = server.path(f"/proc/{pid}")
        try:
            variables = dict(it.partition("=")[::2] for it in (proc / "environ").read_text().split("\0"))
        except OSError:
            variables = {}
        # After a crash or a reboot, the reported process may be gone, or be another one. No probe must write there.
        if variables.get("WHO") != f"{project}/{service}":
            state = "starting"
        return Container(proc, service, number, state, variables.get("RELEASE", ""), server)

    @abstractmethod
    def deploy(self, name: str, case: Case, stage: Stage) -> Reply: ...

    @abstractmethod
    def remove(self, name: str, case: Case) -> None: ...

    @abstractmethod
    def containers(self, name: str) -> list[Container]:
        """Returns the containers of a project that run or are about to start."""

    @abstractmethod
    def describe(self, name: str) -> str:
        """Returns the state of a project for the report of a failure."""

    @abstractmethod
    def reboot(self) -> None: ...

    @abstractmethod
    def drains(self) -> Iterator[None]:
        """Drains each node once, and yields while it is drained."""


class Engine(Target):
    width = 4

    def __init__(self, bed: Bed) -> None:
        assert COMPOSE.exists(), "Docker Compose is missing; run .ci/install/compose"
        super().__init__([Node(bed, 1, "stock")])
        self._boot()

    def _boot(self) -> None:
        self.home.boot()
        for number in NUMBERS[1:]:
            self.home.run(f"ip address add 198.51.100.{number}/24 dev eth0")
            self.home.run(f"ip address add 2001:db8::{number}/64 dev eth0 nodad")
        # The default pools have only 31 networks.
        self.home.start_dockerd("--default-address-pool base=172.16.0.0/12,size=20")
        wait("the engine", lambda: self.home.api("info"), 3 * DEADLINE)

    def deploy(self, name: str, case: Case, stage: Stage) -> Reply:
        verb = "config --quiet" if stage == Stage.PLAN else "up --detach"
        # The other builder needs the plugin buildx.
        return self._run(name, case, stage, f"cd {PROJECTS}/{name}; DOCKER_BUILDKIT=0 {COMPOSE} {verb}")

    def remove(self, name: str, case: Case) -> None:
        # Compose finds the hooks only in the file. Only the name also finds a project whose file it refuses.
        self._run(name, case, Stage.REDEPLOY, f"cd {PROJECTS}/{name}; {COMPOSE} stop")
        self.home.run(f"{COMPOSE} --project-name {name} down")

    def containers(self, name: str) -> list[Container]:
        found = []
        for listed in self.home.api(f'containers/json?filters={{"label":["com.docker.compose.project={name}"]}}'):
            status = self.home.api(f"containers/{listed['Id']}/json")["State"]
            health = status.get("Health", {}).get("Status", "healthy")
            service, number = (listed["Labels"][f"com.docker.compose.{it}"] for it in ("service", "container-number"))
            state = "running" if health == "healthy" else health
            found.append(self._container(self.home, name, service, int(number), state, status["Pid"]))
        return found

    def describe(self, name: str) -> str:
        return self.home.run(f"{COMPOSE} -p {name} ps --all; {COMPOSE} -p {name} logs --tail 3", check=False)

    def reboot(self) -> None:
        self.home.cut_power()
        self._boot()
        # The engine starts containers in any order, and gives one up that comes before the owner of its network.
        for listed in self.home.api('containers/json?filters={"status":["exited"]}'):
            if listed["HostConfig"]["NetworkMode"].startswith("container:"):
                self.home.run(f"docker start {listed['Id']}")

    def drains(self) -> Iterator[None]:
        yield


def name_in_file(service: Json) -> str:
    variables = service["Spec"]["TaskTemplate"]["ContainerSpec"].get("Env", [])
    return next((str(it.partition("/")[2]) for it in variables if it.startswith("WHO=")), "")


class Skep(Target):
    # A deploy mostly waits.
    width = 10

    def __init__(self, bed: Bed, kind: str) -> None:
        self.cluster = Cluster(bed, kind).start()
        super().__init__(self.cluster.nodes)
        self.home.use_buildah()
        self.home.run("mkdir /opt/projects")
        names = {node.name: node for node in self.nodes}
        self._by_id = {it["ID"]: names[it["Description"]["Hostname"]] for it in self.cluster.api("nodes")}

    def deploy(self, name: str, case: Case, stage: Stage) -> Reply:
        options = "--dry-run" if stage == Stage.PLAN else f"--timeout {DEADLINE * 2 / 3:.0f}s"
        # Only this command has the mount. So no node has the files at the path that the command sees.
        enter = f"mount --bind {PROJECTS} /opt/projects; cd /opt/projects/{name}"
        return self._run(name, case, stage, f"{enter}; exec swarmctl deploy {options}")

    def _list(self, kind: str, name: str) -> list[Json]:
        return list(self.cluster.api(f'{kind}?filters={{"label":["com.docker.stack.namespace={name}"]}}'))

    def remove(self, name: str, case: Case) -> None:
        # A deploy that was refused has left no stack.
        if self._list("services", name):
            self.home.run(f"swarmctl stack rm {name}")

    def containers(self, name: str) -> list[Container]:
        services = {it["ID"]: name_in_file(it) for it in self._list("services", name)}
        found = []
        for task in self._list("tasks", name):
            status = task["Status"]
            if task["DesiredState"] in ("ready", "running") and status["State"] not in ENDED:
                state = "running" if status["State"] == "running" else "starting"
                node = self._by_id.get(task.get("NodeID", ""), self.home)
                pid = status.get("ContainerStatus", {}).get("PID", 0)
                service = services.get(task["ServiceID"], "")
                found.append(self._container(node, name, service, task.get("Slot", 0), state, pid))
        return found

    def describe(self, name: str) -> str:
        columns = "{{.Name}} {{.Node}} {{.DesiredState}} {{.CurrentState}} {{.Error}}"
        return self.cluster.docker(f"stack ps --no-trunc --format '{columns}' {name}", check=False)

    def reboot(self) -> None:
        self.cluster.power_cycle()
        self.cluster.wait_ready()

    def drains(self) -> Iterator[None]:
        # Tasks with data stay on a drained node. So only the end of another task shows that the drain has begun.
        self.cluster.docker(f"service create --detach --name witness --mode global {self.images['IMAGE']}")
        for drained in self.nodes[:-1], self.nodes[-1:]:
            self.cluster.tasks("witness")
            for node in drained:
                self.cluster.docker(f"node update --availability drain {node.name}")
            self.cluster.tasks("witness", len(self.nodes) - len(drained))
            yield
            for node in drained:
                self.cluster.docker(f"node update --availability active {node.name}")
