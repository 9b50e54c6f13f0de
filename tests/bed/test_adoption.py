"""`deploy --adopt` takes a project over from Docker Compose, and `stack hand-back` returns it.

Both nodes have a Docker engine. Only node2 runs its tasks there. Projects in /var/lib are on the file system of the
volumes, and those in /opt are not.
"""

import contextlib
import http.client
import itertools
import json
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from cluster import ENGINE, Cluster, Node, lines_with, request
from compose.targets import COMPOSE
from laptops import Checkout
from oracle.image import image
from waiting import Load, wait

ONLY_KINDS = "docker+docker"
PLACES = ["/files", "/named", "/anonymous", "/host"]
SERVER = {"Cmd": ["httpd", "-f", "-p", "80", "-h", "/www"], "StopSignal": "SIGKILL", "Env": ["PATH=/bin"]}
ORDER = f"""#!/bin/sh
for place in {" ".join(PLACES)}; do echo $QUERY_STRING >>$place/orders || exit; done
printf 'Content-Type: application/json\\r\\n\\r\\n"%s"' "$PASSWORD $TOKEN $(cat /run/secrets/key)"
"""
NUMBERS = itertools.count(1)


@pytest.fixture(scope="module")
def cluster(booted: Cluster) -> Cluster:
    booted.manager.settings["SWARM_EXECUTOR"] = "oci"
    return booted.start()


class Shop:
    """A project that Compose runs. Its variables, its secret and its data are only on its server."""

    def __init__(self, cluster: Cluster, node: Node, parent: str) -> None:
        number = next(NUMBERS)
        self.cluster, self.node, self.name, self.port = cluster, node, f"shop{number}", 8000 + number
        self.directory, self._items = f"{parent}/{self.name}", itertools.count()
        self.orders: list[str] = []
        self.laptop = self.clone("admin")
        files = {"compose.yaml": json.dumps(self.file()), "order": ORDER, ".env": "PASSWORD=beeswax\n"}
        node.run(f"mkdir -p {self.directory}")
        for name, text in (files | {"app.env": "TOKEN=propolis\n", "key": "pollen"}).items():
            node.path(f"{self.directory}/{name}").write_text(text)
        self.compose("up --detach", before="chmod +x order")
        self.check()

    def file(self, **changes: object) -> dict[str, Any]:
        mounts = ["./data:/files", "named:/named", f"/opt/{self.name}-host:/host", "./order:/www/cgi-bin/order:ro"]
        app = {
            "image": image(SERVER | {"Volumes": {"/anonymous": {}}}),
            "restart": "always",
            "environment": {"PASSWORD": "${PASSWORD:?}"},
            "env_file": "app.env",
            "secrets": ["key"],
            "labels": {"protection": "password"},
            "ports": [f"{self.port}:80"],
            "volumes": mounts,
            "deploy": {"update_config": {"monitor": "1s"}},
        }
        return {"services": {"app": app | changes}, "volumes": {"named": {}}, "secrets": {"key": {"file": "key"}}}

    def clone(self, user: str, role: str = "admin") -> Checkout:
        checkout = Checkout(self.cluster, self.name, user, role)
        checkout.write("compose.yaml", self.file())
        checkout.write("order", ORDER)
        checkout.shell("chmod +x order")
        return checkout

    def compose(self, arguments: str, before: str = "true") -> str:
        return self.node.run(f"cd {self.directory}; {before}; DOCKER_HOST=unix://{ENGINE} {COMPOSE} {arguments}")

    def order(self) -> str:
        item = f"jar{next(self._items)}"
        answer = request(self.cluster.client.connect(self.node.address, self.port, timeout=2), f"/cgi-bin/order?{item}")
        self.orders.append(item)
        return str(answer)

    def try_order(self) -> None:
        with contextlib.suppress(OSError, ValueError, AssertionError, http.client.HTTPException):
            self.order()

    def runs_under_compose(self) -> bool:
        return bool(self.compose("ps --quiet --status running"))

    def check(self) -> None:
        """The shop must answer with its passwords, and have each acknowledged order in each place."""
        assert wait("the shop", self.order) == "beeswax propolis pollen"
        acknowledged = set(self.orders)
        for place in PLACES:
            if self.runs_under_compose():
                stored = self.compose(f"exec -T app cat {place}/orders </dev/null")
            else:
                stored = self.laptop.run(f"exec -n app -- cat {place}/orders")
            assert not acknowledged - set(stored.split()), place


