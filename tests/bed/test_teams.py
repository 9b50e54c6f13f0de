"""`swarmctl` on the sockets of a team and of readers."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import PROBE_IMAGE, Cluster, lines_with
from host import PROBE, exchange
from servers import Bed
from stacks import create_probe
from test_access import sleepers
from waiting import wait

TEAM, READER = (f"swarmctl --socket /run/{it}.sock" for it in ["shop", "view"])


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with Bed(programs) as bed:
        cluster = Cluster(bed, "oci", 2)
        cluster.manager.settings["SWARM_DOCKER_SOCKET"] = "'/run/shop.sock,stack=shop;/run/view.sock,read-only'"
        cluster.start()
        for stack in "shop", "bank":
            options = f"--label com.docker.stack.namespace={stack} --constraint node.role==worker"
            create_probe(cluster, f"{stack}_web", options)
        cluster.tasks("shop_web")
        cluster.tasks("bank_web")
        yield cluster


def test_a_team_runs_commands_and_copies_files_in_its_stack(cluster: Cluster) -> None:
    user = cluster.manager
    assert user.run(f"echo honey | {TEAM} exec shop_web.1 -- sh -c 'cat; exit 7' || echo $?") == "honey\n7"
    user.run(f"head -c 3000000 /dev/urandom >/run/a; {TEAM} cp /run/a shop_web:/a; {TEAM} cp shop_web:/a /run/b")
    user.run("cmp /run/a /run/b")
    assert lines_with((user.directory / "swarmd.log").read_text(), "EnterTask", "exec sh", "stack=shop")


def test_a_lost_client_of_a_team_leaves_no_process(cluster: Cluster) -> None:
    user, worker = cluster.nodes
    user.start("client", f"{TEAM} exec -n shop_web -- sleep 7701")
    wait("the process", lambda: sleepers(worker) == 1)
    user.kill("client")
    wait("its end", lambda: not sleepers(worker))


def test_a_team_reaches_a_port_in_its_stack(cluster: Cluster) -> None:
    user = cluster.manager
    script = f"echo $$ >/run/client.id; exec {TEAM} port-forward shop_web 0:{PROBE}"
    with subprocess.Popen([*user.enter(), "sh", "-c", script], stdout=subprocess.PIPE, text=True) as client:
        try:
            assert client.stdout
            [port] = re.findall(r"127\.0\.0\.1:(\d+) ", client.stdout.readline())
            with user.connect("127.0.0.1", int(port)) as connection:
                assert exchange(connection, 300_000).task == cluster.tasks("shop_web")[0].id
        finally:
            user.run("kill $(cat /run/client.id)", check=False)


def test_a_team_sees_only_its_stack_and_a_reader_only_the_use(cluster: Cluster) -> None:
    user, other = cluster.manager, cluster.tasks("bank_web")[0]
    for name in "bank_web", other.id:
        assert "not found" in user.run(f"{TEAM} exec {name} -- sh", check=False)
    for command in "exec shop_web -- sh", "cp shop_web:/etc/passwd /run/c":
        assert "read-only" in user.run(f"{READER} {command}", check=False)
    for client, tasks in (TEAM, ["shop_web.1"]), (READER, ["bank_web.1", "shop_web.1"]):
        assert user.run(f"{client} stats --format '{{{{.Task}}}}'").split() == tasks
        assert "only for exec" in user.run(f"{client} cluster join-token manager", check=False)


def test_a_deploy_adopts_nothing_that_a_team_has_prepared(cluster: Cluster) -> None:
    user, team = cluster.manager, "docker --host unix:///run/shop.sock"
    user.path("/run/blog.yaml").write_text(
        "version: '3.8'\n"
        f"services: {{db: {{image: '{PROBE_IMAGE}', volumes: ['data:/data'], deploy: {{replicas: 0}}}}}}\n"
        "volumes: {data: }\n"
    )
    create = f"{team} network create --driver overlay"
    forged = user.run(f"{create} --label com.docker.stack.namespace=blog blog_default 2>&1", check=False)
    assert "cannot be" in forged
    user.run(f"{create} blog_default")
    assert "failed to create network" in cluster.docker("stack deploy -c /run/blog.yaml blog 2>&1", check=False)
    refusal = user.run("swarmctl deploy -f /run/blog.yaml --name blog 2>&1", check=False)
    assert lines_with(refusal, "blog_default", "stack shop", "external"), refusal

    user.run(f"{team} service create -d --name spy --replicas 0 --mount src=shop_eu_data,dst=/data {PROBE_IMAGE}")
    refusal = user.run("swarmctl deploy -f /run/blog.yaml --name shop_eu 2>&1", check=False)
    assert lines_with(refusal, "shop_eu_data", "spy", "stack shop"), refusal
    assert not lines_with(cluster.docker("service ls"), "(blog|shop_eu)_db")

    user.run(f"{team} network rm blog_default")
    for _ in "created", "kept":
        user.run("swarmctl deploy -f /run/blog.yaml --name blog")
