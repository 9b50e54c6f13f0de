"""Uses a cluster as the Docker SDK for Python does: every call for services, secrets, configs, networks, nodes and the
swarm.

Usage: docker_sdk.py SWARMD, with the package `docker` installed. Or `docker_sdk.py unix://PATH IMAGE` for a cluster that
runs, which can also be one of stock engines. The image must have a shell.
"""

import pathlib
import subprocess
import sys
import tempfile
import time

import docker
import docker.errors
from docker import types

TIMEOUT = 60


def eventually(what, condition):
    """Waits until a condition returns something, and returns that."""
    deadline = time.monotonic() + TIMEOUT
    while not (found := condition()):
        if time.monotonic() > deadline:
            sys.exit(f"no {what}")
        time.sleep(0.1)
    return found


def refused(status, call, text=""):
    """Checks that a call is refused with this status, and that the message contains a text."""
    try:
        call()
    except docker.errors.APIError as error:
        assert error.status_code == status and text in error.explanation, error
    else:
        raise AssertionError(f"the call was not refused with {status}: {text}")


def equal(found, expected):
    assert found == expected, f"{found!r} instead of {expected!r}"


def check_daemon(client, _):
    assert client.ping()
    assert client.version()["ApiVersion"] >= "1.41"
    # The manager may still be starting.
    eventually("manager", lambda: client.info()["Swarm"]["ControlAvailable"])
    eventually("ready node", lambda: {it.attrs["Status"]["State"] for it in client.nodes.list()} == {"ready"})
    equal(client.info()["Swarm"]["LocalNodeState"], "active")
    events = client.events(decode=True, since=0, filters={"type": "config"})
    client.configs.create(name="sdk-event", data=b"x")
    assert any(event["Actor"]["Attributes"]["name"] == "sdk-event" for event in events)
    events.close()
    client.configs.get("sdk-event").remove()


def check_swarm(client, _):
    swarm = client.swarm
    swarm.reload()
    before = swarm.attrs["JoinTokens"]
    assert swarm.update(rotate_worker_token=True, task_history_retention_limit=4, node_cert_expiry=int(9e15))
    swarm.reload()
    after = swarm.attrs
    assert after["JoinTokens"]["Worker"] != before["Worker"]
    equal(after["JoinTokens"]["Manager"], before["Manager"])
    equal(after["Spec"]["Orchestration"]["TaskHistoryRetentionLimit"], 4)
    equal(after["Spec"]["CAConfig"]["NodeCertExpiry"], int(9e15))
    equal(swarm.get_unlock_key()["UnlockKey"], "")
    swarm.update(autolock_managers=True)
    swarm.reload()
    assert swarm.get_unlock_key()["UnlockKey"].startswith("SWMKEY-1-")
    swarm.update(autolock_managers=False)
    refused(503, lambda: client.api.init_swarm("127.0.0.1"), "already part of a swarm")
    refused(503, lambda: swarm.join(["127.0.0.1:1"], "SWMTKN-1-x"), "already part of a swarm")


def check_nodes(client, _):
    [node] = client.nodes.list(filters={"role": "manager"})
    equal(client.nodes.get(node.id).attrs["Description"], node.attrs["Description"])
    spec = node.attrs["Spec"]
    labels = {"zone": "a", "umlaut": "ä"}
    assert node.update({**spec, "Labels": labels})
    equal(client.nodes.get(node.id).attrs["Spec"], {**spec, "Labels": labels})
    refused(500, lambda: node.update(spec), "update out of sequence")
    node.reload()
    node.update(spec)
    equal(client.nodes.list(filters={"role": "worker"}), [])
    refused(404, lambda: client.nodes.get("nosuch"), "node nosuch not found")
    refused(400, lambda: client.api.remove_node(node.id), "is a cluster manager")


def check_data(client, _):
    for kind, collection in [("secret", client.secrets), ("config", client.configs)]:
        collection.create(name="sdk-data", data="süß".encode(), labels={"a": "b"})
        [found] = collection.list(filters={"label": "a=b", "name": "sdk-data"})
        equal(found.attrs["Spec"]["Labels"], {"a": "b"})
        equal(found.name, "sdk-data")
        equal(found.attrs["Spec"].get("Data"), "c8O8w58=" if kind == "config" else None)
        equal(collection.get("sdk-data").id, found.id)
        refused(409, lambda: collection.create(name="sdk-data", data=b"x"), f"{kind} sdk-data already exists")
        refused(400, lambda: collection.create(name="sdk-empty", data=b""), "must be larger than 0")
        assert found.remove()
        refused(404, lambda: collection.get("sdk-data"), f"{kind} sdk-data not found")
    template = client.configs.create(name="sdk-template", data=b"x", templating={"name": "golang"})
    template.reload()
    equal(template.attrs["Spec"]["Templating"], {"Name": "golang"})
    template.remove()


