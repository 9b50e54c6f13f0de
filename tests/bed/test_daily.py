"""The daily work with a Compose file that knows nothing of Skep: releases, uploads, and the commands around a deploy."""

import shutil
import textwrap
import uuid
from functools import partial

import pytest
from cluster import PROBE_IMAGE, Cluster, lines_with
from oracle.case import Json
from oracle.image import image
from registry import registry_storage
from servers import REGISTRY
from test_deploy import Project, project
from waiting import Load, wait

__all__ = ["project"]

KINDS = "oci"

IDLE: Json = {"Cmd": ["sleep", "1000"], "StopSignal": "SIGKILL", "Env": ["PATH=/bin"]}
WITH_VOLUME: Json = IDLE | {"Volumes": {"/store": {}}}


def write(project: Project, text: str) -> None:
    text = textwrap.dedent(text).replace("DATABASE", image(WITH_VOLUME)).replace("SHELL", image(IDLE))
    project.write("compose.yaml", text.replace("PROBE", PROBE_IMAGE))


def test_no_request_fails_in_a_good_or_a_bad_release(project: Project) -> None:
    file = """
        services:
          web:
            image: PROBE
            command: sh -c 'exec python3 -S /probe.py'
            ports: [8110:7000]
            healthcheck: {test: sleep 0.5, interval: 1s}
    """
    write(project, file)
    project.run("deploy")
    with Load(partial(project.cluster.client.ask, project.cluster.manager.address, 8110)):
        write(project, file.replace("exec python3", "true; exec python3"))
        assert "side by side in release_web" in project.run("deploy")
        write(project, file.replace("exec python3", "exit 3; python3"))
        assert lines_with(project.run("deploy", 4), "release_web", "up, 1 of 1 tasks, revision 2")


def test_a_stack_stops_and_runs_commands_by_short_names(project: Project) -> None:
    file = "services: {db: {image: DATABASE, environment: [V=1]}, web: {image: SHELL, environment: [V=1]}}"
    write(project, file)
    project.run("deploy --check", 5)
    project.run("deploy")
    project.run("deploy --check")
    project.run("exec db -- sh -c 'echo honey >/store/row'")

    project.run("stack stop")
    assert lines_with(project.run("service ls"), "names_db", "0/0")
    assert "honey" in project.run("run db -- sh -c 'cat /store/row; exit 7'", 7)
    assert set(project.objects("services")) == {"names_db", "names_web"}
    project.run("stack start db")

    write(project, file.replace("V=1", "V=2"))
    project.run("deploy web")
    assert [project.shell(name, "echo $V") for name in ("db", "web")] == ["1", "2"]
    [task] = project.cluster.tasks("names_db")
    project.run("stack restart db")
    assert project.cluster.tasks("names_db") != [task] and project.shell("db", "cat /store/row") == "honey"

    project.run("stack rm --volumes </dev/null", 2)
    assert lines_with(project.run("volume ls"), "names_db.store.1", "in use")
    project.run("stack rm --volumes --yes")
    assert "names_" not in project.run("volume ls")


@pytest.mark.slow
def test_a_deploy_and_its_rollback_keep_what_the_service_has_written_to_its_settings(project: Project) -> None:
    def seen() -> list[str]:
        return project.shell("app", "cat /conf/a /conf/b /conf/own").split()

    for name in "a", "b":
        project.write(f"conf/{name}", "1\n")
    project.write("pg/PG_VERSION", "17\n")
    write(project, "services: {app: {image: SHELL, volumes: [./conf:/conf, ./pg:/pg]}}")
    assert lines_with(project.run("deploy"), "warning", "pg holds a database")
    assert project.shell("app", "ls /pg; echo service | tee /conf/b >/conf/own") == ""

    project.write("conf/a", "2\n")
    assert lines_with(project.run("deploy"), "copy", "conf/a")
    assert seen() == ["2", "service", "service"]
    project.run("stack rollback")
    assert seen() == ["1", "service", "service"]
    project.write("conf/b", "2\n")
    assert "both you and the service have changed" in project.run("deploy", 1)
    assert seen() == ["1", "service", "service"]
    project.run("deploy --upload conf")
    assert seen() == ["2", "2", "service"]


