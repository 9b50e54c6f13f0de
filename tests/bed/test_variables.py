"""With variables in the cluster, a clean clone deploys, and no output or viewer gets their values."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import Cluster, lines_with
from laptops import Checkout
from oracle.image import image
from servers import Bed
from test_daily import IDLE

VALUES = "(beeswax|propolis|nectar|honeycomb)"


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with Bed(programs) as bed:
        yield Cluster(bed, "oci", size=1).start()


def clone(cluster: Cluster, user: str, role: str) -> Checkout:
    checkout = Checkout(cluster, "shop", user, role)
    app = {
        "image": image(IDLE),
        "command": "sh -c 'sleep 1000; echo ${ARGUMENT:?}'",
        "environment": {"URL": "db://${PASSWORD}@db"},
        "labels": {"note": "${ARGUMENT}"},
        "env_file": "conf/app.env",
        "secrets": ["key"],
        "volumes": ["/etc/localtime:/etc/localtime:ro"],
        "deploy": {"update_config": {"monitor": "1ms"}},
    }
    checkout.write("compose.yaml", {"services": {"app": app}, "secrets": {"key": {"file": "key.txt"}}})
    return checkout


def test_a_clean_clone_deploys_with_stored_variables(cluster: Cluster) -> None:
    first, pipeline = clone(cluster, "alice", "admin"), clone(cluster, "ci", "deployer")
    viewer = clone(cluster, "bob", "viewer")
    first.write(".env", "PASSWORD=beeswax\nARGUMENT=nectar\n")
    first.write("conf/app.env", "TOKEN=propolis\n")
    first.write("key.txt", "pollen")
    first.run("deploy")
    assert "ARGUMENT needs a value" in pipeline.run("deploy", 1)
    outputs = [first.run("env import"), pipeline.run("deploy --check"), pipeline.run("env ls")]
    assert lines_with(outputs[-1], "TOKEN", "conf/app.env")

    outputs += [pipeline.shell("echo honeycomb | swarmctl env set ARGUMENT"), pipeline.run("env set TOKEN=honeycomb2")]
    outputs.append(first.run("env import </dev/null", 2))
    assert lines_with(outputs[-1], "other values for ARGUMENT, TOKEN")
    plan = first.run("deploy")
    assert lines_with(plan, "use", "ARGUMENT", "from the cluster") and len(lines_with(plan, "change +variable")) == 2
    assert (
        first.run("exec -n app -- sh -c 'echo $URL $TOKEN $(cat /run/secrets/key)'")
        == "db://beeswax@db honeycomb2 pollen"
    )
    assert lines_with(viewer.run("stack history"), "ARGUMENT, TOKEN")
    assert lines_with(pipeline.shell("PASSWORD=other swarmctl deploy --check", 5), "PASSWORD", "from the shell")

    reads = ["service inspect app", "stack ps", "stack history", "env ls"]
    outputs += [plan, *(viewer.run(f"{command} --format json") for command in reads)]
    outputs += [cluster.manager.run("swarmctl audit --all; swarmctl secret ls"), cluster.bed.logs("node1/*.log")]
    assert not lines_with("\n".join(outputs), VALUES + "2?")
    for command in "env ls --values", "env set A=1", "env rm TOKEN":
        assert "deployer" in viewer.run(command, 1)

    pipeline.run("deploy --force")
    pipeline.run("env rm PASSWORD")
    assert "--allow-unset" in pipeline.run("deploy", 1)
    assert "variables stay" in first.run("stack rm")
    cluster.power_cycle()
    cluster.wait_ready()
    assert lines_with(cluster.manager.run("swarmctl env ls --name shop --values"), "TOKEN", "honeycomb2")
    assert "TOKEN" not in cluster.manager.run("swarmctl stack rm --volumes --yes shop; swarmctl env ls --name shop")
