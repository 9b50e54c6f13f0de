"""The README's commands on the networks of providers, and a setup that repairs or refuses."""

import json
from functools import partial

import firewalls
import pytest
from authority import CERTIFICATE, Authority, point, start_names
from bare import Bare, User
from cluster import PROBE_IMAGE, lines_with, request
from host import SYSTEM_PATH, Host
from providers import NAMED_REGISTRY, add_private_network, put_behind_nat, remove_ipv4, rename
from registry import HERE
from servers import OUTSIDE, REGISTRY, SWITCH6, Bed
from stacks import Shop
from waiting import DEADLINE, wait

SETUP = f"cluster setup --env SWARM_INSECURE_REGISTRY={REGISTRY}"


@pytest.fixture
def user(bed: Bed) -> User:
    return User(bed)


def open_shop(user: User, addresses: list[str], registry: str = REGISTRY) -> None:
    """Deploys the example from its source code, and orders through each address."""
    user.machine.use_buildah(registry)
    user.machine.run(f"cd {Shop.file.parent}; REGISTRY={registry}/ swarmctl deploy")
    for number, address in enumerate(addresses * 3):
        request(user.machine.connect(address, 8080), "/orders", f"honey {number}")
        assert f"honey {number}" in str(request(user.machine.connect(addresses[0], 8080), "/orders"))


def containers(user: User, servers: list[Bare], service: str) -> list[Host]:
    """Returns the running containers of a service."""
    names = {node["id"]: node["description"]["hostname"] for node in user.rows("node ls")}
    found = []
    for task in user.rows(f"service ps --filter desired-state=running {service}"):
        [server] = [server for server in servers if server.name == names[task["nodeId"]]]
        found.append(Host(server.path(f"/proc/{task['status']['container']['pid']}")))
    assert found
    return found


def findings(user: User) -> list[dict[str, str]]:
    return [json.loads(line) for line in user.machine.run("swarmctl doctor --format json || true").splitlines()]


def test_a_private_network_is_preferred_to_public_addresses(user: User) -> None:
    servers = user.servers(2)
    add_private_network(servers)
    report = user.swarmctl(f"{SETUP} node1 node2 2>&1")
    assert "the private network: node1 10.0.0.101, node2 10.0.0.102" in report
    for server in servers:
        server.block("iifname eth0 meta l4proto udp th dport 4789")
    open_shop(user, [server.address for server in servers])


def test_servers_behind_nat_at_two_providers_find_each_other(user: User) -> None:
    servers = user.servers(2)
    routers = [put_behind_nat([server], "10.0.0") for server in servers]
    routers[1].run("nft 'table ip closed { chain f { type filter hook forward priority 0; udp dport 4789 drop; }; }'")
    errors = user.refused(f"{SETUP} node1 node2")
    assert lines_with(errors, f"4789/udp of {servers[1].address}", "behind NAT", "forward the port to 10.0.0.102")
    assert [server.traces() for server in servers] == ["", ""]
    routers[1].run("nft delete table ip closed")

    assert f"node2 {servers[1].address} (behind NAT)" in user.swarmctl(f"{SETUP} --managers 2 node1 node2 2>&1")
    open_shop(user, [server.address for server in servers])
    assert not {finding["check"] for finding in findings(user)} & {"network", "nodes", "ports"}


def test_tasks_reach_a_managed_database_through_the_default_route(user: User) -> None:
    servers = user.servers(2)
    router = put_behind_nat(servers, "10.0.2")
    router.run("ip address add 10.0.1.50/32 dev lo; ip address add 10.0.0.50/32 dev lo")
    router.start_probe()
    assert "the private network: node1 10.0.2.101, node2 10.0.2.102" in user.swarmctl(f"{SETUP} node1 node2 2>&1")
    open_shop(user, [server.address for server in servers])
    for container in containers(user, servers, "shop_app") + containers(user, servers, "shop_web"):
        assert {container.ask(address).task for address in ("10.0.1.50", "10.0.0.50")} == {"host"}


def test_servers_with_only_ipv6_serve_visitors_and_their_tasks_reach_the_outside(user: User) -> None:
    servers = user.servers(2)
    remove_ipv4(user, servers)
    report = user.swarmctl(f"cluster setup --env SWARM_INSECURE_REGISTRY={NAMED_REGISTRY} node1 node2 2>&1")
    assert f"the IPv6 addresses: node1 {servers[0].address6}" in report
    open_shop(user, [server.address6 for server in servers], NAMED_REGISTRY)
    for container in containers(user, servers, "shop_app"):
        assert container.dig(f"AAAA {OUTSIDE}") == {SWITCH6}
        assert container.ask(SWITCH6).client in {server.address6 for server in servers}
    [database] = containers(user, servers, "shop_db")
    assert not database.reaches(SWITCH6), "its only network is internal"


