"""A deploy from another clone, or of another stack, takes nothing away from production."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import Cluster, lines_with
from servers import Bed
from test_daily import write
from test_deploy import Project, project

__all__ = ["project"]

QUICK = "deploy: {update_config: {monitor: 1ms}}"


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with Bed(programs) as bed:
        yield Cluster(bed, "oci", size=1).start()


def shell(project: Project, script: str) -> str:
    return project.cluster.manager.run(f"cd {project.directory}; {script}")


def test_a_clone_without_dotenv_empties_no_password(project: Project) -> None:
    write(project, f"services: {{app: {{image: SHELL, environment: [PASSWORD=$KEY], {QUICK}}}}}")
    dotenv = project.write(".env", "KEY=honey\n")
    project.run("deploy")
    dotenv.unlink()
    refusal = project.run("deploy", 1)
    assert lines_with(refusal, "PASSWORD", "KEY", "--allow-unset") and "honey" not in refusal
    assert "--allow-unset" in project.run("deploy --check", 5)
    on_terminal = "script --quiet --command 'swarmctl deploy' /dev/null"
    assert "Nothing was changed" in shell(project, f"echo n | {on_terminal}")
    assert project.shell("app", "echo $PASSWORD") == "honey"
    for consent in f"echo y | {on_terminal}", "swarmctl deploy --allow-unset":
        shell(project, f"KEY=honey swarmctl deploy; {consent}")
        assert project.shell("app", "echo $PASSWORD") == ""