def check_networks(client, _):
    pool = types.IPAMPool(subnet="10.88.0.0/24", gateway="10.88.0.1")
    network = client.networks.create(
        "sdk-net", driver="overlay", attachable=True, labels={"a": "b"}, ipam=types.IPAMConfig(pool_configs=[pool])
    )
    network.reload()
    attributes = network.attrs
    equal([attributes[key] for key in ["Scope", "Driver", "Attachable"]], ["swarm", "overlay", True])
    equal(attributes["IPAM"]["Config"], [{"Subnet": "10.88.0.0/24", "Gateway": "10.88.0.1"}])
    equal([found.id for found in client.networks.list(names=["sdk-net"])], [network.id])
    equal([found.id for found in client.networks.list(filters={"label": "a=b"})], [network.id])
    refused(409, lambda: client.networks.create("sdk-net", driver="overlay"), "already exists")
    network.remove()
    refused(404, lambda: client.networks.get("sdk-net"), "network sdk-net not found")


def check_services(client, image):
    secret = client.secrets.create(name="sdk-secret", data=b"x")
    config = client.configs.create(name="sdk-config", data=b"x")
    script = "echo out; echo err >&2; exec sleep 1000"
    service = client.services.create(
        image,
        ["sh", "-c", script],
        name="sdk-web",
        labels={"shop": "yes"},
        container_labels={"inside": "yes"},
        env=["A=1"],
        mode=types.ServiceMode("replicated", 2),
        secrets=[types.SecretReference(secret.id, "sdk-secret")],
        configs=[types.ConfigReference(config.id, "sdk-config", filename="settings")],
        restart_policy=types.RestartPolicy("on-failure", delay=10**9, max_attempts=2),
        update_config=types.UpdateConfig(parallelism=2, monitor=10**8, order="start-first"),
        rollback_config=types.RollbackConfig(order="start-first"),
        constraints=["node.role == manager"],
        preferences=[("spread", "node.labels.zone")],
        maxreplicas=5,
        stop_grace_period=10**9,
    )
    refused(400, secret.remove, "secret 'sdk-secret' is in use by the following service: sdk-web")
    refused(409, lambda: client.services.create(image, ["true"], name="sdk-web"), "service sdk-web already exists")

    def running(count):
        service.reload()
        [listed] = client.services.list(filters={"name": "sdk-web"}, status=True)
        status = listed.attrs["ServiceStatus"]
        return status["RunningTasks"] == status["DesiredTasks"] == count

    eventually("two tasks", lambda: running(2))
    task = service.tasks({"desired-state": "running"})[0]
    equal(client.api.inspect_task(task["ID"])["ServiceID"], service.id)
    eventually("log", lambda: b"out\n" in b"".join(service.logs(stdout=True, stderr=True)))
    assert b"err" not in b"".join(service.logs(stdout=True))

    spec = service.attrs["Spec"]
    equal(spec["Mode"], {"Replicated": {"Replicas": 2}})
    equal(spec["TaskTemplate"]["Placement"]["MaxReplicas"], 5)
    assert service.scale(3)
    eventually("three tasks", lambda: running(3))
    # This reads the spec with its defaults, and writes it with one change.
    service.update(env=["A=2"])
    service.reload()
    found = service.attrs["Spec"]["TaskTemplate"]["ContainerSpec"]
    equal(found["Env"], ["A=2"])
    equal(found["Secrets"], spec["TaskTemplate"]["ContainerSpec"]["Secrets"])
    equal(service.attrs["PreviousSpec"]["TaskTemplate"]["ContainerSpec"]["Env"], ["A=1"])
    eventually("update", lambda: service.reload() or service.attrs.get("UpdateStatus", {}).get("State") == "completed")
    service.force_update()
    service.reload()
    equal(service.attrs["Spec"]["TaskTemplate"]["ForceUpdate"], 1)
    equal(client.services.get("sdk-web", insert_defaults=True).id, service.id)

    agent = client.services.create(image, ["sleep", "1000"], name="sdk-agent", mode="global")
    job = types.ServiceMode("replicated-job", concurrency=1, replicas=2)
    job = client.services.create(image, ["true"], name="sdk-job", mode=job)
    eventually(
        "completed job",
        lambda: client.services.list(filters={"name": "sdk-job"}, status=True)[0].attrs["ServiceStatus"]["CompletedTasks"]
        == 2,
    )
    for service in [service, agent, job]:
        assert service.remove()
    refused(404, lambda: client.services.get("sdk-web"), "service sdk-web not found")
    secret.remove()
    config.remove()


def check(url, image):
    client = docker.DockerClient(url, timeout=TIMEOUT)
    for part in [check_daemon, check_swarm, check_nodes, check_data, check_networks, check_services]:
        part(client, image)
        print(part.__name__.replace("_", " "), flush=True)
    client.close()


def main(swarmd, directory):
    socket = directory / "docker.sock"
    command = [swarmd, "--state-dir", directory / "state", "--executor", "process", "--on-stop", "stop"]
    command += ["--listen-remote-api", "127.0.0.1:0", "--listen-control-api", directory / "swarmd.sock"]
    command += ["--listen-docker-api", socket, "--docker-host", "none"]
    manager = subprocess.Popen(command, env={"SWARM_LOG_LEVEL": "warn", "PATH": "/usr/bin:/bin"})
    try:
        eventually("socket", socket.exists)
        check(f"unix://{socket}", "process")
    finally:
        manager.terminate()
        manager.wait(TIMEOUT)


if __name__ == "__main__":
    if len(sys.argv) > 2:
        check(*sys.argv[1:])
    else:
        with tempfile.TemporaryDirectory() as temporary:
            main(sys.argv[1], pathlib.Path(temporary))
    print("the Docker SDK for Python works")
