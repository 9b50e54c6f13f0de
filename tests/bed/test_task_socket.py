"""The socket that a task gets for a mount of /var/run/docker.sock."""

import json
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cluster import ENGINE, Cluster, Task, request
from servers import Bed
from stacks import create_probe
from waiting import DEADLINE, wait

MOUNT = "--mode global --mount type=bind,src=/var/run/docker.sock,dst=/api.sock,readonly"
INSPECT = """import socket, sys
api = socket.socket(socket.AF_UNIX)
api.connect("/api.sock")
api.send(f"GET /containers/{sys.argv[1]}/json HTTP/1.0".encode() + bytes([13, 10, 13, 10]))
print(api.makefile().read())"""


def call(task: Task, path: str, body: str | None = None) -> Any:
    """Returns the answer of the socket in a task, or the text of its refusal."""
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(DEADLINE)
    connection.connect(str(task.path("/api.sock")))
    try:
        return request(connection, path, body)
    except AssertionError as refusal:
        return str(refusal)


@pytest.fixture(scope="module")
def cluster(programs: Path, kind: str) -> Iterator[Cluster]:
    with Bed(programs) as bed:
        cluster = Cluster(bed, kind, 2).start()
        create_probe(cluster, "full", MOUNT)
        create_probe(cluster, "reader", f"{MOUNT} --container-label skep.docker-socket=read-only")
        yield cluster


def test_a_task_gets_the_cluster_on_a_manager_and_only_its_node_on_a_worker(cluster: Cluster) -> None:
    on_manager, on_worker = cluster.tasks("full")
    assert call(on_manager, "/secrets/create", json.dumps({"Name": "made", "Data": "YQ=="}))["ID"]
    assert "not a swarm manager" in call(on_worker, "/services")
    assert f"/{on_worker.name}" in [it["Names"][0] for it in call(on_worker, "/containers/json")]
    for node in cluster.nodes:
        has_host_socket = node.path(ENGINE).exists()
        assert has_host_socket == node.has_engine
        assert not has_host_socket or "Skep" not in node.api("version", ENGINE)["Platform"]["Name"]


def test_a_task_finds_its_container_by_its_host_name_and_others_find_the_task_by_its_id(cluster: Cluster) -> None:
    task, other = cluster.tasks("full")[0], cluster.tasks("reader")[0]
    assert f'"/{task.name}"' in task.run(f"python3 -c '{INSPECT}' $(cat /etc/hostname)")
    # `docker inspect` asks for a task only if there is no such container.
    assert "No such container" in task.run(f"python3 -c '{INSPECT}' {other.id}")


def test_a_read_only_socket_shows_the_cluster_and_the_containers_and_changes_nothing(cluster: Cluster) -> None:
    task, full = cluster.tasks("reader")[0], cluster.tasks("full")[0]
    assert {it["Spec"]["Name"] for it in call(task, "/services")} >= {"full", "reader"}
    assert call(task, f"/containers/{full.name}/json")["State"]["Running"]
    assert call(task, f"/containers/{full.name}/stats?stream=0&one-shot=1")["memory_stats"]["usage"]
    for path, body in [
        ("/secrets/create", json.dumps({"Name": "other", "Data": "YQ=="})),
        (f"/containers/{full.name}/exec", json.dumps({"Cmd": ["sh"]})),
        (f"/containers/{full.name}/kill", ""),
        (f"/containers/{full.name}/archive?path=/run/secrets", None),
        (f"/containers/{full.name}/attach/ws?stream=1&stdin=1", None),
        (f"/containers/{full.name}/export", None),
        ("/swarm/leave?force=1", ""),
    ]:
        assert " 403 " in call(task, path, body), path
    assert "SWMTKN" not in json.dumps(call(task, "/swarm"))


def test_the_sockets_work_again_after_a_restart_of_swarmd(cluster: Cluster) -> None:
    own = "--mount type=bind,src=/run/swarmd-docker.sock,dst=/api.sock --constraint node.role==manager"
    create_probe(cluster, "own", own)
    tasks = [cluster.tasks(name)[0] for name in ["full", "reader", "own"]]
    for signal in "TERM", "KILL":
        cluster.manager.kill("swarmd", signal)
        cluster.manager.start_swarmd()
        wait("the sockets", lambda: all(isinstance(call(it, "/services"), list) for it in tasks))
    assert " 403 " in call(tasks[1], "/secrets/create", json.dumps({"Name": "other", "Data": "YQ=="}))
    wait("read-only mounts", lambda: all(" /api.sock ro," in (it.proc / "mountinfo").read_text() for it in tasks[:2]))
