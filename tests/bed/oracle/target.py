"""A cluster of one node that runs cases."""

import base64
import copy
import difflib
import http.client
import json
import os
import re
import socket
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

from cluster import Node
from servers import Bed
from waiting import DEADLINE, wait

from .case import Case, Json
from .image import image

RUNTIMES = ["builtin", "runc", "crun"]
JSON = {"Content-Type": "application/json"}

# Each node has the same files and devices below /run/host and /var/lib/host. The hook reads the state of the container,
# because crun 1.8 fails if a hook has ended before it gets that.
PREPARE = """
mount -o remount,noexec /run
mkdir -p /var/lib/host/plain/below /var/lib/host/private /var/lib/host/shared /var/lib/host/empty /run/host /etc/cdi
cd /var/lib/host
echo from the host >plain/file
mount -t tmpfs below plain/below
echo below >plain/below/file
mount -t tmpfs --make-private -o ro,nosuid,nodev,noexec private private
mount -t tmpfs --make-shared shared shared
mknod /run/host/loop b 7 0
mknod /run/host/gpu0 c 10 229
mknod /run/host/gpu1 c 10 200
cat >/etc/cdi/example.yaml <<END
cdiVersion: 0.7.0
kind: example.com/gpu
containerEdits:
  env: [DRIVER=1]
  mounts: [{hostPath: /var/lib/host/plain/file, containerPath: /usr/lib/driver, options: [ro, bind]}]
  hooks: [{hookName: createContainer, path: /bin/sh, args: [sh, -c, 'grep -o bundle >>/var/lib/host/hooks']}]
devices:
- name: "0"
  containerEdits: {env: [GPU=0], additionalGids: [44], deviceNodes: [{path: /dev/gpu0, hostPath: /run/host/gpu0}]}
- name: "1"
  containerEdits: {env: [GPU=1], deviceNodes: [{path: /dev/gpu1, hostPath: /run/host/gpu1}]}
- name: all
  containerEdits:
    deviceNodes: [{path: /dev/gpu0, hostPath: /run/host/gpu0}, {path: /dev/gpu1, hostPath: /run/host/gpu1}]
END
"""


class Refused(Exception):
    """The API has refused a request."""


class Outcome(NamedTuple):
    ends: str
    stdout: bytes = b""
    stderr: bytes = b""
    host: str = ""

    def __contains__(self, text: object) -> bool:
        return str(text) in f"{self.ends}\n{(self.stdout + self.stderr).decode('latin-1')}{self.host}"

    def lines(self) -> list[str]:
        streams = self.stdout, self.stderr, self.host.encode()
        return [self.ends, *(f"{n}: {line!r:.200}" for n, it in enumerate(streams, 1) for line in it.splitlines(True))]

    def compared(self, oracle: "Outcome") -> str:
        """Returns the lines that differ."""
        changes = [it for it in difflib.ndiff(oracle.lines(), self.lines()) if it[0] in "+-"]
        return " ".join(changes[:20]) or f"the same as on the engine: {self.lines()[:5]}"


