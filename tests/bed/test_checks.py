"""The deploy and the leader check that a visitor gets an answer, and name the cause if not."""

import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from cluster import PROBE_IMAGE, lines_with
from proxy import Proxy, router
from receivers import Hooks
from registry import HERE
from servers import REGISTRY, Bed
from test_web import Page
from waiting import wait

# The fault of faulty.py in each stack, and its cause in the message.
FAULTS = {
    "error": "https://error.example fails: the application answers 500",
    "hang": "the application does not answer within 10s",
    "deaf": "nothing listens on 8000",
    "moved": "nothing listens on 8000; the task listens on 3000",
    "local": "the task listens only on 127.0.0.1:8000",
    "ssh": "the task does not speak HTTP on 8000",
    "loop": "the application redirects each request to itself",
}
HEALTHY = {"test": ["CMD", "python3", "-Sc", ""], "interval": "30s", "start_period": "60s", "start_interval": "300ms"}


class Sites(Proxy):
    def ship(self, stack: str, *labels: str, check: bool = True, options: str = "", **more: Any) -> str:
        """Deploys faulty.py as STACK_web. Returns the output with the exit code."""
        run = {"image": f"{REGISTRY}/python:3-alpine", "command": ["python3", "-S", "/app.py"], "configs": ["app.py"]}
        web = run | {"labels": labels, "expose": ["8000"], "deploy": {"update_config": {"monitor": "1s"}}} | more
        file = {
            "services": {"web": web},
            "configs": {"app.py": {"file": str(HERE / "faulty.py")}},
            "secrets": {"staff": {"environment": "STAFF"}},
            "volumes": {"data": None},
        }
        self.manager.path(f"/run/{stack}.yaml").write_text(json.dumps(file))
        command = f"STAFF=bee:honey swarmctl deploy --name {stack} -f /run/{stack}.yaml {options} 2>&1"
        output = self.manager.run(f"{command} && echo exit 0 || echo exit $?", seconds=180)
        assert output.endswith("exit 0") or not check, output
        return output

    def set_fault(self, stack: str, fault: str) -> None:
        [task] = self.tasks(f"{stack}_web")
        task.path("/fault").write_text(fault)

    def listen(self) -> Hooks:
        hooks = Hooks(self.client)
        # The servers share the disk of the real machine. The proxy has no certificates.
        for command in "mute disk", "mute domain", f"add --kind json team {hooks.url('team')}":
            self.ctl(f"notify {command}")
        return hooks


@pytest.fixture(scope="module")
def sites(programs: Path) -> Iterator[Sites]:
    with Bed(programs) as bed:
        sites = Sites(bed).start()
        sites.enable("10.77.0.0/24")
        yield sites


def domain(name: str) -> str:
    return f"skep.domain={name}.example"


def findings(hooks: Hooks) -> list[Any]:
    return [finding for message in hooks.bodies("team")[1:] for finding in message["findings"]]


def test_a_deploy_reports_what_a_visitor_gets(sites: Sites) -> None:
    moved: dict[str, Any] = {"environment": {"FAULT": "moved"}, "healthcheck": HEALTHY}

    def first_deploy() -> None:
        output = sites.ship("git", domain("git"), check=False, ports=["2222:2222"], **moved)
        assert "https://git.example fails: nothing listens on 2222; the task listens on 3000" in output, output
        assert lines_with(output, "git_web", "not answering") and output.endswith("exit 4"), output
        output = sites.ship("git", domain("git"), "skep.domain.port=3000", ports=["2222:2222"], **moved)
        assert "on port 3000 of the container; it answers 200" in output, output

    def stateless() -> None:
        sites.ship("shop", domain("shop"), healthcheck=HEALTHY)
        for labels, more in ([], moved), (["skep.domain.port=8001"], {"healthcheck": HEALTHY}):
            output = sites.ship("shop", domain("shop"), *labels, check=False, **more)
            assert "nothing listens on" in output and "shop_web was rolled back" in output, output
            assert output.endswith("exit 4") and sites.get("shop") == 200, output

    def stateful() -> None:
        rollback = {"update_config": {"failure_action": "rollback"}}
        data: dict[str, Any] = {"volumes": ["data:/data"], "deploy": rollback}
        sites.ship("wiki", ports=["8100:8000"], healthcheck=HEALTHY, **data)
        output = sites.ship("wiki", check=False, ports=["8100:8000"], **data, **moved)
        assert "port 8100/tcp fails: nothing listens on 8000; the task listens on 3000" in output, output
        assert "not rolled back, because the new version may have changed its data" in output, output
        assert output.endswith("exit 4"), output
        assert "bare connection" not in sites.ctl("service logs wiki_web")

    def harmless() -> None:
        named: dict[str, Any] = {"environment": {"FAULT": "named"}}
        assert "it answers 200" in sites.ship("next", domain("next"), "skep.domain.password=staff", **named)
        assert "nothing listens on 3001; the task listens on 8000" in sites.ship("typo", ports=["8101:3001"])
        sites.ship("typo", ports=["8101:8000", "8101:8000/udp"])
        assert "it answers 404" in sites.ship("api", domain("api"), environment={"FAULT": "missing"})
        assert "it answers 200" in sites.ship("api", domain("api"), environment={"DELAY": "20"})
        broken: dict[str, Any] = {"environment": {"FAULT": "error"}}
        assert "it answers 200" in sites.ship("api", domain("api"), "skep.check=/healthz", **broken)
        assert "it answers" not in sites.ship("api", domain("api"), "skep.check=off", **broken)

    def udp() -> None:
        probe: dict[str, Any] = {"image": PROBE_IMAGE, "command": None}
        sites.ship("dns", ports=["8102:7000/udp"], **probe)
        # The probe has only a TCP socket on 7001.
        output = sites.ship("dns", check=False, options="--timeout 30s", ports=["8102:7001/udp"], **probe)
        assert "port 8102/udp fails: nothing listens on 7001" in output and output.endswith("exit 4"), output

    with ThreadPoolExecutor() as pool:
        for story in [pool.submit(story) for story in (first_deploy, stateless, stateful, harmless, udp)]:
            story.result()
    sites.ctl("stack rm git shop wiki typo api next dns")


