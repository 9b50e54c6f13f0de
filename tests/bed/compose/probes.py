"""The observations of a project, and the results that they must have in each stage."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from host import Host
from servers import Server
from waiting import wait

# A cluster has a node for each number. The engine of Compose has the addresses of all of them.
NUMBERS = (1, 2, 3)


class Stage(IntEnum):
    # `docker compose config`, or `swarmctl deploy --dry-run`.
    PLAN = 0
    START = 1
    CRASH = 2
    CHANGE = 3
    REBOOT = 4
    DRAIN = 5
    # The project is removed without its volumes, and deployed again.
    REDEPLOY = 6

    def __str__(self) -> str:
        return self.name.lower()


@dataclass
class Container(Host):
    service: str
    # The slot of a task, or the number that Compose has given to a container.
    number: int
    # One of starting, running and unhealthy.
    state: str
    release: str
    server: Server

    def shell(self, script: str) -> str:
        return self.run(f"set +e; {script}", check=False)

    def kill(self) -> None:
        self.server.run(f"kill -KILL {self.proc.name}")
        wait("the end of the process", lambda: not self.proc.exists())


class Reply(NamedTuple):
    """The result of a deploy."""

    code: int
    output: str


@dataclass
class View:
    """A project at one moment."""

    stage: Stage
    reply: Reply
    containers: list[Container]
    # The server of each of `NUMBERS`.
    servers: list[Server]

    def of(self, service: str) -> list[Container]:
        found = [it for it in self.containers if it.service == service and it.state != "starting"]
        return sorted(found, key=lambda container: container.number)


class Probe(NamedTuple):
    label: str
    observe: Callable[[View], str]
    expected: Callable[[Stage], str]
    # The other probes of the case run only when this one has its result.
    is_precondition: bool = False


# A result for all stages, or results that each hold from their stage on.
Shows = str | dict[Stage, str]


def _by_stage(shows: Shows) -> Callable[[Stage], str]:
    if isinstance(shows, str):
        return lambda _: shows
    return lambda stage: shows[max(since for since in shows if since <= stage)]


def release(stage: Stage) -> str:
    return "1" if stage < Stage.CHANGE else "2"


def deploys(*warnings: str) -> Probe:
    """The deploy succeeds with a warning for each pattern, and with no other one about a line of the file."""

    def observe(view: View) -> str:
        if view.reply.code:
            return f"exit {view.reply.code}"
        lines = [line for line in view.reply.output.splitlines() if "warning" in line.lower()]
        missing = [f"no warning with {it}" for it in warnings if not any(re.search(it, line) for line in lines)]
        others = [line for line in lines if not any(re.search(it, line) for it in warnings)]
        return "; ".join(["exit 0", *missing, *(line for line in others if re.search(r"\.yaml:\d", line))])

    return Probe("the deploy", observe, lambda _: "exit 0")


def refuses(*patterns: str) -> Probe:
    """The deploy fails, and its output has each pattern."""
    refusal = f"a refusal with {', '.join(patterns)}"

    def observe(view: View) -> str:
        is_refused = view.reply.code and all(re.search(it, view.reply.output) for it in patterns)
        return refusal if is_refused else f"exit {view.reply.code}"

    return Probe("the deploy", observe, lambda _: refusal)


def _containers(service: str, observe: Callable[[View], str], expected: Callable[[Stage], str]) -> Probe:
    return Probe(f"the containers of {service}", observe, expected, is_precondition=True)


def running(service: str, count: int = 1, until: Stage = Stage.REDEPLOY, state: str = "running") -> Probe:
    """This many containers run with the variables of the last deploy. None runs after the stage `until`."""
    return _containers(
        service,
        lambda view: ", ".join(f"release {it.release} {it.state}" for it in view.of(service)),
        lambda stage: ", ".join([f"release {release(stage)} {state}"] * (count if stage <= until else 0)),
    )


def everywhere(service: str) -> Probe:
    """A container runs on each server."""
    return _containers(
        service,
        lambda view: str({it.server.name for it in view.of(service)} == {it.name for it in view.servers}),
        lambda _: "True",
    )


def ended(service: str) -> Probe:
    """No container runs or is about to start."""
    return _containers(
        service, lambda view: ", ".join(it.state for it in view.containers if it.service == service), lambda _: ""
    )


def sees(service: str, script: str, shows: Shows) -> Probe:
    """The script has this output in each container of the service. Any white space counts as one blank."""

    def observe(view: View) -> str:
        return " | ".join(sorted({" ".join(container.shell(script).split()) for container in view.of(service)}))

    return Probe(f"`{script}` in {service}", observe, _by_stage(shows))


def reaches(service: str, host: str, shows: str) -> Probe:
    """The server of this service answers at the host, or `nothing` does."""
    return sees(service, f"(timeout 3 wget -qO- http://{host}/ 2>/dev/null || echo nothing) | cut -d/ -f2", shows)


def keeps(file: str, *writers: str, readers: dict[str, str] | None = None, lost: Stage | None = None) -> Probe:
    """Each writer adds a line to the file in each stage. All writers and readers see all lines.

    A writer is a service, or `SERVICE#N` for one of its containers. Each reader has its own path of the file, and cannot
    write to it. The earlier lines are gone in the stage `lost`.
    """
    paths = {writer: file for writer in writers} | (readers or {})

    def observe(view: View) -> str:
        def shell(member: str, script: str) -> str:
            service, _, number = member.partition("#")
            return view.of(service)[int(number or 1) - 1].shell(script)

        for member, path in paths.items():
            line = f"{view.stage}:{member}"
            shell(member, f"grep -qx {line} {path} || echo {line} >>{path}")
        seen = {member: " ".join(sorted(shell(member, f"cat {path}").split())) for member, path in paths.items()}
        if len(set(seen.values())) == 1:
            return seen[writers[0]]
        return "; ".join(f"{member} sees {lines}" for member, lines in seen.items())

    def expected(stage: Stage) -> str:
        first = lost if lost and stage >= lost else Stage.START
        return " ".join(sorted(f"{it}:{writer}" for it in Stage if first <= it <= stage for writer in writers))

    return Probe(f"the lines of {file} in {', '.join(writers)}", observe, expected)


def read_only(service: str, file: str) -> Probe:
    return sees(service, f"(: >>{file}) 2>&1 | grep -o Read-only", "Read-only")


def port(number: int, protocol: str = "tcp", **places: tuple[int, ...]) -> Probe:
    """The port answers for these of `NUMBERS` in each place, and nowhere else.

    A server calls its `loopback` and its own `address`. The client calls that address from `outside`, and with `ipv6`.
    """

    def answers(caller: Server, address: str) -> bool:
        try:
            caller.ask(address, number, protocol, timeout=1)
        except OSError:
            return False
        return True

    def observe(view: View) -> str:
        found: dict[str, tuple[int, ...]] = {}
        for node, server in zip(NUMBERS, view.servers, strict=True):
            calls = {
                "loopback": (server, "127.0.0.1"),
                "address": (server, f"198.51.100.{node}"),
                "outside": (server.bed.client, f"198.51.100.{node}"),
                "ipv6": (server.bed.client, f"2001:db8::{node}"),
            }
            found |= {place: (*found.get(place, ()), node) for place, call in calls.items() if answers(*call)}
        return describe(found)

    def describe(found: dict[str, tuple[int, ...]]) -> str:
        return ", ".join(f"{place} {list(nodes)}" for place, nodes in sorted(found.items())) or "closed"

    return Probe(f"the port {number}/{protocol}", observe, lambda _: describe(places))