@pytest.mark.slow
def test_only_pull_follows_a_tag_and_a_rollback_is_exact(project: Project) -> None:
    tags, tag = registry_storage() / "docker/registry/v2/repositories/oracle/_manifests/tags", uuid.uuid4().hex

    def release(version: int) -> None:
        name = image(IDLE | {"Env": ["PATH=/bin", f"V={version}"]})
        shutil.copytree(tags / name.rpartition(":")[2], tags / tag, dirs_exist_ok=True)

    write(project, f"services: {{app: {{image: '{REGISTRY}/oracle:{tag}'}}}}")
    release(1)
    try:
        project.run("deploy")
        project.run("deploy --pull --check")
        release(2)
        project.run("deploy --check")
        project.run("deploy --pull")
        assert project.shell("app", "echo $V") == "2"
        project.run("stack rollback")
        assert project.shell("app", "echo $V") == "1"
    finally:
        shutil.rmtree(tags / tag)


@pytest.mark.slow
def test_only_a_written_directory_waits_for_a_dead_node(cluster: Cluster, project: Project) -> None:
    file = """
        x-any: &any {image: SHELL, deploy: {placement: {constraints: [node.role == worker]}}}
        services:
          reader: {<<: *any, volumes: [./read:/conf]}
          writer: {<<: *any, volumes: [./written:/conf]}
    """
    for name in "read", "written":
        project.write(f"{name}/a", "honey")
    write(project, file)
    cluster.docker("node update --availability pause node3")
    project.run("deploy")
    cluster.docker("node update --availability active node3")
    project.shell("writer", "echo comb >/conf/own")
    wait("the record", lambda: lines_with(project.run("volume ls"), "node_local.written", "in use"))
    dead = cluster.nodes[1]
    dead.cut_power()
    wait("the new task", lambda: lines_with(project.run("service ps reader"), "node3 +Running +Running"))
    assert project.shell("reader", "cat /conf/a") == "honey"
    wait("the reason", lambda: "node2, which is down" in project.run("service ps --no-trunc writer"))
    dead.boot().start_engine()
    dead.start_swarmd()
    assert wait("the data", lambda: project.shell("writer", "cat /conf/own")) == "comb"


@pytest.mark.slow
@pytest.mark.parametrize(
    "docker",
    [
        "echo no daemon >&2; exit 1",
        """case $1 in
             *version) echo podman version 5 ;;
             save) for image; do :; done; exec buildah push --quiet $image docker-archive:/dev/stdout ;;
             *) exec buildah "$@" ;;
           esac""",
    ],
    ids=["no daemon", "podman"],
)
def test_secrets_caches_and_checks_work_with_any_builder(project: Project, docker: str) -> None:
    manager = project.cluster.manager
    manager.use_buildah()
    project.write("bin/docker", f"#!/bin/sh\n{docker}\n").chmod(0o755)
    project.write(".env", "TOKEN=honey\n")
    copy = "RUN --mount=type=secret,id=token cat /run/secrets/token >/token"
    project.write("Dockerfile", f"FROM {image(IDLE)}\n{copy}\nHEALTHCHECK --interval=1s CMD echo >/checked\n")
    file = f"""
        services: {{app: {{build: {{context: ., secrets: [token], cache_from: ["{REGISTRY}/cache:1"]}}}}}}
        secrets: {{token: {{environment: TOKEN}}}}
    """
    write(project, file)
    manager.run(f"cd {project.directory}; env -u SKEP_BUILDER PATH=$PWD/bin:$PATH swarmctl deploy")
    assert project.shell("app", "cat /token /checked") == "honey"


@pytest.mark.slow
def test_a_program_that_first_writes_at_its_end_keeps_its_state(project: Project) -> None:
    project.write("data/settings", "honey")
    file = """
        services:
          app:
            image: PROBE
            command: sh -c 'cat /data/dump >/seen; trap "echo saved >/data/dump; exit" TERM; sleep 1000 & wait'
            volumes: [./data:/data]
            healthcheck: {test: "true", interval: 1s}
    """
    write(project, file)
    project.run("deploy")
    project.run("stack restart")
    assert project.shell("app", "cat /seen") == "saved"
