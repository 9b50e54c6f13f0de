"""Reads the findings of `swarmctl doctor`, and runs the commands that they advise."""

import json
import re
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from cluster import PROBE_IMAGE, Cluster, Node
from waiting import DEADLINE, wait

# The command after `on NODE: `, or one for a manager. It ends with its sentence, its parentheses or its quotes.
COMMAND = r"(?:on (\S+): )?({}(?:\$\(.*?\)|.)*?)(?=[)`]|\. |; on |$)"


@dataclass
class Finding:
    id: str
    severity: str
    check: str
    problem: str
    consequence: str
    remedy: str


def set_clock(node: Node, offset: str) -> None:
    """Shifts the time of swarmd, for example by `-3d`. The first call must precede the start of the daemon."""
    [library] = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    node.path("/run/clock.new").write_text(offset)
    node.path("/run/clock.new").rename(node.path("/run/clock"))
    node.settings |= {
        "LD_PRELOAD": str(library),
        "FAKETIME_TIMESTAMP_FILE": "/run/clock",
        "FAKETIME_NO_CACHE": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }


def administer(node: Node, command: str) -> str:
    """Runs a command. The servers have no systemd, so this function does the work of its programs."""
    match command.split():
        case ["systemctl", "start" | "stop" | "restart" as action, "swarmd" | "docker" as unit]:
            daemon, start = ("swarmd", node.start_swarmd) if unit == "swarmd" else ("dockerd", node.start_engine)
            if action != "start" and node.path(f"/run/{daemon}.id").exists():
                node.kill(daemon, "TERM")
            if action != "stop":
                start()
        case ["journalctl", "-u", "swarmd"]:
            return (node.directory / "swarmd.log").read_text()
        case ["timedatectl", "set-ntp", "true"]:
            set_clock(node, "+0")
        case _:
            return node.run(f"exec 2>&1; {command}")
    return ""


class Doctor:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        # The servers share the disk of the real machine, which may be nearly full.
        self.ignored = {"disk"}

    def ctl(self, arguments: str) -> str:
        return self.cluster.manager.run(f"swarmctl {arguments} 2>&1")

    def create(self, name: str, options: str = "", script: str = "sleep 9999") -> None:
        """Creates a service whose tasks start and stop quickly."""
        quick = "--stop-signal KILL" + ("" if "-job" in options else " --update-monitor 1s --rollback-monitor 1s")
        self.ctl(f"service create -d --name {name} {quick} {options} --image {PROBE_IMAGE} -- sh -c '{script}'")

    def findings(self) -> list[Finding]:
        *lines, code = self.cluster.manager.run("swarmctl doctor --format json && echo 0 || echo $?").splitlines()
        # Failed tests print all logs.
        (self.cluster.manager.directory / "doctor.log").write_text("\n".join(lines))
        findings = [Finding(**json.loads(it)) for it in lines]
        assert int(code) == max((1 + (it.severity == "critical") for it in findings), default=0)
        return [it for it in findings if it.check not in self.ignored]

    def find(self, problem: str, seconds: float = DEADLINE) -> Finding:
        """Waits for a finding whose problem matches the regular expression."""

        def look() -> Finding | None:
            return next((it for it in self.findings() if re.search(problem, it.problem)), None)

        return wait(f"the finding `{problem}`", look, seconds, pause=0.5)

    def wait_silent(self, seconds: float = DEADLINE) -> None:
        wait("a report without findings", lambda: not self.findings(), seconds, pause=0.5)

    def command(self, finding: Finding, start: str) -> list[tuple[Node, str]]:
        """Returns each advised command that begins with `start`, and the node on which it must run."""
        nodes = {key: it for it in self.cluster.nodes for key in (it.name, it.address)}
        found = re.findall(COMMAND.format(re.escape(start)), finding.remedy)
        assert found, f"`{start}` is not advised: {finding}"
        if "on that node" in finding.remedy:
            return [(nodes[re.findall(r"^on (\S+):", finding.problem)[0]], command) for _, command in found]
        return [(nodes[host] if host else self.cluster.manager, command) for host, command in found]

    def follow(self, finding: Finding, start: str, more: str = "", **placeholders: object) -> str:
        """Runs the advised commands that begin with `start`, with values for their words in capitals."""
        output = ""
        for node, command in self.command(finding, start):
            for word, value in placeholders.items():
                assert word in command, command
                command = command.replace(word, str(value))
            output += administer(node, f"{command} {more}")
        return output

    def cure(self, finding: Finding, start: str, more: str = "", **placeholders: object) -> None:
        """Follows the advice, which must end all findings."""
        self.follow(finding, start, more, **placeholders)
        self.wait_silent()

    def clear(self) -> None:
        """Removes all services and networks, so that the next test has a healthy cluster."""
        for kind in "service", "network":
            for it in self.cluster.api(f"{kind}s"):
                if kind == "service" or (it["Scope"] == "swarm" and it["Driver"] == "overlay" and not it["Ingress"]):
                    arguments = f"{kind} rm {it.get('ID') or it['Id']}"
                    wait("the removal", partial(self.ctl, arguments))
        self.wait_silent()
