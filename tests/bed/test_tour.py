"""Runs the commands of docs/getting-started.md on three rented servers, and compares their output with the page."""

import re
from functools import partial
from typing import NamedTuple

import pytest
from authority import Authority, point, start_names
from bare import User
from registry import HERE, SHOP
from rented import Rented
from servers import REGISTRY, Bed
from waiting import Load, wait

PAGE = HERE.parents[1] / "docs/getting-started.md"
OMITTED = "…"
# These parts of a line differ from run to run.
VARIABLE = {r"\bnode\d\b": "NODE", r"^[a-z0-9]{12} ": "ID ", r"[\d.]+ [KM]iB": "SIZE"}
DOMAIN = "shop.example.com"


class Step(NamedTuple):
    """A command of the page, and the lines that the page shows below it."""

    command: str
    shown: list[str]


def read_blocks() -> list[list[Step]]:
    blocks = []
    for block in re.findall(r"^```console\n(.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE):
        parts = [part.splitlines() for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]]
        blocks.append([Step(command, shown) for command, *shown in parts])
    return blocks


def normalised(line: str) -> str:
    for pattern, name in VARIABLE.items():
        line = re.sub(pattern, name, line)
    return " ".join(line.split())


def assert_shown(step: Step, output: str) -> None:
    """Checks that the output has the lines of the page in their order, and others only where the page omits some."""
    pattern = ""
    for line in filter(None, map(normalised, step.shown)):
        pattern += r"(.*\n)*" if line == OMITTED else re.escape(line).replace(OMITTED, ".*") + r"\n"
    lines = "".join(f"{line}\n" for line in map(normalised, output.splitlines()) if line)
    assert re.fullmatch(pattern, lines), f"the page shows other output for `{step.command}`:\n{output}"


class Reader:
    """A user who follows the page in a copy of the shop."""

    def __init__(self, user: User) -> None:
        self.laptop, self.authority = user.machine, Authority(user.bed)
        self.laptop.path("/run/root.pem").write_text(self.authority.root)
        self.laptop.environment["CURL_CA_BUNDLE"] = "/run/root.pem"
        self.laptop.use_buildah()
        self.laptop.environment["REGISTRY"] = f"{REGISTRY}/"
        self.laptop.run(f"cp -r '{SHOP}' /var/lib/shop")

    def run(self, step: Step) -> str:
        command = step.command.replace("https enable", f"https enable {self.authority.flags}")
        # The registry of the bed has no TLS.
        command = command.replace("cluster setup", f"cluster setup --env SWARM_INSECURE_REGISTRY={REGISTRY}")
        output = self.laptop.run(f"cd /var/lib/shop; exec 2>&1; {command}")
        assert_shown(step, output)
        return output

    def follow(self, block: list[Step]) -> str:
        return "\n".join(self.run(step) for step in block)

    def await_block(self, block: list[Step]) -> None:
        """Repeats each command, which must change nothing, until it prints what the page shows."""
        for step in block:
            wait(f"the output of `{step.command}`", partial(self.run, step), pause=1)


@pytest.mark.slow
def test_the_first_tour_works_as_it_is_printed(bed: Bed) -> None:
    setup, https, deploy, order, change, rollback, volumes, loss, recovery, clean_up = read_blocks()
    user = User(bed)
    servers = [Rented(user, number) for number in (1, 2, 3)]
    start_names(bed, servers[0].address)
    point(bed, DOMAIN, servers[2].address)
    reader = Reader(user)

    for block in setup, https, deploy, order:
        reader.follow(block)
    assert "POST /orders" in user.swarmctl("stack logs shop 2>&1")
    # This path counts no visit.
    with Load(lambda: user.machine.run(f"curl -fsS https://{DOMAIN}/orders"), pause=0.2):
        reader.follow(change)
        reader.follow(rollback)

    [database_host] = re.findall(r"node\d", reader.follow(volumes))
    lost = next(server for server in servers if server.name != database_host)
    # A browser would try the next address of the name.
    point(bed, DOMAIN, next(server.address for server in servers if server is not lost))
    lost.cut_power()
    reader.await_block(loss)
    lost.boot()
    reader.await_block(recovery)
    reader.follow(clean_up)