@pytest.fixture
def shop(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Shop]:
    index, parent = getattr(request, "param", (1, "/var/lib"))
    shop = Shop(cluster, cluster.nodes[index], parent)
    with Load(shop.try_order):
        yield shop
    cluster.manager.run(f"swarmctl stack rm {shop.name}", check=False)
    shop.compose("down")


@pytest.mark.parametrize("shop", [(1, "/var/lib"), (0, "/opt")], ids=["docker-rename", "oci-copy"], indirect=True)
def test_a_project_moves_in_is_deployed_from_clones_and_moves_out(shop: Shop) -> None:
    laptop, pipeline = shop.laptop, shop.clone("ci", "deployer")
    for checkout in laptop, pipeline:
        assert lines_with(checkout.run("deploy", 1), shop.node.name, "running Compose project", "deploy --adopt")
    laptop.write(".env", "PASSWORD=development\n")
    plan = laptop.run("deploy --adopt --dry-run")
    assert lines_with(plan, "adopt", f"{shop.name}_local.data", f"{shop.directory[1:]}/data"), plan
    assert shop.runs_under_compose() and "PASSWORD" not in laptop.run("env ls")

    output = laptop.run("deploy --adopt")
    assert not shop.runs_under_compose() and not lines_with(output, "(beeswax|propolis|pollen)")
    shop.check()
    for checkout in laptop, pipeline:
        assert "is up to date" in checkout.run("deploy")
    laptop.run("deploy --adopt --check")
    assert "No problems" in wait("a healthy cluster", lambda: laptop.run("doctor"), pause=1)

    assert "--start" not in laptop.run("stack hand-back")
    shop.check()
    assert shop.runs_under_compose() and shop.node.path(f"{shop.directory}/data/orders").exists()
    assert "running Compose project" in pipeline.run("deploy", 1)
    shop.compose("stop")
    assert "no revision 1" in laptop.run("stack rollback --to 1", 1)
    shop.compose("down")
    assert "docker compose create" in laptop.run("deploy", 1)
    laptop.run("stack rm --volumes --yes")
    shop.compose("up --detach")
    assert shop.orders[0] in shop.compose("exec -T app cat /named/orders </dev/null").split()


def test_a_stack_that_does_not_come_up_gives_way_only_if_that_is_safe(shop: Shop) -> None:
    laptop, failing = shop.laptop, {"command": "sh -c 'touch /files/migrated; exit 3'", "restart": "no"}
    laptop.write("compose.yaml", shop.file(**failing))
    assert "are started again" in laptop.run("deploy --adopt", 4)
    shop.check()
    assert shop.runs_under_compose()

    newer = image(SERVER | {"Volumes": {"/anonymous": {}}, "Labels": {"version": "2"}})
    laptop.write("compose.yaml", shop.file(image=newer, command="false", restart="no"))
    assert "are started again" in laptop.run("deploy --adopt", 4)
    shop.check()

    laptop.write("compose.yaml", shop.file(image=newer, **failing))
    assert lines_with(laptop.run("deploy --adopt", 4), "stack hand-back --start")
    assert not shop.runs_under_compose() and "has not been completed" in laptop.run("deploy", 1)
    assert lines_with(laptop.shell("swarmctl doctor || true"), "critical", "the adoption of the Compose project")
    assert "add --start" in laptop.run("stack hand-back", 1)
    laptop.write("compose.yaml", shop.file(image=newer))
    laptop.run("deploy --adopt")
    shop.check()