def test_each_way_to_break_a_site_gives_one_message_with_its_cause(sites: Sites) -> None:
    hooks = sites.listen()
    labelled = [*router("r", "Host(`dropped.example`)", "m"), "middlewares.m.ipallowlist.sourcerange=0.0.0.0/0"]
    stacks: dict[str, tuple[list[str], dict[str, Any]]] = {name: ([domain(name)], {}) for name in [*FAULTS, "cut"]}
    stacks["staff"] = [domain("staff"), "skep.domain.password=staff"], {}
    stacks["dropped"] = [], {"deploy": {"labels": ["traefik.enable=true", *(f"traefik.http.{it}" for it in labelled)]}}
    stacks["port"] = [], {"ports": ["8200:8000", "8209:9229"]}
    stacks["stopped"] = [domain("stopped")], {"ports": ["8201:8000"]}
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda name: sites.ship(name, *stacks[name][0], **stacks[name][1]), stacks))
    assert findings(hooks) == []

    start = time.monotonic()
    for stack, fault in [*((name, name) for name in FAULTS), ("staff", "error"), ("port", "deaf")]:
        sites.set_fault(stack, fault)
    sites.ctl("stack stop stopped")
    sites.ctl("service update -d --label-add traefik.http.middlewares.m.ipallowlist.sourcerange=nobody dropped_web")
    sites.tasks("cut_web")[0].tool("iptables -A INPUT ! -i lo -p tcp -j DROP")
    causes = FAULTS | {
        "staff": "https://staff.example fails: the application answers 500",
        "port": "port 8200/tcp fails: nothing listens on 8000",
        "dropped": "the proxy has refused its route",
        "cut": "the proxy does not reach the task",
    }
    wait("the messages", lambda: len(findings(hooks)) >= len(causes), 180, pause=1)
    print(f"all messages after {time.monotonic() - start:.0f} s")
    told = sorted((finding["id"], finding["problem"]) for finding in findings(hooks))
    assert [name for name, _ in told] == sorted(f"address/{stack}_web" for stack in causes), told
    for name, problem in told:
        assert causes[name.removeprefix("address/").removesuffix("_web")] in problem, problem
    assert lines_with(sites.ctl("https status"), "moved.example", "failing")
    assert sites.get("staff") == 401
    page = Page(sites.manager, "page")
    states = wait("the dashboard", lambda: [entry["state"] for entry in page.state()["failing"].values()])
    assert states == ["down"] * len(causes)

    # A new leader knows which ports have worked.
    sites.manager.kill("swarmd")
    sites.manager.start_swarmd()
    wait("the finding", lambda: sites.findings("port_web", "8200"), pause=1)
    assert not sites.findings("8209") and not sites.findings("address/stopped_web")
    sites.set_fault("port", "")
    wait("its end", lambda: not sites.findings("port_web"), pause=1)
    assert len(findings(hooks)) == len(causes)


def test_a_deploy_fails_while_the_proxy_does_not_ask_for_its_new_password(sites: Sites) -> None:
    sites.ship("team", domain("team"))
    # The proxy keeps the old directory, so it sees no later file.
    sites.manager.run("mv /run/skep-https /run/skep-https-old")
    locked = domain("team"), "skep.domain.password=staff"
    output = sites.ship("team", *locked, check=False, options="--timeout 15s")
    assert sites.get("team") == 200
    assert "the proxy has not loaded the latest routes" in output and output.endswith("exit 4"), output
    # The store has the password now, so this deploy changes no route.
    output = sites.ship("team", *locked, "owner=sales", check=False, options="--timeout 5s")
    assert "the proxy has not loaded the latest routes" in output and output.endswith("exit 4"), output
    wait("the finding", lambda: sites.findings("passwords and allow-lists do not apply"), 120, pause=2)

    sites.ctl("service update --force skep-https")
    sites.ship("team", *locked)
    assert sites.get("team") == 401
    assert not sites.findings("passwords and allow-lists do not apply")


@pytest.mark.slow
def test_a_hundred_good_deploys_give_no_message_and_a_frozen_proxy_gives_one(bed: Bed) -> None:
    sites = Sites(bed).start()
    sites.enable("10.77.0.0/24")
    hooks = sites.listen()
    kinds: dict[str, tuple[list[str], dict[str, Any]]] = {
        "plain": ([], {"ports": ["8300:8000"]}),
        "healthy": ([], {"healthcheck": HEALTHY, "deploy": {"replicas": 2, "update_config": {"monitor": "1s"}}}),
        "data": ([], {"volumes": ["data:/data"]}),
        "staff": (["skep.domain.password=staff"], {}),
    }

    def release(name: str) -> None:
        labels, more = kinds[name]
        for number in range(25):
            environment = {"VERSION": number, "DELAY": 45 if number == 10 else number % 3}
            output = sites.ship(name, domain(name), *labels, environment=environment, **more)
            assert "it answers 200" in output and "fails" not in output, output

    with ThreadPoolExecutor() as pool:
        list(pool.map(release, kinds))
    assert findings(hooks) == []
    sites.manager.run(f"kill -STOP {sites.tasks('skep-https')[0].proc.name}")
    [finding] = wait("the message", lambda: findings(hooks), pause=1)
    assert finding["problem"] == "the proxy accepts no HTTPS connections"
