"""A project, as Compose understands it."""

import json
import re
import shlex
import tomllib
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any

from registry import HERE
from servers import Server

COMPOSE = HERE.parents[1] / "target/compose/bin/docker-compose"
DEFAULT_FILES = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"]
# Each stand-in also listens on a port of its own. That tells services apart, even in one network namespace.
FIRST_OWN_PORT = 21000


@dataclass(frozen=True)
class Mount:
    # Mounts share a file if it has the same path below their sources. The sources of volumes are invented.
    source: PurePosixPath
    target: PurePosixPath
    is_bind: bool
    is_read_only: bool
    # The file or directory of the project, if the source is one that exists.
    original: Path | None = None
    is_anonymous: bool = False

    @property
    def holds_data(self) -> bool:
        """Is false for sockets, and for the parts of the machine to which no probe may write."""
        is_system = self.source.parts[1:2] in [(), ("proc",), ("sys",), ("dev",)]
        return not (self.is_bind and (is_system or self.source.suffix == ".sock"))

    @property
    def is_file(self) -> bool:
        return self.is_bind and (self.original or Path(self.source)).is_file()


@dataclass
class Service:
    name: str
    settings: dict[str, Any]
    own_port: int
    is_one_shot: bool
    image_volumes: list[str]
    mounts: list[Mount]

    @property
    def replicas(self) -> int:
        return int(self.settings.get("deploy", {}).get("replicas", self.settings.get("scale", 1)))

    def ports(self) -> list[dict[str, Any]]:
        return list(self.settings.get("ports", []))

    def marker(self, mount: Mount) -> str:
        """Returns the path, relative to the mount, of the file to which this service writes."""
        return "." if mount.is_file else f".probe-{self.name}"

    def writable_mounts(self) -> list[Mount]:
        return [mount for mount in self.mounts if mount.holds_data and not mount.is_read_only]


class Project:
    """A copy of a project on a server. The original stays unchanged, and the other servers have neither."""

    def __init__(self, original: Path, server: Server) -> None:
        self.original, self.directory = original, PurePosixPath("/run/projects", original.name)
        server.run(f"mkdir {self.directory.parent}; cp -a {shlex.join([str(original), str(self.directory)])}")
        facts_file = original.parent / f"{original.name}.toml"
        self._facts = tomllib.loads(facts_file.read_text()) if facts_file.exists() else {}
        files = self._facts.get("files") or [name for name in DEFAULT_FILES if (original / name).exists()][:1]
        profiles = self._facts.get("profiles", [])
        self.options = shlex.join([*(f"--file={name}" for name in files), *(f"--profile={name}" for name in profiles)])
        # The usual home of a server is in /run, which is no place for data.
        self.shell_prefix = f"cd {shlex.quote(str(self.directory))}; HOME=/home/user"
        self.settings = json.loads(server.run(f"{self.shell_prefix} {COMPOSE} {self.options} config --format json"))
        self.name: str = self.settings["name"]
        ports = enumerate(self.settings["services"], FIRST_OWN_PORT)
        self.services = {name: self._service(name, port) for port, name in ports}

    def _service(self, name: str, own_port: int) -> Service:
        settings = self.settings["services"][name]
        image = re.sub(r"(:[^/@]*)?(@.*)?$", "", settings.get("image", name))
        image_volumes = self._facts.get("volumes", {}).get(image, [])
        volumes = [{"type": "volume", "target": target} for target in image_volumes] + settings.get("volumes", [])
        by_target = {PurePosixPath(volume["target"]): volume for volume in volumes}
        mounts = [self._mount(name, volume) for volume in by_target.values() if volume["type"] in ("bind", "volume")]
        is_one_shot = name in self._facts.get("one_shots", []) or self.awaits(name, "service_completed_successfully")
        return Service(name, settings, own_port, is_one_shot, image_volumes, mounts)

    def _mount(self, service: str, volume: dict[str, Any]) -> Mount:
        target, is_read_only = PurePosixPath(volume["target"]), volume.get("read_only", False)
        if volume["type"] == "bind":
            source = PurePosixPath(volume["source"])
            is_local = source.is_relative_to(self.directory)
            original = self.original / source.relative_to(self.directory) if is_local else None
            return Mount(source, target, True, is_read_only, original if original and original.exists() else None)
        name = volume.get("source") or f"{service}{str(target).replace('/', ':')}"
        options = self.settings.get("volumes", {}).get(name, {}).get("driver_opts", {})
        if "bind" in options.get("o", ""):
            return Mount(PurePosixPath(options["device"]), target, True, is_read_only)
        source = PurePosixPath(name, volume.get("volume", {}).get("subpath", ""))
        return Mount(source, target, False, is_read_only, is_anonymous="source" not in volume)

    def awaits(self, name: str, condition: str) -> bool:
        """Returns whether any service depends on this condition of the named one."""
        dependencies = (settings.get("depends_on", {}) for settings in self.settings["services"].values())
        return any(named.get(name, {}).get("condition") == condition for named in dependencies)

    def externals(self, kind: str) -> list[str]:
        return [settings["name"] for settings in self.settings.get(kind, {}).values() if settings.get("external")]

    def networks(self, service: Service) -> dict[str, Any]:
        """Returns the network settings of the service whose namespace this service uses."""
        owner = self.services.get(service.settings.get("network_mode", "").removeprefix("service:"), service)
        return {name: settings or {} for name, settings in owner.settings.get("networks", {}).items()}

    def peers(self, client: Service) -> dict[str, Service]:
        """Returns the names and fixed addresses with which a service reaches exactly one running service."""
        found: dict[str, dict[str, Service]] = {}
        for peer in self.services.values():
            if peer.is_one_shot or not peer.replicas or "network_mode" in peer.settings:
                continue
            for network, settings in self.networks(peer).items():
                if network in self.networks(client):
                    names = [peer.name, settings.get("ipv4_address"), *settings.get("aliases", [])]
                    for name in filter(None, [*names, *map(peer.settings.get, ["container_name", "hostname"])]):
                        found.setdefault(name, {})[peer.name] = peer
        return {name: owners.popitem()[1] for name, owners in found.items() if len(owners) == 1}