@pytest.mark.slow
@pytest.mark.parametrize("provider", ["private-network", "two-nats", "one-nat", "only-ipv6"])
def test_the_three_commands_of_the_readme_give_a_site_with_https(user: User, provider: str) -> None:
    servers, laptop, domain = user.servers(3), user.machine, "shop.example.com"
    addresses, registry = [server.address for server in servers], REGISTRY
    match provider:
        case "private-network":
            add_private_network(servers)
        case "two-nats":
            put_behind_nat(servers[:1], "10.0.0")
            put_behind_nat(servers[1:], "172.31.0")
        case "one-nat":
            put_behind_nat(servers, "10.0.2")
        case _:
            remove_ipv4(user, servers)
            addresses, registry = [server.address6 for server in servers], NAMED_REGISTRY
    start_names(user.bed, addresses[0])
    point(user.bed, domain, addresses[2])
    authority = Authority(user.bed)
    laptop.path("/run/root.pem").write_text(authority.root)
    laptop.use_buildah(registry)
    laptop.run(f"cp -r {Shop.file.parent} /var/lib/shop; openssl rand -hex 16 >/var/lib/shop/db_password.txt")
    laptop.run("sed -i 's/# labels/labels/' /var/lib/shop/compose.override.yaml")

    user.swarmctl(f"cluster setup --env SWARM_INSECURE_REGISTRY={registry} node1 node2 node3")
    acme = f"--acme-server https://{OUTSIDE}:{authority.port}/dir --acme-root {CERTIFICATE}"
    user.swarmctl(f"https enable --email you@shop.example {acme} --image {registry}/traefik:3.7")
    laptop.run(f"cd /var/lib/shop; REGISTRY={registry}/ swarmctl deploy", seconds=3 * DEADLINE)
    for address in addresses:
        visit = f"curl -fsS --cacert /run/root.pem --resolve '{domain}:443:{address}' https://{domain}/orders"
        wait(f"the site at {address}", partial(laptop.run, visit), pause=1)
    wait("no findings", lambda: user.swarmctl("doctor"), pause=1)


@pytest.mark.slow
def test_the_commands_of_the_manual_open_the_default_firewalls_of_rocky_and_ubuntu(user: User) -> None:
    servers = rocky, ubuntu = user.servers(2)
    for server in servers:
        firewalls.install(server)
    firewalls.start_firewalld(rocky)
    ubuntu.run("ufw allow 22/tcp; ufw --force enable")
    errors = user.refused(f"{SETUP} --managers 2 node1 node2")
    for server in servers:
        assert lines_with(errors, f"4242/tcp of {server.address}", "open it in the firewalls")

    manual = (HERE.parent.parent / "docs/networks.md").read_text().splitlines()
    for server, peer, command in (rocky, ubuntu, "firewall-cmd --"), (ubuntu, rocky, "ufw allow "):
        server.run("\n".join([f"peer={peer.address}", *(line for line in manual if line.startswith(command))]))
    assert "4790/udp" not in user.swarmctl(f"{SETUP} --managers 2 node1 node2 2>&1")
    open_shop(user, [server.address for server in servers])
    assert not {finding["check"] for finding in findings(user)} & {"network", "nodes", "ports"}
    assert not any(user.machine.reaches(server.address, 4242) for server in servers)


def test_a_repeated_setup_repairs_a_manager_with_a_new_address(user: User) -> None:
    servers = first, second = user.servers(2)
    user.swarmctl(f"{SETUP} node1 node2")
    options = "--mode global --init --publish 8000:7000 --env 'TASK={{.Task.ID}}'"
    user.swarmctl(f"service create --name web {options} {PROBE_IMAGE}")
    first.cut_power()
    first.address = "198.51.100.77"
    first.boot()
    rename(user, first, first.address)
    wait("sshd", lambda: user.machine.reaches(first.address, 22))

    assert [row["result"] for row in user.rows("cluster setup node1 node2")] == ["new address", "unchanged"]
    user.swarmctl("service update --force web")
    for server in first, second:
        wait("the mesh", lambda: len({user.machine.ask(server.address, 8000).task for _ in range(40)}) == 2)  # noqa: B023
    assert len(containers(user, servers, "web")) == 2


def test_a_user_at_a_terminal_is_asked_before_public_traffic_stays_plain(user: User) -> None:
    servers = user.servers(2)
    for server in servers:
        server.run(f"ip address add 192.88.99.{server.number}/24 dev eth0")
        server.block("udp dport 4790")
    setup = f"swarmctl {SETUP} --address node1=192.88.99.1 --address node2=192.88.99.2 node1 node2"
    report = user.machine.run(f"echo n | script --quiet --command '{setup}' /dev/null", check=False)
    assert "would cross the internet as plain text" in report
    assert "no server was changed" in report
    assert [server.traces() for server in servers] == ["", ""]


