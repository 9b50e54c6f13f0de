"""A laptop builds with buildx on containerd's image store, the default of Docker 29. Compose builds the same files."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import Cluster, lines_with
from compose.targets import COMPOSE
from engines import require_newer_engine
from laptops import Checkout
from oracle.image import image
from servers import Bed
from waiting import wait

BUSYBOX = {"Cmd": ["sleep", "9999"], "StopSignal": "SIGKILL", "Env": ["PATH=/bin"]}
# The build of conda-forge reports no version, and Compose asks for one.
PLUGIN = f"""#!/bin/sh
[ "$1" = docker-cli-plugin-metadata ] || exec {COMPOSE.with_name("docker-buildx")} "$@"
echo '{{"SchemaVersion": "0.1.0", "Vendor": "Docker Inc.", "Version": "v0.34.1"}}'
"""
BASE = """
FROM --platform=linux/amd64 {image} AS files
FROM scratch
ARG TARGETARCH
COPY --from=files / /
COPY $TARGETARCH /architecture
ENV PATH=/bin
STOPSIGNAL SIGKILL
CMD ["sleep", "9999"]
"""
APP = """
FROM base
RUN --mount=type=ssh test -S "$SSH_AUTH_SOCK" && echo has-agent >/agent
"""


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    require_newer_engine("containerd's image store")
    with Bed(programs) as bed:
        cluster = Cluster(bed, "oci+docker+oci")
        cluster.nodes[2].path("/opt/swarmd").write_text(f'#!/bin/sh\nexec linux32 {programs}/swarmd "$@"\n')
        cluster.nodes[2].run("chmod +x /opt/swarmd")
        cluster.nodes[2].settings["PATH"] = f"/opt:{bed.search_path}"
        plugin = bed.client.path("/run/.docker/cli-plugins/docker-buildx")
        plugin.parent.mkdir(parents=True)
        plugin.write_text(PLUGIN)
        plugin.chmod(0o755)
        bed.client.start_dockerd("--feature containerd-snapshotter")
        cluster.start()
        assert "containerd.snapshotter" in wait("the engine", lambda: bed.client.run("docker info"))
        yield cluster


def test_two_architectures_a_base_service_and_an_ssh_key_build_as_under_compose(cluster: Cluster) -> None:
    checkout = Checkout(cluster, "hive", "ci", "deployer")
    build = {"context": "app", "ssh": ["default=key"], "additional_contexts": {"base": "service:base"}}
    services = {
        "base": {"build": ".", "scale": 0},
        "app": {"build": build, "deploy": {"mode": "global", "update_config": {"monitor": "1ms"}}},
        "pulled": {"image": image(BUSYBOX), "build": "empty"},
    }
    checkout.write("compose.yaml", {"services": services})
    checkout.write("Dockerfile", BASE.format(image=image(BUSYBOX)))
    checkout.write("app/Dockerfile", APP)
    checkout.shell("mkdir empty; echo amd64 >amd64; echo 386 >386; ssh-keygen -q -t ed25519 -N '' -f key")
    checkout.shell(f"{COMPOSE} up --detach")
    expected = checkout.shell(f"{COMPOSE} exec -T app cat /agent /architecture </dev/null").split()
    checkout.shell(f"{COMPOSE} down --rmi all")

    assert lines_with(checkout.run("deploy --quiet"), "is not built", "empty/Dockerfile")
    tasks = cluster.tasks("hive_app")
    found = [[task.path(file).read_text().strip() for file in ("/agent", "/architecture")] for task in tasks]
    assert found == [expected, expected, ["has-agent", "386"]]
    assert "is up to date" in checkout.run("deploy --quiet")
