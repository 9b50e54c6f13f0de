"""The deliberate differences from Docker. The table in docs/containers.md is made from this list."""

from pathlib import Path
from typing import NamedTuple

IS_UNIFIED = Path("/sys/fs/cgroup/cgroup.controllers").exists()
# The names of groups of targets in the manual.
PLACES = {
    "all": ["docker", "builtin", "runc", "crun"],
    "`oci`": ["builtin", "runc", "crun"],
    "built-in runtime": ["builtin"],
    "built-in runtime, cgroup v2": ["builtin"] if IS_UNIFIED else [],
}


class Difference(NamedTuple):
    place: str
    text: str
    # The cases that show it, each with a text in Skep's outcome.
    cases: dict[str, str]


DIFFERENCES = [
    Difference("`oci`", "The default host name is the ID of the task.", {"default-host-name": "26"}),
    Difference("all", "An extra host keeps all its names, not only the first.", {"extra-host-with-aliases": "alias"}),
    Difference("`oci`", "A log keeps bytes that are not UTF-8.", {"bytes-that-are-no-text": "a\xffb"}),
    Difference("`oci`", "A task starts although its syslog server is down.", {"syslog-is-down": "out"}),
    Difference(
        "`oci`",
        "Changed options of a local volume apply. If they would hide its data, the task is rejected. Docker ignores them.",
        {"volume-gets-other-options": "2\n", "volume-with-data-gets-options": "refused"},
    ),
    Difference(
        "`oci`",
        "An image's `VOLUME` inside a named volume, or over files of a bind mount, stays in that mount. Docker hides the files.",
        {"volume-of-image-in-a-volume": "found own"},
    ),
    Difference("`oci`", "The volume of a plugin needs a name.", {"plugin-without-a-name": "refused"}),
    Difference("`oci`", "A container gets the groups that its CDI devices name.", {"cdi-groups": "44"}),
    Difference("`oci`", "A task with SELinux labels waits for an engine.", {"selinux-labels": "refused"}),
    Difference("all", "A config at `/etc/hosts` replaces that file.", {"config-replaces-a-file": "own"}),
    Difference(
        "built-in runtime",
        "Programs gain no rights by setuid or file capabilities, so `sudo` fails, unless seccomp is `unconfined`.",
        {"setuid": "effective user 7"},
    ),
    Difference("built-in runtime", "Programs for 32 bits are killed.", {"system-calls-of-32-bits": "159"}),
    Difference(
        "built-in runtime",
        "A task with a seccomp profile of its own or with a shared mount waits for another node.",
        {"seccomp-profile": "refused", "seccomp-profile-is-empty": "refused", "bind-shared": "refused"},
    ),
    Difference(
        "built-in runtime, cgroup v2",
        "Only privileged containers have the capability `MKNOD` and device files in mounts. A device cannot be read-only.",
        {
            "inherited-state": "a00425fb",
            "capabilities-of-user": "a00435fb",
            "bind-of-the-root": "nodev",
            "device-files": "denied",
            "device-read-only": "refused",
        },
    ),
]


def expected(case: str, target: str) -> str | None:
    """Returns a text in the outcome of a case, if that must differ from the engine's."""
    return next((it.cases[case] for it in DIFFERENCES if case in it.cases and target in PLACES[it.place]), None)


def table() -> str:
    return "| where | difference |\n|---|---|\n" + "".join(f"| {it.place} | {it.text} |\n" for it in DIFFERENCES)