class Target:
    """A stock engine, the executor `docker`, or the executor `oci` with one of its runtimes."""

    def __init__(self, bed: Bed, number: int, name: str) -> None:
        self.name, self.reason = name, ""
        own = "package" if os.getenv("SKEP_BED_PACKAGE") else "oci"
        self.node = Node(bed, number, own if name in RUNTIMES else name).boot()
        self.node.run(PREPARE)
        if name in RUNTIMES:
            self.node.settings["SWARM_RUNTIME"] = name
        if name == "crun":
            # crun refuses a host that has controllers in both versions of control groups.
            self.node.run("! mountpoint -q /sys/fs/cgroup/unified || umount /sys/fs/cgroup/unified")
        if self.node.kind == "package":
            wait("the journal", lambda: self.node.run("systemctl is-active multi-user.target"))
        self.node.start("syslog", f"python3 -B {Path(__file__).with_name('sink.py')}")
        self.node.start("plugin", f"python3 -B {Path(__file__).with_name('plugin.py')} hive")
        self.node.start_engine()

    def start(self) -> None:
        self.node.wait_for_plugin("hive")
        self.node.start_swarmd()
        if self.name == "stock":
            wait("the engine", lambda: self.node.api("info"))
            self.node.run(f"docker swarm init --advertise-addr {self.node.address}")
        wait(self.name, lambda: self.node.api("nodes")[0]["Status"]["State"] == "ready")
        wait("the plugin", lambda: "hive" in str(self.node.api("nodes")[0]["Description"]["Engine"]["Plugins"]))

    def call(self, method: str, path: str, body: Json | None = None) -> bytes:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(DEADLINE)
            connection.connect(str(self.node.path(self.node.api_socket)))
            client = http.client.HTTPConnection("localhost")
            client.sock = connection
            client.request(method, quote(f"/v1.47/{path}", safe="/?=&"), json.dumps(body) if body else None, JSON)
            response = client.getresponse()
            content = response.read()
        if response.status >= 300:
            raise Refused(content.decode())
        return content

    def get(self, path: str) -> Any:
        return json.loads(self.call("GET", path))

    def create(self, name: str, case: Case, replicas: int = 1) -> None:
        spec = {"Image": image(case.image)} | ({"Args": ["sh", "-c", case.script]} if case.script else {})
        spec |= copy.deepcopy(case.spec)
        for kind in "Secret", "Config":
            references: Any = spec.get(f"{kind}s", [])
            for number, reference in enumerate(references):
                data = {"Name": f"{name}-{number}", "Data": base64.b64encode(reference.pop("Data").encode()).decode()}
                created = json.loads(self.call("POST", f"{kind.lower()}s/create", data))
                reference |= {f"{kind}ID": created["ID"], f"{kind}Name": data["Name"]}
        task = {"ContainerSpec": spec, "RestartPolicy": {"Condition": "none"}} | case.task
        service = {"Name": name, "TaskTemplate": task, "Mode": {"Replicated": {"Replicas": replicas}}}
        self.call("POST", "services/create", service)

    def tasks(self, service: str) -> list[Any]:
        return list(self.get(f'tasks?filters={{"service":["{service}"]}}'))

    def log(self, task: Any, details: bool = False) -> tuple[bytes, bytes]:
        # An engine would read the log of the driver `journald` from a real journal.
        if task["Spec"].get("LogDriver", {}).get("Name") in ("none", "journald"):
            return b"", b""
        raw = self.call("GET", f"tasks/{task['ID']}/logs?stdout=1&stderr=1&details={details}")
        if task["Spec"]["ContainerSpec"].get("TTY"):
            return raw, b""
        streams = [b"", b"", b""]
        while raw:
            end = 8 + int.from_bytes(raw[4:8])
            streams[raw[0]] += raw[8:end]
            raw = raw[end:]
        return streams[1], streams[2]

    def stop(self, name: str) -> bool:
        """Stops the task of a service. Unlike a removal, this keeps the task and its log."""
        service = self.get(f"services/{name}")
        service["Spec"]["TaskTemplate"]["Placement"] = {"Constraints": ["node.labels.nowhere==true"]}
        try:
            self.call("POST", f"services/{name}/update?version={service['Version']['Index']}", service["Spec"])
        except Refused:
            return False
        return True

    def ending(self, task_id: str) -> str | None:
        status = self.get(f"tasks/{task_id}")["Status"]
        state, self.reason = status["State"], status.get("Err", "")
        if "unhealthy" in self.reason:
            return "unhealthy"
        if state in ("complete", "shutdown") or re.search("non-zero exit|exited with code|killed by", self.reason):
            return f"exit {status['ContainerStatus']['ExitCode']}"
        return "refused" if state in ("failed", "rejected") or (state == "pending" and self.reason) else None

    def run(self, name: str, case: Case) -> Outcome:
        if case.after:
            self.run(f"{name}-first", case.after)
        try:
            self.create(name, case)
        except Refused as refusal:
            self.reason = str(refusal)
            return Outcome("refused")
        task = wait("a task", lambda: self.tasks(name), pause=0.03)[0]
        if case.stopped:
            wait("the start", lambda: self.ending(task["ID"]) or self.is_running(task), pause=0.05)
            wait("the update", lambda: self.stop(name))
        ends = wait(f"the end of {name} on {self.name}", lambda: self.ending(task["ID"]), pause=0.05)
        outcome = Outcome(ends)
        if ends != "refused":
            streams = (re.sub(rb"\b[a-z0-9]{25}\b", b"ID", it) for it in self.log(task, case.details))
            stdout, stderr = (it.replace(self.node.name.encode(), b"NODE") for it in streams)
            outcome = Outcome(ends, stdout, stderr, self.node.run(case.host, check=False) if case.host else "")
        self.call("DELETE", f"services/{name}")
        return outcome

    def is_running(self, task: Any) -> bool:
        return bool(self.get(f"tasks/{task['ID']}")["Status"]["State"] == "running" and any(self.log(task)))
