"""Today's daemon uses what the release b79b17d2 has stored. tests/releases/record describes that cluster."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import Node, lines_with
from receivers import Hooks
from registry import HERE
from servers import Bed
from waiting import wait

STORED = "/var/lib/stored"


@pytest.fixture(scope="module")
def node(programs: Path) -> Iterator[Node]:
    with Bed(programs) as bed:
        node = Node(bed, 1, "oci").boot()
        node.run(f"mkdir {STORED}; tar -C {STORED} -xf {HERE.parent}/releases/b79b17d2.tar.gz")
        node.settings |= {"SWARM_STATE_DIR": f"{STORED}/state", "SWARM_HOSTNAME": "kept"}
        node.settings |= {"SWARM_LISTEN_REMOTE_API": "127.0.0.1:2", "SWARM_EXECUTOR": "oci"}
        node.start_swarmd()
        wait("a task", lambda: read(node, "db", "/data/table") == "row", pause=0.5)
        yield node


def read(node: Node, service: str, path: str) -> str:
    return node.run(f"swarmctl exec {service} /busybox cat {path}")


def test_the_state_gets_a_format_that_older_releases_refuse(node: Node) -> None:
    assert node.run(f"tar -xOf {HERE.parent}/releases/b79b17d2.tar.gz state/format") == "3"
    assert int(node.run(f"cat {STORED}/state/format")) > 3


def test_a_key_keeps_its_role_and_its_audit_trail(node: Node) -> None:
    as_deployer = f"SWARM_KEY=$(cat {STORED}/deployer.key) swarmctl"
    assert wait("the port", lambda: node.run(f"{as_deployer} service ls --format '{{{{.Name}}}}'")) == "shop_app"
    assert lines_with(node.run("swarmctl audit --user deployer"), "CreateConfig", "shop_note")


def test_a_receiver_gets_messages(node: Node) -> None:
    hooks = Hooks(node)
    node.run("swarmctl notify test hook")
    assert "test" in [body["status"] for body in hooks.bodies("stored")]


def test_the_logs_of_a_removed_service_are_retained(node: Node) -> None:
    assert "farewell" in node.run("swarmctl service logs gone")


def test_the_proxy_gets_the_certificate(node: Node) -> None:
    line = node.run(f"sed -n 2p {STORED}/site.crt")
    wait("the routes", lambda: node.run(f"grep -rlF '{line}' /run/skep-https*"))


def test_an_upload_is_updated_and_keeps_what_its_task_has_written(node: Node) -> None:
    assert wait("the task", lambda: read(node, "site_app", "/pages/index")) == "uploaded"
    node.run(f"cd {STORED}/site; echo changed >pages/index; swarmctl deploy")
    assert read(node, "site_app", "/pages/index /pages/comment").split() == ["changed", "written"]


def test_a_volume_of_the_export_is_imported(node: Node) -> None:
    node.run(f"tar -xOf {STORED}/export.tar volumes/ledger.tar | swarmctl volume import --node kept copy")
    assert node.run(f"cat {STORED}/state/worker/volumes/copy/entry") == "second"


def test_the_standby_takes_over(node: Node) -> None:
    wait("the loss of the primary", lambda: lines_with(node.run("swarmctl node ls"), "lost", "Down"), pause=1)
    node.run("swarmctl volume failover --yes ledger")
    assert wait("the task", lambda: read(node, "books", "/data/entry"), pause=0.5) == "second"
