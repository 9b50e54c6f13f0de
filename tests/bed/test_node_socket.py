"""The Docker socket of a worker without Docker, compared with that of a stock engine that runs the same services."""

import base64
import json
import re
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest
from cluster import PROBE_IMAGE, Cluster, Node
from engines import require_newer_engine
from servers import SWITCH
from waiting import DEADLINE, wait

ONLY_KINDS = "oci+oci+stock"
APP = """--user 70 --workdir /etc --env A=b --container-label tier=web --limit-memory 64m --limit-cpu 0.5 --network own
--hostname app --mount src=data,dst=/data --mount type=bind,src=/etc/hosts,dst=/h,readonly --cap-drop CHOWN
--publish mode=host,published=8070,target=7000 --health-cmd 'test a' --health-interval 1s --endpoint-mode dnsrr"""
SCRIPT = "echo first; sleep 0.1; echo second >&2; sleep 0.1; echo third; exec python3 -S /probe.py"
# The bcrypt hash of the password `honey`.
PASSWORDS = "bee:$2b$04$JOILJq2MG4S1PhRS0yY33O8K6ee3vXgGbcsNnjJLdvnZsS0Xky3pG"


@pytest.fixture(scope="module")
def nodes(cluster: Cluster) -> list[Node]:
    cluster.docker("network create --driver overlay own")
    everywhere = "service create -d --mode global --constraint node.role==worker --restart-condition none"
    cluster.docker(f"{everywhere} --name app {' '.join(APP.split(chr(10)))} {PROBE_IMAGE} sh -c '{SCRIPT}'")
    cluster.docker(f"{everywhere} --name ended --tty {PROBE_IMAGE} sh -c 'echo bye; sleep 1; exit 3'")
    cluster.tasks("app", 2)
    for node in cluster.nodes[1:]:
        wait("the end", lambda node=node: node.run("docker ps -aq --filter exited=3"))  # type: ignore[misc]
    return cluster.nodes[1:]


