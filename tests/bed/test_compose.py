"""A project does the same under `swarmctl deploy` as under Docker Compose, except for a list of deliberate differences.

The table has the results of Compose. One test proves them on an engine, and another one demands them of a cluster.
"""

import json
import os
import re
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import cast

import pytest
from compose import keys, manual
from compose.probes import Probe, Stage
from compose.stages import Project, Run
from compose.table import CASES, ON_SKEP
from compose.targets import COMPOSE, Engine, Skep, Target
from servers import Bed
from waiting import DEADLINE

KINDS = "oci"
MANUAL = Path(__file__).resolve().parents[2] / "docs/compose-keys.md"
STEPS = [pytest.param(name, stage, id=f"{name}-{stage}") for name, case in CASES.items() for stage in case.stages()]
# Each CI run has these cases. The others are slow tests.
SAMPLE = {
    *("named-volume", "image-volume", "host-directory", "host-root", "written-settings", "awaited-one-shot"),
    *("names", "open-ports", "variables", "secrets-and-configs", "built-image", "refuses-volumes-from"),
}
assert CASES.keys() >= SAMPLE
STEPS_ON_SKEP = [
    pytest.param(*step.values, id=step.id, marks=[] if step.values[0] in SAMPLE else [pytest.mark.slow])
    for step in STEPS
]

Projects = dict[str, Project]


def run_selected(
    request: pytest.FixtureRequest, start: Callable[[Bed], Target], differences: dict[str, list[Probe]]
) -> Iterator[Projects]:
    """Runs the cases and stages of the selected tests. The servers have ended when the tests read the reports."""
    tests = [it for it in request.session.items if isinstance(it, pytest.Function)]
    steps = [it.callspec.params for it in tests if request.fixturename in it.fixturenames and it.path == request.path]
    names = dict.fromkeys(str(step["name"]) for step in steps)
    last = max(cast(Stage, step["stage"]) for step in steps)
    projects = {name: Project(name, CASES[name], CASES[name].all_probes(differences.get(name, []))) for name in names}
    with Bed(request.getfixturevalue("programs")) as bed:
        run = Run(start(bed), list(projects.values()))
        for stage in Stage:
            if stage > last:
                break
            # Each stage gets the time limit of a test.
            signal.alarm(int(10 * DEADLINE))
            began = time.monotonic()
            try:
                run.enter(stage)
            except (OSError, AssertionError) as error:
                for project in projects.values():
                    project.obstacle = project.reports[stage] = f"the stage {stage} failed: {error!r}\n{bed.logs()}"
                break
            wrong = [name for name, project in projects.items() if project.reports.get(stage)]
            print(f"{stage}: {time.monotonic() - began:.0f} s, wrong: {wrong}", flush=True)
            if wrong and request.config.option.keep:
                yield projects
                return
    yield projects


@pytest.fixture(scope="module")
def on_engine(request: pytest.FixtureRequest) -> Iterator[Projects]:
    yield from run_selected(request, Engine, {})


@pytest.fixture(scope="module")
def on_skep(request: pytest.FixtureRequest, kind: str) -> Iterator[Projects]:
    yield from run_selected(request, lambda bed: Skep(bed, kind), ON_SKEP)


def check(project: Project, stage: Stage) -> None:
    if report := project.reports.get(stage, project.obstacle or "the stage was not reached"):
        pytest.fail(report, pytrace=False)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "stage"), STEPS)
def test_on_the_engine(on_engine: Projects, name: str, stage: Stage) -> None:
    check(on_engine[name], stage)


@pytest.mark.parametrize(("name", "stage"), STEPS_ON_SKEP)
def test_on_skep(on_skep: Projects, name: str, stage: Stage) -> None:
    check(on_skep[name], stage)


@pytest.mark.slow
def test_the_schema_has_each_key_of_the_specification() -> None:
    specified, known = keys.of_compose(COMPOSE), keys.of_skep()
    # Skep does not look below these keys. `external.name` is an old form of `name`.
    opaque = {"models", *(f"services.*.{it}" for it in ("blkio_config", "develop", "models", "provider"))}
    opaque |= {key for key in known if key.endswith(".external")}
    assert len(specified) > 300
    assert not specified - known - keys.with_children(opaque, specified)


def test_each_key_has_a_case() -> None:
    found = manual.coverage()
    assert "services.*.ports.host_ip" in found.compared
    assert not sorted(found.missing)


def test_the_cases_name_only_paths_that_each_server_has_for_itself() -> None:
    files = json.dumps([it.file() for case in CASES.values() for it in (case, *case.before.values())])
    paths = re.findall(r'"(/[^":]*):/', files) + re.findall(r'"(?:source|device)": "(/[^"]*)', files)
    assert "/opt/device" in paths
    assert sorted(path for path in paths if not path.startswith(("/opt/", "/var/run/"))) == ["/", "/dev/zero"]


def test_the_manual_has_the_table_of_keys() -> None:
    if os.getenv("SKEP_UPDATE_DOCS") == "1":
        MANUAL.write_text(manual.page())
    assert MANUAL.read_text() == manual.page(), "run this test with SKEP_UPDATE_DOCS=1"