def test_what_the_stack_would_lose_stops_the_adoption_while_compose_serves(shop: Shop) -> None:
    laptop, mounts = shop.laptop, shop.file()["services"]["app"]["volumes"]
    for changes, words, code in [
        ({"volumes": mounts[1:]}, "would not get that data", 1),
        ({"environment": {"PASSWORD": "other"}}, "--allow-change", 1),
        ({"ports": ["7999:80"]}, f"publishes 0.0.0.0:{shop.port}/tcp", 1),
        ({"labels": {}}, "the labels protection", 1),
        ({"image": image(SERVER)}, "at /anonymous", 1),
        ({"command": "mistyped"}, "no program", 4),
    ]:
        laptop.write("compose.yaml", shop.file(**changes))
        assert words in laptop.run("deploy --adopt", code)
    laptop.write("compose.yaml", shop.file())
    laptop.write("other.yaml", shop.file())
    assert f"settings of {shop.directory}/compose.yaml" in laptop.run("deploy --adopt -f other.yaml", 1)
    for path, words in ("data/orders", "data for development"), ("key", "--allow-change"):
        laptop.write(path, "development")
        assert words in laptop.run("deploy --adopt", 1)
        laptop.shell(f"rm {path}")
    assert shop.runs_under_compose()
    shop.check()


@pytest.mark.parametrize("shop", [(1, "/opt")], ids=["docker-copy"], indirect=True)
def test_a_killed_adoption_continues_and_a_reboot_starts_no_old_container(shop: Shop) -> None:
    for text in "Preparing the data", "Stopping the containers", " out of ":
        shop.laptop.kill_at("deploy --adopt", text)
    shop.laptop.run("deploy --adopt")
    shop.check()
    for step in Node.cut_power, Node.boot, Node.start_engine, Node.start_swarmd:
        step(shop.node)
    wait("the task", lambda: shop.laptop.run("exec -n app -- echo up"), pause=1)
    assert not shop.runs_under_compose()
    shop.check()
    shop.laptop.run("stack rm")
    shop.laptop.write("key", "pollen")
    shop.laptop.run("deploy")
    shop.check()


@pytest.mark.parametrize("index", [0, 1], ids=["oci", "docker"])
def test_docker_starts_no_second_writer_until_the_project_is_handed_back(cluster: Cluster, index: int) -> None:
    name = f"hive{index}"
    node, laptop = cluster.nodes[index], Checkout(cluster, name, "admin")
    idle = {"image": image(SERVER), "command": "sleep 9999", "deploy": {"update_config": {"monitor": "1ms"}}}
    services = {
        "db": idle | {"volumes": ["db:/store"], "networks": {"back": {"aliases": ["database"]}}},
        "files": idle | {"volumes": [f"/opt/{name}-files:/store"], "networks": ["default", "back"]},
    }
    networks = {"back": {"ipam": {"config": [{"subnet": "172.30.0.0/24"}]}}}
    file = {"services": services, "volumes": {"db": {}}, "networks": networks}
    laptop.write("compose.yaml", file)
    node.run(f"mkdir /opt/{name}")
    node.path(f"/opt/{name}/compose.yaml").write_text(json.dumps(file))

    def on_server(script: str) -> str:
        return node.run(f"cd /opt/{name}; export DOCKER_HOST=unix://{ENGINE}; {script} </dev/null")

    def start_in_vain(*commands: str) -> None:
        for command in commands:
            on_server(f"{command} || true")
            assert not on_server(f"{COMPOSE} ps --quiet --status running"), command

    on_server(f"{COMPOSE} up --detach")
    on_server(f"{COMPOSE} exec -T db sh -c 'echo honey >/store/order'")
    laptop.run("deploy --adopt")
    start_in_vain(f"{COMPOSE} up --detach", f"docker start {name}-files-1")
    laptop.run("stack hand-back")
    assert "172.30.0." in on_server(f"{COMPOSE} exec -T files nslookup -type=a database.")

    laptop.run("deploy --adopt")
    on_server(f"{COMPOSE} down --volumes || true; docker network prune --force")
    start_in_vain(f"{COMPOSE} up --detach")
    on_server(f"{COMPOSE} down --volumes || true")
    laptop.run("stack hand-back --no-start")
    on_server(f"{COMPOSE} up --detach --force-recreate")
    assert on_server(f"{COMPOSE} exec -T db cat /store/order") == "honey"
    laptop.run("stack rm")
    on_server(f"{COMPOSE} down")