def test_a_new_cluster_has_reserves_and_blocks_link_local_addresses_for_deployers(user: User) -> None:
    """This reads the rules in the containers, and sends no packet to such an address."""
    servers = user.servers(1)
    user.swarmctl(f"{SETUP} node1")
    user.swarmctl("user open")
    user.swarmctl("user add ci --role deployer --stack theirs --pipeline")
    file = {"services": {"web": {"image": PROBE_IMAGE, "init": True}}}
    user.machine.path("/run/compose.yaml").write_text(json.dumps(file))

    def deployed(stack: str) -> Host:
        user.swarmctl(f"deploy -c /run/compose.yaml --name {stack}")
        return containers(user, servers, f"{stack}_web")[0]

    theirs = deployed("theirs")
    assert "169.254.0.0/16 drop" in theirs.tool("nft list table inet skep-link-local")
    assert theirs.dig(OUTSIDE)
    assert "skep-link-local" not in deployed("ours").tool("nft list tables")
    user.swarmctl("cluster update --allow-link-local theirs")
    user.swarmctl("service update --force theirs_web")
    assert "skep-link-local" not in containers(user, servers, "theirs_web")[0].tool("nft list tables")
    assert '"skep.reserve": "true"' in user.swarmctl("--format json cluster inspect")


def test_an_old_engine_starts_a_blocked_task_behind_a_gate(user: User) -> None:
    """This reads the rules, and sends no packet to a link-local address."""
    servers = [server] = user.servers(1)
    server.start("dockerd", f"env PATH={SYSTEM_PATH} dockerd --log-level warn --insecure-registry {REGISTRY}")
    assert wait("the engine", lambda: server.run("docker version --format '{{.Server.Version}}'")) < "28"
    user.swarmctl(f"{SETUP} node1")
    user.swarmctl("cluster update --block-link-local stacks")
    server.start("rules", "nft monitor tables")
    user.machine.path("/run/compose.yaml").write_text(json.dumps({"services": {"web": {"image": PROBE_IMAGE}}}))
    user.swarmctl("deploy -c /run/compose.yaml --name theirs")
    [theirs] = containers(user, servers, "theirs_web")
    assert "169.254.0.0/16 drop" in theirs.tool("nft list table inet skep-link-local")
    assert "add table inet skep-gate-" in (server.directory / "rules.log").read_text()
    assert "skep-gate-" not in server.run("nft list tables")


def test_a_server_with_dnf_gets_its_packages_from_that(user: User) -> None:
    [server] = user.servers(1)
    # This dnf has only runc, as that of Amazon Linux. It fails for other packages, as the real one does.
    dnf = '#!/bin/bash\necho "${!#}" >>/run/asked\n[ "${!#}" = runc ] && mv /opt/runc /usr/bin/runc\n'
    server.path("/usr/local/bin/dnf").write_text(dnf)
    server.run(
        "chmod +x /usr/local/bin/dnf; cp $(command -v runc) /opt/runc;"
        "rm -f /usr/bin/apt-get /usr/*bin/runc /usr/bin/crun /usr/bin/tini* /usr/bin/catatonit /usr/bin/docker-init;"
        "rm /usr/bin/tar"
    )
    archive = user.bed.directory / "skep.tar.gz"
    pack = "tar -c --transform 's|^|skep/|' swarmd swarmctl | gzip -1"
    user.machine.run(f"cd $(dirname $(command -v swarmd)); {pack} >{archive}")
    user.swarmctl(f"{SETUP} --from {archive} node1")
    assert server.run("cat /run/asked").split() == ["crun", "runc", "catatonit", "tini-static"]
    user.swarmctl(f"service create --name web --publish 8000:7000 {PROBE_IMAGE}")
    wait("the task", lambda: user.machine.ask(server.address, 8000))


def test_setup_waits_while_a_new_server_updates_its_package_lists(user: User) -> None:
    [server] = user.servers(1)
    server.lack_tini()
    # The lock ends when apt has been refused once.
    lock = "import fcntl, time; f = open('/var/lib/apt/lists/lock', 'w'); fcntl.lockf(f, fcntl.LOCK_EX); print(1); time.sleep(900)"
    server.start("lock", f'python3 -uc "{lock}"')
    wait("the lock", (server.directory / "lock.log").read_text)
    apt = '#!/bin/sh\n/usr/bin/apt-get "$@" && exit\nkill $(cat /run/lock.id)\nexit 100\n'
    server.path("/usr/local/bin/apt-get").write_text(apt)
    server.run("chmod +x /usr/local/bin/apt-get")
    user.swarmctl(f"{SETUP} node1")
    assert server.run("command -v tini-static")
