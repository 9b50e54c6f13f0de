"""A team and its pipelines work with keys alone, on servers that `cluster setup` has joined."""

import json
import re
import shlex
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from bare import User
from cluster import PROBE_IMAGE, Cluster, lines_with, request
from registry import HERE
from servers import REGISTRY, Bed, Server
from stacks import Shop
from test_upgrades import THIRD, install
from test_web import Page
from waiting import wait

PIPELINES = HERE.parent.parent / "examples/pipelines"
PROJECT = "/run/shop"


class Member:
    """A user on a machine without a key for ssh."""

    def __init__(self, machine: Server, name: str) -> None:
        self.machine, self.name = machine, name
        self.variables = f"XDG_CONFIG_HOME=/run/{name} REGISTRY={REGISTRY}/"

    def run(self, script: str) -> str:
        return self.machine.run(f"cd {PROJECT}; export {self.variables}; {script} 2>&1")

    def ctl(self, arguments: str) -> str:
        return self.run(f"swarmctl {arguments}")

    def refused(self, arguments: str) -> str:
        with pytest.raises(ChildProcessError) as failure:
            self.ctl(arguments)
        return str(failure.value)


class Team:
    def __init__(self, bed: Bed) -> None:
        self.root = User(bed)
        self.servers = self.root.servers(3)
        self.root.swarmctl(f"cluster setup --env SWARM_INSECURE_REGISTRY={REGISTRY} node1 node2 node3")
        self.laptop = Server(bed, "laptop", 101).boot()
        self.laptop.use_buildah()
        self.laptop.run(f"cp -r {Shop.file.parent} {PROJECT}; cp {PIPELINES}/compose.preview.yaml {PROJECT}")
        self.laptop.run(f"cd {PROJECT}; git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm a")

    def invite(self, name: str, rights: str) -> Member:
        member = Member(self.laptop, name)
        member.ctl(f"login {self.root.swarmctl(f'user add {name} {rights}')}")
        return member

    def pipeline(self, name: str, rights: str) -> Member:
        member = Member(self.laptop, name)
        self.laptop.path(f"/run/{name}.key").write_text(self.root.swarmctl(f"user add {name} {rights} --pipeline"))
        member.variables += f' SWARM_KEY="$(cat /run/{name}.key)"'
        return member


@pytest.fixture(scope="module")
def team(programs: Path) -> Iterator[Team]:
    with Bed(programs) as bed:
        team = Team(bed)
        assert not team.laptop.reaches(team.servers[0].address, 4244)
        assert "user open" in team.root.refused("user add alice --role viewer")
        assert len(lines_with(team.root.swarmctl("user open"), ":4244")) == 6
        bank = {"name": "bank", "services": {"vault": {"image": PROBE_IMAGE, "volumes": ["gold:/gold"], "init": True}}}
        team.root.machine.path("/run/bank.yaml").write_text(json.dumps(bank | {"volumes": {"gold": {}}}))
        team.root.swarmctl("deploy -f /run/bank.yaml")
        yield team


@pytest.fixture(scope="module")
def alice(team: Team) -> Member:
    alice = team.invite("alice", "--role deployer --stack shop --expires 90d")
    assert lines_with(alice.ctl("deploy"), "shop-app:latest", "stored on two nodes")
    return alice


def test_a_deployer_builds_deploys_and_rolls_back_and_the_audit_names_it(team: Team, alice: Member) -> None:
    request(team.laptop.connect(team.servers[0].address, 8080), "/orders", "honey")
    assert "shop is up to date" in alice.ctl("deploy")
    assert "shop is up to date" in alice.ctl("deploy --no-build")
    alice.run("echo '# changed' >>app.py; swarmctl deploy; git checkout -q app.py; swarmctl stack rollback")
    assert "honey" in str(request(team.laptop.connect(team.servers[2].address, 8080), "/orders"))
    assert "Redis server" in alice.ctl("run --no-tty cache -- redis-server --version")
    assert "ready to accept" in alice.ctl("stack logs --tail 200")
    assert lines_with(alice.ctl("docker stack services shop"), "shop_app", "2/2")
    commit = alice.run("git rev-parse --short=12 HEAD")
    assert lines_with(team.root.swarmctl("stack history shop"), "alice", commit)
    assert lines_with(team.root.swarmctl("audit --stack shop"), "alice", team.laptop.address, "Deploy", commit)
    assert lines_with(team.root.swarmctl("audit --user alice"), "Login", "Ok")
    assert lines_with(team.root.swarmctl("user ls"), "alice", "deployer of shop", "ago")