@pytest.mark.parametrize("index", [0, 1], ids=["oci", "docker"])
def test_docker_starts_no_second_writer_without_a_network_of_its_project(cluster: Cluster, index: int) -> None:
    name, docker = f"comb{index}", f"docker -H unix://{ENGINE}"
    node, laptop = cluster.nodes[index], Checkout(cluster, name, "admin")
    deploy = {"update_config": {"monitor": "1ms"}, "placement": {"constraints": [f"node.hostname == {node.name}"]}}
    # Like a database, it needs a moment until its first write.
    command = "/bin/sh -c 'PATH=/bin; sleep 1; echo start >>/store/starts; sleep 9999'"
    idle = {"image": image(SERVER), "command": command, "deploy": deploy, "restart": "always"}
    # Like a distroless image, this one offers no `sleep` to a placeholder.
    bare = image(SERVER | {"Env": ["PATH=/missing"]})
    services = {
        "home": idle | {"volumes": [f"/opt/{name}/home:/store"], "network_mode": "host"},
        "vault": idle | {"image": bare, "volumes": ["vault:/store"], "networks": ["proxy"]},
    }
    networks = {"proxy": {"external": True, "name": f"proxy{index}"}}
    file = {"services": services, "volumes": {"vault": {}}, "networks": networks}
    laptop.write("compose.yaml", file)
    laptop.run(f"network create --driver overlay proxy{index}")
    node.run(f"mkdir /opt/{name}; {docker} network create proxy{index}")
    node.path(f"/opt/{name}/compose.yaml").write_text(json.dumps(file))

    def compose(arguments: str) -> str:
        return node.run(f"cd /opt/{name}; DOCKER_HOST=unix://{ENGINE} {COMPOSE} {arguments} </dev/null 2>&1", False)

    def await_starts(count: int, read: str, run: Callable[[str], str]) -> None:
        for service in services:
            command = f"{read.format(service)} /bin/cat /store/starts"
            wait(f"{count} starts of {service}", lambda: run(command).split() == ["start"] * count)  # noqa: B023 (it is called at once)

    def without_swarmd(*commands: str, before: str = "true") -> list[str]:
        node.kill("swarmd")
        node.run(before)
        refusals, running = [compose(command) for command in commands], compose("ps --quiet --status running")
        node.start_swarmd()
        cluster.wait_ready()
        assert not running, refusals
        return refusals

    compose("up --detach")
    await_starts(1, "exec -T {}", compose)
    laptop.run("deploy --adopt")
    await_starts(2, "exec -n {} --", laptop.run)
    refusals = without_swarmd("up --detach home", "up --detach vault", "up --detach --force-recreate")
    assert "adopted-by-skep" in refusals[0], refusals
    laptop.run("stack hand-back")
    await_starts(3, "exec -T {}", compose)
    assert f"{name}-home-1" in compose("ps --format {{.Name}}").split()

    node.run(f"{docker} run --detach --name neighbour --network proxy{index} {image(SERVER)} sleep 9999")
    assert f"neighbour in proxy{index}" in laptop.run("deploy --adopt", 1)
    node.run(f"{docker} rm --force neighbour")
    laptop.run("deploy --adopt")
    await_starts(4, "exec -n {} --", laptop.run)
    compose("down")
    node.run(f"{docker} rm --force {name}-home-1 {name}-vault-1")
    placeholders = f"{docker} ps --quiet --filter label=skep.adopted-project={name}"
    wait("the placeholders", lambda: len(node.run(placeholders).split()) == 2)
    prune = f"{docker} container prune --force"
    without_swarmd("up --detach home", "up --detach vault", "up --detach --force-recreate", before=prune)
    refusal = laptop.run("stack hand-back", 1)
    assert "--force-recreate" in refusal and "--start" not in refusal, refusal
    compose("run --detach home")
    wait("the finding", lambda: cluster.findings("has ended the container", f"{name}-home-run"), pause=1)
    await_starts(4, "exec -n {} --", laptop.run)
    laptop.run("stack hand-back --no-start")
    compose("up --detach --force-recreate")
    await_starts(5, "exec -T {}", compose)
    laptop.run("stack rm")
    compose("down")


