"""A deploy from another clone, or of another stack, takes nothing away from production."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import Cluster, lines_with
from oracle.image import image
from servers import Bed
from test_daily import IDLE, write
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
    assert lines_with(refusal, "PASSWORD", "KEY", "add --allow-unset") and "honey" not in refusal
    assert "--allow-unset" in project.run("deploy --check", 5)
    on_terminal = "script --quiet --command 'swarmctl deploy' /dev/null"
    assert "Nothing was changed" in shell(project, f"echo n | {on_terminal}")
    assert project.shell("app", "echo $PASSWORD") == "honey"
    for consent in f"echo y | {on_terminal}", "swarmctl deploy --allow-unset":
        shell(project, f"KEY=honey swarmctl deploy; {consent}")
        assert project.shell("app", "echo $PASSWORD") == ""


def test_a_clone_deletes_files_of_a_release_but_no_uploads(project: Project) -> None:
    commit = "git add -A; git -c user.name=a -c user.email=a@example.com commit -qm a"
    write(project, f"services: {{app: {{image: SHELL, volumes: [./uploads:/uploads, ./site:/site], {QUICK}}}}}")
    for name in "uploads/may/photo", "site/index", "site/old/page":
        project.write(name, "honey")
    shell(project, f"git init -q; echo uploads >.gitignore; {commit}")
    project.run("deploy")
    shell(project, f"rm -r uploads/may site/old; echo wax >uploads/test; {commit}")
    for flags in "", "--force", "--upload uploads", "app":
        refusal = project.run(f"deploy {flags}", 1)
        assert lines_with(refusal, "uploads/may/photo", "add --allow-delete") and "site/old" not in refusal
    project.run("cp app:/uploads/may uploads")
    project.run("deploy")
    assert project.shell("app", "ls /site; cat /uploads/may/photo").split() == ["index", "honey"]

    project.run("stack rm")
    shell(project, "rm -r uploads/may")
    assert "uploads/may/photo" in project.run("deploy", 1)
    project.run("deploy --allow-delete")
    assert project.shell("app", "ls /uploads") == "test"


def test_a_clone_empties_no_mounts(project: Project) -> None:
    mounts = "./media:/media:ro, ./key:/key:ro, ./state:/state, ./empty:/empty:ro, ./kept:/kept"
    write(project, f"services: {{app: {{image: SHELL, volumes: [{mounts}], {QUICK}}}}}")
    shell(project, "mkdir media empty kept; echo honey | tee media/photo kept/photo key state")
    project.run("deploy")
    shell(project, "rm -r media/photo key state empty kept")
    refused = lines_with(project.run("deploy", 1), "add --allow-delete")
    assert [line.split()[2] for line in refused] == ["key", "media", "state"]


def test_the_build_of_a_preview_never_reaches_production(project: Project) -> None:
    name = image(IDLE | {"Env": ["PATH=/bin", "CODE=registry"]})

    def preview(code: str) -> None:
        project.write("Dockerfile", f"FROM {image(IDLE)}\nENV CODE={code}\n")
        project.run("deploy --name preview -f compose.yaml -f preview.yaml")
        assert code in project.run("exec preview_app -- env")
        project.run("deploy --name preview -f compose.yaml -f preview.yaml --no-build --check")
        project.run("stack rm --volumes --yes preview")

    project.cluster.manager.use_buildah()
    write(project, f"services: {{app: {{image: '{name}', {QUICK}}}}}")
    project.write("preview.yaml", "services: {app: {build: ., cap_add: [NET_ADMIN]}}")
    project.run("deploy")
    preview("first")
    assert "is up to date" in project.run("deploy")

    project.run(f"image push {name}")
    project.run("deploy")
    preview("second")
    assert "is up to date" in project.run("deploy")
    assert project.shell("app", "echo $CODE") == "first"

    project.run("stack rm")
    preview("third")
    project.run(project.run("deploy", 1).split("`")[1].removeprefix("swarmctl "))
    project.run("deploy")
    assert project.shell("app", "echo $CODE") == "registry"
