"""A container sees and does the same on Skep as on a stock engine, except for a list of deliberate differences."""

import os
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from engines import require_newer_engine
from oracle import confinement, differences, files, logs, process
from oracle.case import Case
from oracle.image import image
from oracle.target import RUNTIMES, Outcome, Target
from servers import Bed
from waiting import FULL, wait

ROOT = Path(__file__).resolve().parents[2]
CASES = process.CASES | confinement.CASES | files.CASES | logs.CASES
# Fields that Docker's API names otherwise.
RENAMED = {"pidsLimit": "Pids"}
# Fields that do not reach a container, or that the API of this engine lacks.
COVERED_ELSEWHERE = {
    # The comparison of registries, in the crate `images`.
    *("pull_options", "registry_auth", "os", "architecture"),
    # Other sources of a credential spec.
    *("registry", "config"),
}


@pytest.fixture(scope="module")
def targets(programs: Path) -> Iterator[list[Target]]:
    require_newer_engine("many settings")
    # Servers get crun. CI compares the other runtimes when their sources have changed, and in the full run.
    runtimes = RUNTIMES if FULL or os.getenv("SKEP_BED_EMULATED") else ["crun"]
    with Bed(programs) as bed:
        started = [Target(bed, number, name) for number, name in enumerate(["stock", "docker", *runtimes], 1)]
        for target in started:
            target.start()
        yield started


@pytest.mark.parametrize("name", CASES)
def test_a_container_behaves_as_on_the_engine(targets: list[Target], name: str) -> None:
    case = CASES[name]
    image(case.image)
    chosen = targets[case.beyond_swarm :]
    if os.getenv("SKEP_BED_PACKAGE"):
        # The emulated machine is slow, and it changes nothing between the executor `docker` and its engine.
        chosen = [chosen[0], *targets[2:]]
    with ThreadPoolExecutor() as threads:
        results = list(zip(chosen, threads.map(lambda it: it.run(name, case), chosen), strict=True))
    engine, oracle = results[0]
    assert oracle.ends == case.ends and case.shows in oracle, f"the case is wrong: {oracle} {engine.reason}"

    def is_right(target: Target, outcome: Outcome) -> bool:
        text = differences.expected(name, target.name)
        return outcome == oracle if text is None else outcome != oracle and text in outcome

    wrong = [
        f"{it.name}: {it.reason} {outcome.compared(oracle)}" for it, outcome in results if not is_right(it, outcome)
    ]
    if wrong:
        pytest.fail("\n".join(wrong), pytrace=False)


def test_each_reserved_device_goes_to_one_task(targets: list[Target]) -> None:
    case = Case("ls /dev/gpu*; exec sleep 1000", {"StopSignal": "KILL"}, confinement.gpus(1))
    for target in targets[1:]:
        target.create("gpus", case, replicas=3)

        def devices(target: Target = target) -> list[bytes]:
            tasks = target.tasks("gpus")
            assert sorted(it["Status"]["State"] for it in tasks) == ["pending", "running", "running"]
            return sorted(target.log(it)[0] for it in tasks if it["Status"]["State"] == "running")

        wait("two devices", lambda: devices() == [b"/dev/gpu0\n", b"/dev/gpu1\n"])
        target.call("DELETE", "services/gpus")


def keys(value: object) -> set[str]:
    if isinstance(value, Case):
        return keys([value.spec, value.task])
    if isinstance(value, dict):
        return {*value, *keys(list(value.values()))}
    return {key for item in value for key in keys(item)} if isinstance(value, list) else set()


def missing(fields: list[str], used: set[str]) -> list[str]:
    assert len(fields) > 5
    known = {it.lower() for it in used}
    names = {it: RENAMED.get(it, it).replace("_", "").lower() for it in fields if it not in COVERED_ELSEWHERE}
    return [field for field, name in names.items() if name not in known]


def test_each_field_has_a_case() -> None:
    protocol = "".join((ROOT / f"proto/swarmkit/{it}.proto").read_text() for it in ["specs", "types"])
    messages = re.findall(
        r"^message (?:ContainerSpec|Mount|Privileges|HealthConfig) \{.*?^\}", protocol, re.DOTALL | re.MULTILINE
    )
    fields = re.findall(r"^ *\w[\w.<>, ]* (\w+) = \d+", "\n".join(messages), re.MULTILINE)
    assert len(messages) == 4
    assert not missing(fields, keys(list(CASES.values())) | {"Image"})

    config = (ROOT / "common/archives/src/config.rs").read_text().replace("command:", "cmd:")
    fields = re.findall(r"pub (\w+):", config.split("pub struct ImageConfig")[1].split("\n}")[0])
    # The time of the build has no effect on a container.
    assert not missing(fields, keys([it.image for it in CASES.values()]) | {"Created"})


def test_the_manual_lists_the_differences() -> None:
    assert differences.table() in (ROOT / "docs/containers.md").read_text(), differences.table()