def test_a_project_without_containers_is_noticed_by_its_volume(cluster: Cluster) -> None:
    shop = Shop(cluster, cluster.nodes[1], "/var/lib")
    shop.compose("down")
    shop.laptop.write("compose.yaml", shop.file(environment={}, env_file=[], secrets=[]))
    assert lines_with(shop.laptop.run("deploy", 1), f"{shop.name}_named", "docker compose create")
    shop.compose("create")
    shop.laptop.write("compose.yaml", shop.file())
    shop.laptop.run("deploy --adopt")
    assert "jar0" in shop.laptop.run("exec -n app -- cat /files/orders")
    shop.laptop.run("stack rm")


def test_an_anonymous_volume_without_its_container_keeps_its_data_in_the_cluster(cluster: Cluster) -> None:
    shop = Shop(cluster, cluster.nodes[1], "/var/lib")
    shop.laptop.run("deploy --adopt")
    shop.check()
    shop.compose("down")
    kept = re.search(r"the data of (\S+) stays in the cluster", shop.laptop.run("stack hand-back --no-start", 1))
    assert kept
    shop.node.run(f"docker -H unix://{ENGINE} volume prune --force --filter label=com.docker.volume.anonymous")
    exported = shop.laptop.shell(f"swarmctl volume export {kept[1]} | tar --extract --to-stdout")
    assert set(shop.orders) <= set(exported.split())
    shop.compose("up --detach")
    assert set(shop.orders) <= set(shop.compose("exec -T app cat /files/orders </dev/null").split())
    shop.compose("down")


def test_a_refused_hand_back_stops_nothing_and_a_killed_one_allows_no_rollback(cluster: Cluster) -> None:
    shop = Shop(cluster, cluster.nodes[1], "/var/lib")
    shop.laptop.run("deploy --adopt")
    shop.node.run(f"cd {shop.directory}; mv data note; mkdir data; echo stray >data/orders")
    assert "rename it" in shop.laptop.run("stack hand-back", 1)
    shop.check()
    shop.node.run(f"cd {shop.directory}; mv data stray; mv note data")
    shop.laptop.shell("swarmctl stack hand-back >/dev/null 2>&1 & echo $! >../pid")
    wait("the data", shop.node.path(f"{shop.directory}/data").is_dir, pause=0.01)
    # On a busy machine, the command may have ended already.
    shop.laptop.shell("kill -KILL $(cat ../pid) || true")
    wait("the containers", shop.runs_under_compose)
    repeated = shop.laptop.shell("swarmctl stack hand-back --start || true")
    assert lines_with(repeated, "(has its data back|has been completed)"), repeated
    shop.check()
    shop.compose("down")
    assert "no revision 1" in shop.laptop.run("stack rollback --to 1", 1)


def test_the_manual_way_back_needs_no_cluster(cluster: Cluster) -> None:
    """It is the last test, because its node leaves."""
    shop = Shop(cluster, cluster.nodes[1], "/var/lib")
    shop.laptop.run("deploy --adopt")
    shop.check()
    cluster.manager.kill("swarmd")
    shop.node.run("swarmd leave --force")
    path = shop.node.path(f"{shop.directory}/data").read_text().splitlines()[0].split()[-1].rstrip(".")
    shop.compose("down", before=f"rm data; mv {path} data")
    shop.compose("up --detach", before=f"docker -H unix://{ENGINE} network rm {shop.name}_default")
    wait("the shop", shop.order)
    for place in "/files", "/named", "/host":
        assert set(shop.orders) <= set(shop.compose(f"exec -T app cat {place}/orders </dev/null").split())
