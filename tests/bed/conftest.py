"""Options and fixtures. The tests of one module share a cluster."""

import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import Cluster
from servers import Bed
from stacks import Lab
from waiting import DEADLINE, FULL

# Most modules test the network, which both executors share. So only the long runs repeat them with `docker`.
KINDS = "oci,docker" if FULL or os.getenv("SKEP_BED_EMULATED") else "oci"
# The limit in seconds for a test, and again for its setup and for its teardown.
TEST_LIMIT = DEADLINE * (40 if FULL else 10)
TASKS = """
for service in $(timeout 5 docker service ls --quiet); do
    timeout 5 docker service ps --no-trunc --format '{{.Name}} {{.ID}} {{.Node}} {{.CurrentState}} {{.Error}}' $service
    timeout 2 docker service logs --tail 3 $service 2>&1 || true
done
"""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--programs", type=Path, help="directory with swarmd and swarmctl")
    parser.addoption("--kinds", help="kinds of node, of oci, docker and stock; by default those of each module")
    parser.addoption("--keep", action="store_true", help="after a failure, keep the servers running until Ctrl-C")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "kind" in metafunc.fixturenames:
        wanted = metafunc.config.option.kinds or getattr(metafunc.module, "KINDS", KINDS)
        # A module that compares two kinds has no meaning with others.
        names = getattr(metafunc.module, "ONLY_KINDS", wanted)
        # pytest keeps a fixture only while its parameter is the identical object.
        kinds = map(sys.intern, names.split(","))
        metafunc.parametrize("kind", list(kinds), indirect=True, scope="module")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    # These modules are long. As the last ones, they would run alone while the other processes have nothing to do.
    long = "test_compose.py", "test_journey.py", "test_postgres.py", "test_volumes.py"
    items.sort(key=lambda item: item.path.name not in long)


def limit_time() -> Iterator[None]:
    """Interrupts any wait when the time is up. It repeats that, because the clean-up of a test may wait too."""
    signal.signal(signal.SIGALRM, lambda *_: pytest.fail(f"the test did not end within {TEST_LIMIT:.0f} s"))
    signal.setitimer(signal.ITIMER_REAL, TEST_LIMIT, DEADLINE)
    yield
    signal.setitimer(signal.ITIMER_REAL, 0)


pytest_runtest_setup = pytest_runtest_call = pytest_runtest_teardown = pytest.hookimpl(hookwrapper=True)(limit_time)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> None:
    if call.excinfo and Bed.running:
        bed = Bed.running[-1]
        item.add_report_section(call.when, "log", bed.logs("node*/*.log"))
        item.add_report_section(call.when, "consoles", bed.logs("switch/*-console.log"))
        for manager in (it for it in bed.servers if it.name == "node1"):
            item.add_report_section(call.when, "tasks", manager.run(TASKS, check=False))


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    # A run that exceeds its time limit never prints its summary.
    if report.failed:
        print(f"\n{report.nodeid} failed:\n{report.longreprtext}", flush=True)


def pytest_exception_interact(node: pytest.Item, report: pytest.TestReport) -> None:
    if node.config.option.keep and Bed.running:
        print(f"\nEnter a server with {Bed.running[-1].directory}/NAME/enter", flush=True)
        signal.pause()


@pytest.fixture(scope="module")
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="session")
def programs(pytestconfig: pytest.Config) -> Path:
    return Path(pytestconfig.option.programs)


@pytest.fixture
def bed(programs: Path) -> Iterator[Bed]:
    """A bed without nodes, for one test."""
    with Bed(programs) as bed:
        yield bed


@pytest.fixture(scope="module")
def booted(programs: Path, kind: str) -> Iterator[Cluster]:
    """The servers of `cluster`, before their daemons start."""
    with Bed(programs) as bed:
        yield Cluster(bed, kind)


@pytest.fixture(scope="module")
def cluster(booted: Cluster) -> Cluster:
    return booted.start()


@pytest.fixture(scope="module")
def lab(cluster: Cluster) -> Lab:
    return Lab(cluster)
