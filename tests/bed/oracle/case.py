"""The form of a case."""

from dataclasses import dataclass, field
from typing import Any

Json = dict[str, Any]


@dataclass
class Case:
    """A service with one task. Its fields have the names of Docker's API."""

    # The shell script that the container runs. Without one, the spec or the image names the command.
    script: str = ""
    # Fields of the container spec. A secret or config has its `Data` in place of an ID.
    spec: Json = field(default_factory=dict)
    # Other fields of the task template.
    task: Json = field(default_factory=dict)
    # The config of the image.
    image: Json = field(default_factory=dict)
    # How the task ends on the engine: `exit N`, `unhealthy`, or `refused` if it never runs.
    ends: str = "exit 0"
    # A text in the engine's output. It shows that the case has reached what it is about.
    shows: str = ""
    # Whether the task is stopped when it has printed something.
    stopped: bool = False
    # A service that has ended before this one is created.
    after: "Case | None" = None
    # A script for the node, which runs when the task has ended. Its output is compared, too.
    host: str = ""
    # Whether the log is read with `--details`.
    details: bool = False
    # Swarm lacks the setting, or drops it. So the oracle is the engine below the executor `docker`.
    beyond_swarm: bool = False


def mounts(*listed: Json) -> Json:
    return {"Mounts": list(listed)}


def bind(source: str, target: str, read_only: bool = False, **options: object) -> Json:
    mount: Json = {"Type": "bind", "Source": source, "Target": target, "ReadOnly": read_only}
    return mount | ({"BindOptions": options} if options else {})


def volume(name: str, target: str, read_only: bool = False, **options: object) -> Json:
    mount: Json = {"Type": "volume", "Source": name, "Target": target, "ReadOnly": read_only}
    return mount | ({"VolumeOptions": options} if options else {})


def tmpfs(target: str, **options: object) -> Json:
    mount: Json = {"Type": "tmpfs", "Target": target}
    return mount | ({"TmpfsOptions": options} if options else {})


def flags_of(path: str) -> str:
    """Returns a command that prints the flags of the mount at a path, and its kind of propagation."""
    return f"""awk '$5 == "{path}" {{ sub(/:.*/, "", $7); print $6, $7 }}' /proc/self/mountinfo"""


def tries(command: str) -> str:
    """Returns a command that prints whether another one succeeds."""
    return f"({command}) >/dev/null 2>&1 && echo allowed || echo denied"
