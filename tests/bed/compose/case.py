"""The form of a case."""

from dataclasses import dataclass, field
from typing import Any

from .probes import Probe, Stage, deploys, running

Json = dict[str, Any]

# The images that the variables of a project name. Each has a shell, and files of the user 7 in /data.
SERVE = "echo $WHO >/dev/shm/index.html; exec httpd -f -h /dev/shm"
_CONFIG: Json = {"Cmd": ["sh", "-c", SERVE], "StopSignal": "SIGKILL"}
IMAGES = {
    "IMAGE": _CONFIG,
    "IMAGE_WITH_VOLUME": _CONFIG | {"Volumes": {"/store": {}}},
    "IMAGE_WITH_ENTRYPOINT": _CONFIG | {"Entrypoint": ["env", "ENTERED=yes"]},
    "IMAGE_WITH_FAILING_CHECK": _CONFIG | {"Healthcheck": {"Test": ["CMD", "false"], "Interval": 10**9}},
}


@dataclass
class Case:
    """A project, and what Compose makes of it. The name of the case is that of the project."""

    services: dict[str, Json]
    probes: list[Probe] = field(default_factory=list)
    # The other keys at the top of the file.
    top: Json = field(default_factory=dict)
    # The case is removed after this stage. With `PLAN`, it is only checked and never runs.
    last: Stage = Stage.REDEPLOY
    # A script that creates further files in the directory of the project.
    files: str = ""
    # A script that changes these files before the stage `CHANGE`.
    changes: str = ""
    # A script for each server.
    host: str = ""
    # Variables of the command that deploys.
    variables: str = ""
    # Projects that are deployed before, by their names. One with the name of the case is its earlier version.
    before: dict[str, "Case"] = field(default_factory=dict)
    # The services whose processes are killed in the stage `CRASH`. The default is all.
    crashes: list[str] | None = None

    def stages(self) -> list[Stage]:
        return [stage for stage in Stage if Stage.START <= stage <= self.last] or [Stage.PLAN]

    def file(self) -> Json:
        """Returns the Compose file.

        The server in each container answers with `WHO`. `RELEASE` is the variable that changes in the stage `CHANGE`.
        A service can replace each default, or remove it with `None`.
        """

        def complete(name: str, service: Json) -> Json:
            variables = {"WHO": f"${{PROJECT}}/{name}", "RELEASE": "${RELEASE}"} | service.get("environment", {})
            keys = {"image": "${IMAGE}", "restart": "always"} | service | {"environment": variables}
            return {key: value for key, value in keys.items() if value is not None}

        return {"services": {name: complete(name, service) for name, service in self.services.items()}} | self.top

    def all_probes(self, replacements: list[Probe]) -> list[Probe]:
        """Returns the probes, after those that every case has. A probe replaces an earlier one with its label."""
        probes = [deploys()]
        for name, service in self.services.items():
            replicas = service.get("scale", service.get("deploy", {}).get("replicas", 1))
            if replicas and self.last != Stage.PLAN:
                probes.append(running(name, replicas))
        return list({probe.label: probe for probe in [*probes, *self.probes, *replacements]}.values())


def shell(script: str) -> list[str]:
    """Returns a command whose dollar signs Compose leaves to the shell."""
    return ["sh", "-c", script.replace("$", "$$")]


def serves_after(script: str) -> list[str]:
    return shell(f"{script}\n{SERVE}")


def check(script: str, retries: int = 100) -> Json:
    return {"test": ["CMD", *shell(script)], "interval": "2s", "retries": retries}


def mounts(*entries: str | Json, **keys: object) -> Json:
    """Returns a service with these `volumes`."""
    return {"volumes": list(entries), **keys}


def volumes(*names: str) -> Json:
    return {"volumes": {name: {} for name in names}}