def test_a_deployer_sees_no_other_stack_and_a_refusal_comes_before_any_change(team: Team, alice: Member) -> None:
    for command in "stack ls", "service ls", "task ls", "volume ls", "network ls", "docker service ls":
        assert "shop" in (text := alice.ctl(command)) and "bank" not in text, command
    assert "not found" in alice.refused("service logs bank_vault")
    # This command asks for the inventory first, and would describe the copies that it replaces.
    assert "bank_gold on" not in alice.refused("volume import bank_gold - </dev/null")
    assert "shop_orders on" in alice.refused("volume import shop_orders - </dev/null")
    before = team.root.swarmctl("stack history --format json shop"), team.root.swarmctl("secret ls -q")
    risky = "{services: {cache: {volumes: ['/:/host']}, db: {secrets: [a]}}, secrets: {a: {file: app.py}}}"
    team.laptop.path("/run/risky.yaml").write_text(risky)
    for command, reason in {
        "deploy -f compose.yaml -f compose.override.yaml -f /run/risky.yaml": "mounts of the host",
        "deploy --name bank": "role deployer for the stack bank",
        "exec web -- true": "role admin for the stack shop",
        "stack rm": "role admin for the stack shop",
        "docker service rm shop_db": "role admin for the stack shop",
        "volume export bank_gold /run/gold.tar": "",
        "cluster join-token manager": "role admin for the whole cluster",
        "user add eve --role admin --stack shop": "role admin",
    }.items():
        assert reason in alice.refused(command), command
    assert (team.root.swarmctl("stack history --format json shop"), team.root.swarmctl("secret ls -q")) == before
    assert lines_with(team.root.swarmctl("audit"), "alice", "RemoveService", "shop_db", "PermissionDenied")


def test_a_pushed_image_gets_the_files_of_the_project_and_no_rights_of_an_admin(team: Team, alice: Member) -> None:
    def write(source: str) -> str:
        service = {"image": "tool:1", "init": True, "volumes": [f"{source}:/files:ro"]}
        team.laptop.path(f"{PROJECT}/tool.json").write_text(json.dumps({"services": {"tool": service}}))
        return "deploy --name shop-tool -f tool.json"

    carol = team.invite("carol", "--role viewer --stack shop-tool")
    team.root.swarmctl("user update carol --role deployer")
    assert lines_with(team.root.swarmctl("user ls"), "carol", "deployer of shop-tool")
    carol.run(f"buildah pull -q {PROBE_IMAGE}; buildah tag {PROBE_IMAGE} tool:1; swarmctl image push tool:1")
    carol.ctl(write("./nginx.conf"))
    assert "tool" not in alice.ctl("image ls") and "no leader" not in carol.ctl("top --once")
    built = {"services": {"built": {"build": "built", "init": True, "cap_add": ["NET_ADMIN"]}}}
    team.laptop.path(f"{PROJECT}/built.json").write_text(json.dumps(built))
    carol.run(f"mkdir built; echo FROM {PROBE_IMAGE} >built/Dockerfile")
    chief, deploy = team.invite("chief", "--role admin"), "deploy --name shop-tool -f built.json"
    chief.ctl(deploy)
    images = chief.ctl("image ls --format json")
    carol.run("echo ENV A=1 >>built/Dockerfile")
    assert "additional capabilities" in carol.refused(deploy)
    assert chief.ctl("image ls --format json") == images
    assert "have pushed an image tool:1" in chief.refused(write("/etc"))


def test_a_removal_ends_logs_a_shell_and_the_page(team: Team, alice: Member) -> None:
    bob, machine = team.invite("bob", "--role admin --stack shop"), team.laptop
    page = Page(machine, "page", variables=bob.variables)
    wait("the page", lambda: len(page.nodes()) == 3)
    bob.run("swarmctl volume export --live shop_orders /run/orders.tar; tar -tf /run/orders.tar | grep -q PG_VERSION")
    commands = [
        "service logs -f shop_db",
        "docker service logs -f shop_db",
        "exec -n shop_db -- sh -c 'echo begun; sleep 600'",
    ]
    scripts = [[*machine.enter(), "sh", "-c", f"{bob.variables} exec swarmctl {command}"] for command in commands]
    clients = [subprocess.Popen(script, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) for script in scripts]
    try:
        assert all(client.stdout and client.stdout.readline() for client in clients)
        team.root.swarmctl("user rm bob")
        start = time.monotonic()
        outputs = [client.communicate(timeout=60)[0].decode() for client in clients]
        wait("the end of the page", lambda: not machine.reaches("127.0.0.1", page.port))
        print(f"all ended after {time.monotonic() - start:.1f} s")
    finally:
        for client in clients:
            client.kill()
    assert "revoked" in outputs[0] and "revoked" in bob.refused("stack ls")
    assert "shop" in alice.ctl("stack ls")


