"""The commands that change the stack of a project, and its tasks."""

import shlex
import subprocess
from typing import Any, TextIO

from cluster import Cluster, Task
from waiting import DEADLINE

from apps import stand_ins
from apps.model import Project, Service

OVERRIDE = "/run/stand-ins.yaml"


class Stack:
    def __init__(self, cluster: Cluster, project: Project, log: TextIO) -> None:
        self.cluster, self.project, self.log = cluster, project, log
        self.release = 0
        by_name = {node.name: node for node in cluster.nodes}
        self._nodes = {node["ID"]: by_name[node["Description"]["Hostname"]] for node in cluster.api("nodes")}

    def swarmctl(self, arguments: str) -> None:
        """Runs a command in the directory of the project, and logs it. Raises an error with its last lines."""
        print(f"\n$ swarmctl {arguments}", file=self.log, flush=True)
        limit = DEADLINE * (2 + len(self.project.services) / 4)
        script = f"{self.project.shell_prefix} timeout --verbose {limit} swarmctl {arguments} 2>&1"
        command = [*self.cluster.manager.enter(), "sh", "-ec", script]
        lines = []
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as process:
            for line in process.stdout or []:
                print(line, end="", file=self.log, flush=True)
                lines.append(line)
        if process.returncode:
            first = next((index for index, line in enumerate(lines) if line.lower().startswith("error")), -3)
            raise ChildProcessError(f"exit code {process.returncode}: {''.join(lines[first:])}")

    def plan(self) -> None:
        """Creates the external objects, and checks the files without the stand-ins."""
        commands = {
            "networks": "network create --driver overlay {}",
            "volumes": "volume create {}",
            "secrets": "secret create {} /etc/hostname",
            "configs": "config create {} /etc/hostname",
        }
        for kind, command in commands.items():
            for name in self.project.externals(kind):
                self.cluster.docker(command.format(shlex.quote(name)))
        self.swarmctl(f"deploy {self.project.options} --dry-run")

    def deploy(self) -> None:
        self.release += 1
        override = stand_ins.override(self.project, self.release)
        self.cluster.manager.path(OVERRIDE).write_text(override)
        print(f"\n$ cat {OVERRIDE}\n{override}", file=self.log)
        self.swarmctl(f"deploy {self.project.options} --file={OVERRIDE} --timeout {2 * DEADLINE:.0f}s")

    def drain(self) -> None:
        """Drains the node with the most tasks. Those with data may stay on it."""
        nodes = [task.node.name for _, task in self.all_running()]
        self.swarmctl(f"node drain {max(nodes, key=nodes.count, default=self.cluster.manager.name)}")
        self.swarmctl(f"stack ps {self.project.name}")

    def remove(self) -> None:
        self.swarmctl(f"stack rm --volumes --yes {self.project.name}")

    def history(self, service: Service) -> list[Any]:
        """Returns all tasks of the current release of a service, the oldest first."""
        name = f"{self.project.name}_{service.name}".replace(".", "-")
        # A longer name ends with a checksum.
        found = self.cluster.api(f'services?filters={{"name":["{name[:54]}"]}}')
        image = f"/stand-in:{service.name}"
        [own] = [it["ID"] for it in found if it["Spec"]["Labels"]["com.docker.stack.image"].endswith(image)]
        tasks = self.cluster.api(f'tasks?filters={{"service":["{own}"]}}')
        variable = f"STAND_IN_RELEASE={self.release}"
        current = [task for task in tasks if variable in task["Spec"]["ContainerSpec"]["Env"]]
        return sorted(current, key=lambda task: task["CreatedAt"])

    def running(self, service: Service) -> list[Task]:
        found = []
        for task in self.history(service):
            if task["Status"]["State"] == task["DesiredState"] == "running":
                node = self._nodes[task["NodeID"]]
                proc = node.path(f"/proc/{task['Status']['ContainerStatus']['PID']}")
                found.append(Task(proc, task["ID"], f"{service.name} on {node}", node, {}))
        return found

    def all_running(self) -> list[tuple[Service, Task]]:
        return [(service, task) for service in self.project.services.values() for task in self.running(service)]
