"""Keeps the mounts of a project away from the files of the real machine."""

import shlex
from pathlib import Path

from servers import Server

from apps.model import Project

PRIVATE = ["/etc", "/opt", "/run", "/usr/sbin", "/var/lib"]
# An overlay on one of these directories would hide the private directories below it.
SHARED = [Path("/"), Path("/usr"), Path("/var")]


def _exposed_directories(project: Project) -> set[Path]:
    """Returns the directories of the real machine in which a daemon or mount would create or change something."""
    found = {Path("/tmp")}
    for service in project.services.values():
        for mount in service.mounts:
            source = Path(mount.source).resolve() if mount.is_bind and mount.holds_data else None
            if not source or any(map(source.is_relative_to, PRIVATE)) or (mount.is_read_only and source.exists()):
                continue
            directory = next(path for path in [source, *source.parents] if path.is_dir())
            assert directory not in SHARED, f"the bed cannot give its servers a private {source}"
            found.add(directory)
    return {directory for directory in found if found.isdisjoint(directory.parents)}


def isolate(server: Server, project: Project) -> None:
    """Gives a server its own copy of each exposed directory, and makes the remainder of the root read-only."""
    bed = shlex.quote(str(server.bed.directory))
    # The logs of the daemons must stay writable, and visible below an overlay.
    server.run(f"mount --mkdir --bind {bed} /run/bed; mount --make-private /run/bed")
    for number, directory in enumerate(map(shlex.quote, map(str, _exposed_directories(project)))):
        upper, work = f"/run/overlays/{number}/upper", f"/run/overlays/{number}/work"
        server.run(f"mkdir -p {upper} {work}")
        server.run(f"mount -t overlay -o lowerdir={directory},upperdir={upper},workdir={work} overlay {directory}")
    server.run(f"mount --bind /run/bed {bed}; mount -o remount,bind,ro /")
