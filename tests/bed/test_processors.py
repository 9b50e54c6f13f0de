"""One image name on nodes with different processors. A node under `linux32` reports i686, and still runs our programs."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import PROBE_IMAGE, Cluster, lines_with
from host import PROBE
from servers import Bed
from waiting import wait

DOCKERFILE = f"""
FROM --platform=linux/amd64 {PROBE_IMAGE} AS files
FROM scratch
ARG TARGETARCH
# The cache of buildah ignores the platform, so the first step must differ.
COPY $TARGETARCH /word
COPY --from=files / /
ENV TASK=$TARGETARCH
CMD ["/usr/bin/python3", "-S", "/probe.py"]
"""


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with Bed(programs) as bed:
        cluster = Cluster(bed, "oci", 3)
        cluster.nodes[2].path("/opt/swarmd").write_text(f'#!/bin/sh\nexec linux32 {programs}/swarmd "$@"\n')
        cluster.nodes[2].run("chmod +x /opt/swarmd")
        cluster.nodes[2].settings["PATH"] = f"/opt:{bed.search_path}"
        cluster.manager.use_buildah()
        yield cluster.start()


def deploy(cluster: Cluster, stack: str, files: str, check: bool = True, **more: object) -> str:
    """Deploys a global service. Its build fails for the processors that `files` does not name."""
    manager = cluster.manager
    manager.run(
        f"rm -rf /run/{stack}; mkdir /run/{stack}; cd /run/{stack}; for name in {files}; do echo $name >$name; done"
    )
    service = {"build": ".", "deploy": {"mode": "global", "update_config": {"monitor": "1ms"}}, **more}
    manager.path(f"/run/{stack}/compose.yaml").write_text(json.dumps({"services": {"app": service}}))
    manager.path(f"/run/{stack}/Dockerfile").write_text(DOCKERFILE)
    return manager.run(f"cd /run/{stack}; swarmctl deploy --quiet 2>&1", check)


def answers(cluster: Cluster, service: str, count: int) -> list[str]:
    return [wait("an answer", lambda: task.ask("127.0.0.1", PROBE).task) for task in cluster.tasks(service, count)]  # noqa: B023 (it is called at once)


def test_each_node_runs_the_build_for_its_processor_or_is_named(cluster: Cluster) -> None:
    assert lines_with(deploy(cluster, "hive", "amd64"), "not built for linux/386", "node3", "has failed")
    assert answers(cluster, "hive_app", 2) == ["amd64", "amd64"]

    assert "not built" not in deploy(cluster, "hive", "amd64 386")
    assert answers(cluster, "hive_app", 3) == ["amd64", "amd64", "386"]
    assert lines_with(cluster.manager.run("swarmctl image ls"), "hive-app:latest", "linux/386,linux/amd64")
    assert "hive is up to date" in deploy(cluster, "hive", "amd64 386")

    # A laptop that cannot build for a node takes no task from it.
    assert lines_with(deploy(cluster, "hive", "amd64", check=False), "needs linux/386 for node3")
    assert lines_with(deploy(cluster, "hive", "amd64", platform="linux/amd64"), "node3", "names other platforms")
    assert answers(cluster, "hive_app", 2) == ["amd64", "amd64"]
    cluster.manager.run("swarmctl stack rollback hive")
    assert answers(cluster, "hive_app", 3) == ["amd64", "amd64", "386"]


@pytest.mark.slow
def test_an_archive_with_several_processors_becomes_one_image(cluster: Cluster) -> None:
    manager = cluster.manager
    manager.run("mkdir /run/pair; cd /run/pair; echo a >amd64; echo b >386")
    manager.path("/run/pair/Dockerfile").write_text(DOCKERFILE)
    manager.run("buildah build -q --platform linux/amd64,linux/386 --manifest pair /run/pair")
    manager.run("buildah manifest push -q --all pair oci-archive:/run/pair.tar")
    manager.run(
        "swarmctl image push --as pair /run/pair.tar; swarmctl service create -d --mode global --name pair pair"
    )
    assert answers(cluster, "pair", 3) == ["amd64", "amd64", "386"]
    manager.run("buildah build -q --platform linux/386 -t single /run/pair")
    assert lines_with(manager.run("swarmctl image push single 2>&1"), "does not run on", "node1", "node2")


@pytest.mark.slow
def test_a_base_image_for_one_processor_leaves_the_others_out(cluster: Cluster) -> None:
    build = {"context": ".", "dockerfile_inline": f"FROM --platform=linux/amd64 {PROBE_IMAGE}\nENV TASK=only\n"}
    assert lines_with(deploy(cluster, "only", "none", build=build), "not built for linux/386", "node3")
    assert answers(cluster, "only_app", 2) == ["only", "only"]