def leaves(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Returns each plain value in JSON with its path."""
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from leaves(inner, f"{path}.{key}")
    elif isinstance(value, list) and value and isinstance(value[0], dict):
        yield from leaves({it.get("Destination") or it.get("IP") or it.get("HostIp"): it for it in value}, path)
    else:
        yield path, value


def anonymous(text: str) -> str:
    """Replaces what differs between two nodes: IDs, addresses, times and paths."""
    for pattern in [
        r"\b[0-9a-f]{64}\b|\b[0-9a-z]{25}\b",
        r"\b(10|172)\.\d+\.\d+\.\d+",
        r"20\d\d-\d\d-\d\dT[\d:.]+Z|\b1\d{9}\b",
        r"(\d+|Less than a|About a) (second|minute)s?",
        r"/var/lib/[\w/]+",
    ]:
        text = re.sub(pattern, "0", text)
    return text


def answers(nodes: list[Node], script: str) -> list[str]:
    script = f"app=$(docker ps -qf name=^app) ended=$(docker ps -aqf name=ended); {script}"
    return [anonymous(node.run(script, check=False)) for node in nodes]


@pytest.mark.parametrize(
    "script",
    [
        "docker ps -a --no-trunc --format '{{.Names}} {{.Image}} {{.Command}} {{.Status}} {{.Networks}}' | sort",
        'docker ps --format \'{{.Label "com.docker.swarm.service.name"}} {{.Label "tier"}}\'',
        (
            "for it in label=tier=web label=tier=db status=exited health=healthy volume=data network=own id=$app "
            f"ancestor={PROBE_IMAGE} is-task=true; do docker ps -aq --filter $it | wc -l; done"
        ),
        "docker logs $app 2>/dev/null; docker logs --tail 2 --timestamps $app 2>&1 >/dev/null; docker logs -f $ended",
        "docker logs --since $(($(date +%s) + 5)) $app; docker logs --until 1h $app",
        (
            "echo honey | docker exec -i -u root -w /data -e B=c $app sh -c 'cat; pwd; echo $A$B >/dev/stderr; exit 7' "
            "2>/run/errors || echo $?; cat /run/errors"
        ),
        "docker exec -t $app busybox tty; docker exec $app missing >/dev/null 2>&1 || echo $?",
        "docker exec -d -u root $app touch /data/late; until docker exec $app test -e /data/late; do :; done",
        (
            "set +e; docker exec $ended sh; docker logs other; docker inspect other; "
            "docker exec -d $app missing 2>/dev/null || echo $?"
        ),
        "docker stats --no-stream --format '{{.Name}} {{.MemUsage}}' | sed 's/ [0-9.]*.iB//'",
        (
            "docker images --digests --format '{{.Repository}} {{.Digest}}'; docker images -q other; "
            "docker inspect -f '{{.Os}}' $(docker inspect -f '{{.Config.Image}}' $app)"
        ),
        "docker image inspect --format '{{.Os}} {{.Config.Cmd}}' $(docker inspect --format '{{.Image}}' $app)",
        (
            "docker events --since 1h --until 0s --filter container=$ended --filter event=create --filter event=start "
            "--filter event=die --format '{{.Action}} {{.Actor.Attributes.name}} {{index .Actor.Attributes \"exitCode\"}}'"
        ),
        (
            "docker network ls --filter name=own --format '{{.Name}} {{.Driver}} {{.Scope}} {{.Internal}}'; "
            "docker network ls -q --filter name=other; docker network inspect other; "
            "docker network inspect -f '{{.Id}} {{.Ingress}} {{(index .IPAM.Config 0).Subnet}}' own; "
            "docker network inspect -f '{{range .Containers}}{{println .Name .IPv4Address}}{{end}}' own | grep ^app"
        ),
        (
            "docker inspect -f '{{json .Config.Healthcheck}}' $app; "
            "docker image inspect -f '{{.RepoDigests}}' $(docker inspect -f '{{.Image}}' $app)"
        ),
        "docker info --format '{{.ContainersRunning}} {{.ContainersStopped}} {{.Images}} {{.NCPU}} {{.MemTotal}}'",
    ],
    ids=lambda it: "-".join(re.findall(r"docker (\w+)", it)),
)
def test_the_docker_client_prints_the_same(nodes: list[Node], script: str) -> None:
    if "docker exec" in script:
        require_newer_engine("the errors and exit codes of version 28 for exec")
    ours, theirs = answers(nodes, script)
    assert ours == theirs


@pytest.mark.parametrize("path", ["$app/json", "$ended/json", "json"])
def test_each_field_has_the_value_of_the_engine(nodes: list[Node], path: str) -> None:
    require_newer_engine("the answers of version 28")

    def fields(node: Node) -> dict[str, Any]:
        named = node.run(f"app=$(docker ps -qf name=^app) ended=$(docker ps -aqf name=ended); echo {path}")
        answer = node.api(f"containers/{named}")
        return dict(leaves(json.loads(anonymous(json.dumps(answer[0] if path == "json" else answer)))))

    ours, theirs = map(fields, nodes)
    assert len(ours) > 25
    different = {
        key: (value, theirs.get(key)) for key, value in ours.items() if (value or None) != (theirs.get(key) or None)
    }
    # A container has the ID of its task as its host name, the root as its default directory, and no ID of the bridge.
    known = {".State.Pid", ".Config.Hostname", ".Config.WorkingDir", ".NetworkSettings.Networks.bridge.NetworkID"}
    assert different.keys() <= known | {".State.Health.Log"}, different


def test_the_id_in_a_task_names_its_container_and_the_id_of_the_task_still_names_the_task(
    cluster: Cluster, nodes: list[Node]
) -> None:
    cluster.docker(f"service create -d --name local --constraint node.role==manager {PROBE_IMAGE}")
    [task] = cluster.tasks("local")
    container = cluster.docker(f"inspect --format '{{{{.Status.ContainerStatus.ContainerID}}}}' {task.id}")
    assert cluster.docker(f"exec {container} sh -c 'echo $HOSTNAME'") == task.id
    assert "service update --force" in cluster.docker(f"restart {container}", check=False)


def test_events_and_processor_time_are_live(cluster: Cluster, nodes: list[Node]) -> None:
    node = nodes[0]
    command = "timeout 90 docker events --since 1h --filter label=busy --format {{.Action}}"
    with subprocess.Popen([*node.enter(), *command.split()], stdout=subprocess.PIPE, text=True) as events:
        assert events.stdout
        options = (
            f"--name busy --container-label busy= --constraint node.hostname=={node} --stop-signal KILL --limit-cpu 0.1"
        )
        cluster.docker(f"service create -d {options} {PROBE_IMAGE} sh -c 'while :; do :; done'")
        assert [events.stdout.readline().strip() for _ in range(2)] == ["create", "start"]
        used = "docker stats --no-stream --format {{.CPUPerc}} $(docker ps -qf name=busy)"
        wait("a tenth of a processor", lambda: 3 < float(node.run(used).rstrip("%")) < 15)
        cluster.docker("service rm busy")
        assert [events.stdout.readline().strip() for _ in range(2)] == ["die", "destroy"]
        node.run("pkill -f '^docker events'")
        events.wait(DEADLINE)


def test_a_login_is_checked_by_its_registry(cluster: Cluster, nodes: list[Node]) -> None:
    switch, node = cluster.bed.switch, nodes[0]
    switch.path("/run/passwords").write_text(PASSWORDS)
    settings = {
        "version": "0.1",
        "storage": {"inmemory": {}},
        "http": {"addr": f"{SWITCH}:5001"},
        "auth": {"htpasswd": {"realm": "bed", "path": "/run/passwords"}},
    }
    switch.path("/run/private.yml").write_text(json.dumps(settings))
    switch.start("private", "docker-registry serve /run/private.yml")
    node.kill("swarmd")
    node.settings["SWARM_INSECURE_REGISTRY"] = f"{SWITCH}/32"
    node.start_swarmd()
    login = f"docker login --username bee --password-stdin {SWITCH}:5001"
    wait("the registry", lambda: node.reaches(SWITCH, 5001) and node.api("info"))
    assert "authentication required" in node.run(f"echo wrong | {login}", check=False)
    assert "Login Succeeded" in node.run(f"echo honey | {login}")
    assert base64.b64encode(b"bee:honey").decode() in node.run("cat ~/.docker/config.json")
