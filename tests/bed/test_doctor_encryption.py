"""`swarmctl cluster setup` and `swarmctl doctor` on public addresses."""

import pytest
from bare import Bare, User
from cluster import PROBE_IMAGE, lines_with
from servers import REGISTRY, Bed
from waiting import wait

# The usual addresses of the bed are reserved for documentation. This range counts as public, and nobody has it.
PUBLIC = "192.88.99"
SETUP = f"cluster setup --subnet {PUBLIC}.0/24 --env SWARM_INSECURE_REGISTRY={REGISTRY}"
FINDING = "overlay traffic is plain text"


@pytest.fixture
def user(bed: Bed) -> User:
    return User(bed)


def public_servers(user: User, count: int) -> list[Bare]:
    servers = user.servers(count)
    for server in servers:
        server.run(f"ip address add {PUBLIC}.{server.number}/24 dev eth0")
    return servers


def doctor(user: User) -> str:
    return user.machine.run("swarmctl doctor", check=False)


@pytest.mark.slow
def test_plain_text_on_public_addresses_is_named_with_its_cause(user: User) -> None:
    _, second = public_servers(user, 2)
    assert "would be encrypted" in user.swarmctl(f"{SETUP} --dry-run node1 node2 2>&1")
    assert lines_with(user.swarmctl(f"{SETUP} --no-encryption node1 node2 2>&1"), "plain text", "no-encryption")
    # Only a kernel with WireGuard leads to a key. The node cannot read one from a directory.
    second.run("for key in /run/skep/skep-*/tunnel.key; do [ ! -f $key ] || { rm $key; mkdir $key; }; done")
    second.run("systemctl restart swarmd")
    wait("the label", lambda: "skep.no-encryption" in user.swarmctl("node inspect --format json node2"))
    assert lines_with(user.swarmctl(f"{SETUP} node1 node2 2>&1"), "plain text", "cannot encrypt")
    assert not user.rows("service ls")
    assert FINDING in doctor(user)
    user.swarmctl("cluster update --encrypt-networks=false")
    assert FINDING not in doctor(user)


@pytest.mark.emulated
def test_a_cluster_is_encrypted_after_the_tunnel_has_worked_between_all_servers(user: User) -> None:
    first, second, third = public_servers(user, 3)
    third.block(f"ip saddr {PUBLIC}.2 udp dport 4790")
    output = user.swarmctl(f"{SETUP} --timeout 6m node1 node2 node3 2>&1")
    assert lines_with(output, "plain text", "the tunnel from node2 to node3 does not work")
    assert not user.rows("service ls")
    assert FINDING in doctor(user)

    third.unblock()
    assert "between the nodes is encrypted" in user.swarmctl(f"{SETUP} --timeout 6m node1 node2 node3 2>&1")
    assert not user.rows("service ls")
    assert FINDING not in doctor(user)
    assert "is encrypted" in user.refused(f"{SETUP} --no-encryption node1")
    second.block("udp dport 4789")
    user.swarmctl(f"service create --name web --constraint node.hostname==node2 --publish 8000:7000 {PROBE_IMAGE}")
    wait("the mesh", lambda: user.machine.ask(first.address, 8000))
