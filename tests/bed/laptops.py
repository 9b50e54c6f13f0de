"""Checkouts of a project on a machine outside of the cluster."""

import json
import subprocess
from collections.abc import Callable
from typing import Any

from cluster import Cluster


class Checkout:
    """A directory on the client, and the key of the user who works in it."""

    def __init__(self, cluster: Cluster, stack: str, user: str, role: str = "admin") -> None:
        self.machine, self.stack, self.directory = cluster.client, stack, f"/run/{user}/{stack}"
        self.machine.run(f"mkdir -p {self.directory}")
        rights = f"--role {role}" + f" --stack {stack}" * (role != "admin")
        key = cluster.manager.run(f"swarmctl user open >&2; swarmctl user add {user}-{stack} {rights} --pipeline")
        self.machine.path(f"{self.directory}.key").write_text(key)
        self._prefix = f'cd {self.directory}; export SWARM_KEY="$(cat {self.directory}.key)";'

    def write(self, path: str, content: str | dict[str, Any]) -> None:
        file = self.machine.path(f"{self.directory}/{path}")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(content if isinstance(content, str) else json.dumps(content))

    def shell(self, script: str, code: int = 0) -> str:
        output = self.machine.run(f"{self._prefix} ({script}) 2>&1 && echo exit 0 || echo exit $?", seconds=300)
        assert output.endswith(f"exit {code}"), output
        return output.removesuffix(f"exit {code}").strip()

    def run(self, arguments: str, code: int = 0) -> str:
        return self.shell(f"swarmctl {arguments}", code)

    def disturb(self, arguments: str, text: str, fault: Callable[[str], object], succeeds: bool = True) -> str:
        """Runs swarmctl, and calls `fault` with its process ID as soon as it prints the text. Returns the output."""
        command = [*self.machine.enter(), "sh", "-c", f"{self._prefix} echo $$; exec swarmctl {arguments} 2>&1"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout
            pid, output = process.stdout.readline().strip(), ""
            while text not in output:
                line = process.stdout.readline()
                assert line, f"swarmctl has not printed {text!r}:\n{output}"
                output += line
            fault(pid)
            output += process.stdout.read()
        assert (process.returncode == 0) == succeeds, output
        return output

    def kill_at(self, arguments: str, text: str) -> None:
        self.disturb(arguments, text, lambda pid: self.machine.run(f"kill -KILL {pid}"), succeeds=False)
