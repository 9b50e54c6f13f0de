"""Probes of mounts. They reach the files of a container through /proc, so they see exactly its mounts."""

import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from cluster import Task

from apps.model import Mount, Service
from apps.stack import Stack
from apps.stand_ins import one_shot_line


class Write(NamedTuple):
    # A path below the source of a mount.
    file: PurePosixPath
    line: str


def _visible_path(service: Service, mount: Mount, file: PurePosixPath) -> PurePosixPath | None:
    """Returns the path at which a mount shows a file of a source, unless another mount covers that path."""
    if not mount.holds_data or not file.is_relative_to(mount.source):
        return None
    path = mount.target / file.relative_to(mount.source)
    is_covered = any(
        mount.target in other.target.parents and path.is_relative_to(other.target) for other in service.mounts
    )
    return None if is_covered else path


def _read(task: Task, path: PurePosixPath) -> bytes | None:
    try:
        return task.path(str(path)).read_bytes()
    except OSError:
        return None


def read_only(stack: Stack) -> Iterator[str]:
    for service, task in stack.all_running():
        for mount in service.mounts:
            path = task.path(str(mount.target))
            if not path.exists():
                yield f"{task.name} lacks {mount.target}"
            elif mount.is_read_only and not path.is_socket() and os.access(path, os.W_OK):
                yield f"{task.name} can write to {mount.target}"


def originals(stack: Stack) -> Iterator[str]:
    """Compares the files of the project with those that the tasks see."""
    for service, task in stack.all_running():
        for mount in service.mounts:
            for original in filter(
                Path.is_file, [mount.original, *mount.original.rglob("*")] if mount.original else []
            ):
                file = stack.project.directory / original.relative_to(stack.project.original)
                path = _visible_path(service, mount, file)
                if not path or original.is_symlink():
                    continue
                # Other probes append to files.
                content = _read(task, path)
                if content is None or not content.startswith(original.read_bytes()):
                    yield f"{task.name} has {'no' if content is None else 'another'} {path}"
                elif os.access(original, os.X_OK) and not os.access(task.path(str(path)), os.X_OK):
                    yield f"{task.name} cannot execute {path}"


class Writes:
    """Appends lines to the writable mounts, either of directories or of single files, and remembers them."""

    def __init__(self, *, to_files: bool) -> None:
        self._to_files = to_files
        self._writes: list[Write] = []

    def _mounts(self, service: Service) -> list[Mount]:
        return [mount for mount in service.writable_mounts() if mount.is_file == self._to_files]

    def append(self, stack: Stack, stage: str) -> Iterator[str]:
        for service in stack.project.services.values():
            for mount in self._mounts(service):
                marker = service.marker(mount)
                if service.is_one_shot:
                    self._writes.append(Write(mount.source / marker, one_shot_line(service)))
                for task in stack.running(service):
                    line = f"# {task.name} wrote to {mount.target} after the {stage}\n"
                    try:
                        with task.path(str(mount.target / marker)).open("a") as file:
                            file.write(line)
                        self._writes.append(Write(mount.source / marker, line))
                    except OSError as error:
                        yield f"{task.name} cannot write to {mount.target}: {error.strerror}"

    def check(self, stack: Stack) -> Iterator[str]:
        """Yields each earlier write that a task should see, but does not."""
        for service, task in stack.all_running():
            # Each replica has anonymous volumes of its own.
            for mount in (mount for mount in service.mounts if service.replicas == 1 or not mount.is_anonymous):
                for write in dict.fromkeys(self._writes):
                    path = _visible_path(service, mount, write.file)
                    if path and write.line.encode() not in (_read(task, path) or b""):
                        yield f"{task.name} misses '{write.line[2:-1]}' in {path}"