@pytest.mark.slow
def test_the_workflows_deploy_a_preview_and_remove_it_without_an_admin(team: Team, alice: Member) -> None:
    github, gitlab = (
        re.findall(r"(?:run|script): (swarmctl .*)", (PIPELINES / name).read_text())
        for name in ("github.yml", "gitlab-ci.yml")
    )
    deploy, preview, stop = github
    assert gitlab == github
    pipeline = team.pipeline("shop-ci", "--role deployer --stack shop")
    previews = team.pipeline("previews", "--role deployer --stack 'shop-pr-*'")
    previews.variables += " PREVIEW=shop-pr-7"
    pipeline.run(deploy)
    request(team.laptop.connect(team.servers[0].address, 8080), "/orders", "wax")
    for value, reason in {
        "": "is empty",
        "$(head -c -9 /run/shop-ci.key)": "is truncated",
        "x": "must begin with",
    }.items():
        assert reason in team.laptop.run(f'SWARM_KEY="{value}" swarmctl stack ls 2>&1', check=False)
    # test_domains.py has a proxy that runs.
    team.root.swarmctl(f"https enable --no-acme --detach --image {REGISTRY}/none")
    team.root.swarmctl("stack limit 'shop-pr-*' --tasks 3")
    assert "may use 3 tasks, and this needs 4" in previews.refused(preview.removeprefix("swarmctl "))
    team.root.swarmctl("stack limit 'shop-pr-*' --tasks 4")

    def traces() -> list[str]:
        lists = [team.root.swarmctl(f"{kind} ls") for kind in ("service", "volume", "image", "network", "secret")]
        return [text for text in lists if "shop-pr-7" in text]

    assert not traces()
    assert "is at https://shop-pr-7.example.com" in previews.run(preview)
    assert len(traces()) == 5
    assert "role deployer for the stack shop" in previews.refused(deploy.removeprefix("swarmctl "))
    previews.run(stop)
    team.root.swarmctl("https disable")
    assert not traces()
    assert "wax" in str(request(team.laptop.connect(team.servers[1].address, 8080), "/orders"))


@pytest.mark.slow
def test_a_push_over_a_very_slow_link_is_not_interrupted_and_never_silent(team: Team) -> None:
    """The link needs a minute for the layer, and a ping must pass it in 15 seconds."""
    pipeline = team.pipeline("far", "--role admin")
    pipeline.run(
        "mkdir /run/noise; cd /run/noise; head -c 1500000 /dev/urandom >noise;"
        " printf 'FROM scratch\\nCOPY noise /' >Dockerfile; buildah build -q -t noise:1 ."
    )
    team.laptop.run("tc qdisc add dev eth0 root tbf rate 200kbit burst 32kb latency 50ms")
    try:
        output = pipeline.ctl("image push noise:1")
    finally:
        team.laptop.run("tc qdisc delete dev eth0 root")
    assert "interrupted" not in output and len(lines_with(output, "sending noise:1")) >= 10, output


@pytest.mark.slow
def test_a_key_outlasts_a_new_ca_and_its_first_manager_and_stands_in_no_log(team: Team, alice: Member) -> None:
    team.root.swarmctl("cluster ca --rotate")
    key = team.laptop.path("/run/alice/swarmctl/keys/alice.key").read_text().strip()
    first = next(server for server in team.servers if re.search(f"skep-key:({server.address}|{server.name}):", key))
    shown = [server.run("journalctl -u swarmd; cat /var/lib/swarmd/audit/* || true") for server in team.servers]
    assert "alice" in "".join(shown) and key[-40:] not in "".join(shown) + alice.ctl("context inspect")
    first.cut_power()
    wait("another manager", lambda: alice.ctl("service scale --detach shop_web=3"))
    audit = wait("the audit", lambda: team.root.swarmctl("audit --user alice 2>&1"))
    assert lines_with(audit, first.name, "missing") and lines_with(audit, "UpdateService", "shop_web")


@pytest.mark.releases
def test_the_limits_hold_while_the_third_release_leads(bed: Bed) -> None:
    cluster = Cluster(bed, "oci", size=2)
    old, new = cluster.nodes
    install(old, THIRD)
    cluster.start(managers=2)
    assert lines_with(new.run("swarmctl user open 2>&1"), "node1", "older swarmd")
    machine, file = cluster.client, {"services": {"app": {"build": ".", "init": True}}}
    machine.use_buildah()
    machine.run(f"mkdir {PROJECT}; echo FROM {PROBE_IMAGE} >{PROJECT}/Dockerfile")
    machine.path(f"{PROJECT}/compose.yaml").write_text(json.dumps(file))
    members = [Member(machine, stack) for stack in ("shop", "bank")]
    for member in members:
        invitation = new.run(f"swarmctl user add {member.name} --role deployer --stack {member.name}")
        member.run(f"echo {shlex.quote(invitation)} | swarmctl login")
    shop, bank = members
    new.run("swarmctl stack limit shop --tasks 2")
    shop.ctl("deploy")
    assert "may use 2 tasks" in shop.refused("service scale shop_app=3")
    assert "mounts of the host" in shop.refused(f"service create --name a --mount type=bind,src=/,dst=/a {PROBE_IMAGE}")
    assert "does not belong" in bank.refused("service create --name a skep-stack/shop/shop-app")
    assert "not found" in bank.refused("service ps shop_app")
    assert lines_with(new.run("swarmctl audit 2>&1"), "shop", "Deploy")
    assert lines_with(new.run("swarmctl node ls"), "node1", "Leader")
