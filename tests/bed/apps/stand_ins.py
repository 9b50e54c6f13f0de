"""Harmless images, and the Compose file that puts them in the place of an application's images and privileges."""

import io
import json
import re
import tarfile
import tempfile
from functools import cache
from pathlib import Path
from typing import Any

from host import execute
from registry import registry_storage, store
from servers import REGISTRY, Bed

from apps.model import Project, Service

PROGRAM = "/stand-in"
# To raise a limit is a privilege, which the machine of the bed may lack.
REMOVED_KEYS = ["build", "pull_policy", "platform", "privileged", "cap_add", "devices", "gpus", "ulimits"]
# Matches the host in a URL, in bash's /dev/tcp/HOST, and after an option.
HOST = re.compile(r"(?://|@|/dev/tcp/|\s-h ?|--host[= ])([\w.-]+)")


@cache
def _layer() -> bytes:
    archive = io.BytesIO()
    with tempfile.TemporaryDirectory() as directory, tarfile.open(fileobj=archive, mode="w") as tar:
        execute(["cc", "-static", "-s", "-o", directory + PROGRAM, str(Path(__file__).with_name("stand_in.c"))])
        tar.add(directory + PROGRAM, PROGRAM.lstrip("/"))
    return archive.getvalue()


def publish(bed: Bed, project: Project) -> None:
    """Replaces the images in the registry of this bed by one for each service."""
    storage = bed.directory / "stand-ins"
    for service in project.services.values():
        volumes: dict[str, object] = {path: {} for path in service.image_volumes}
        store(storage, f"stand-in:{service.name}", _layer(), {"Entrypoint": [PROGRAM], "Volumes": volumes})
    bed.switch.run(f"mount --bind {storage} {registry_storage()}")


def one_shot_line(service: Service) -> str:
    return f"# {service.name} has run\n"


def _arguments(service: Service) -> list[str]:
    if service.is_one_shot:
        files = [str(mount.target / service.marker(mount)) for mount in service.writable_mounts()]
        return ["once", one_shot_line(service), *files]
    ports = {f"{port['target']}/{port['protocol']}" for port in service.ports()}
    return ["serve", service.name, f"{service.own_port}/tcp", *sorted(ports)]


def _health_check(project: Project, service: Service) -> list[str] | None:
    """Returns a check that calls the same services by name as the original one."""
    check = service.settings.get("healthcheck", {})
    if check.get("disable") or check.get("test") == ["NONE"]:
        return None
    if not check and not project.awaits(service.name, "service_healthy"):
        return None
    peers = project.peers(service)
    test = ["CMD", PROGRAM, "ask", "127.0.0.1", str(service.own_port)]
    for name in sorted(peers.keys() & HOST.findall(" ".join(check.get("test", [])))):
        test += [name, str(peers[name].own_port)]
    return test


def override(project: Project, release: int) -> str:
    """Returns the Compose file. Each release changes a variable of every service."""
    lines = ["services:"]
    for service in project.services.values():
        settings: dict[str, Any] = {
            "image": f"{REGISTRY}/stand-in:{service.name}",
            "entrypoint": [PROGRAM, *_arguments(service), "--"],
            "environment": {"STAND_IN_RELEASE": str(release)},
        }
        if test := _health_check(project, service):
            settings["healthcheck"] = {"test": test}
        lines.append(f"  {service.name}:")
        lines += [f"    {key}: {json.dumps(value)}" for key, value in settings.items()]
        lines += [f"    {key}: !reset null" for key in REMOVED_KEYS if key in service.settings]
    return "\n".join([*lines, ""])
