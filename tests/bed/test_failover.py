"""The context of `swarmctl cluster setup`, while its managers fail."""

import time

import pytest
from bare import User
from servers import Bed
from waiting import wait


@pytest.mark.slow
def test_a_context_uses_any_manager_that_answers(bed: Bed) -> None:
    user = User(bed)
    servers = {it.name: it for it in user.servers(3)}
    user.swarmctl("cluster setup node1 node2 node3")

    # The port of the managers need not be open to the user's machine.
    servers["node2"].block(f"ip saddr {user.machine.address} tcp dport 4242")
    assert "4242" not in user.machine.run("swarmctl doctor", check=False)

    def used() -> str:
        return user.swarmctl("node inspect --format '{{.description.hostname}}' self")

    def replacement(failed: str) -> str:
        start = time.monotonic()
        user.swarmctl("cluster members")
        assert time.monotonic() - start < 10
        name = wait("a leader", used)
        assert name != failed
        return name

    frozen = servers["node1"].daemon()
    servers["node1"].run(f"kill -STOP {frozen}")
    replacement("node1")
    servers["node1"].run(f"kill -CONT {frozen}")
    wait("all managers", lambda: "3 of 3" in user.swarmctl("cluster members 2>&1"))

    # Each call unlocks one of the locked managers.
    user.swarmctl("cluster update --autolock")
    key = user.swarmctl("cluster unlock-key --quiet")
    for server in servers.values():
        wait("a locked key", lambda: server.run("grep ENCRYPTED /var/lib/swarmd/certificates/*.key"))  # noqa: B023
        server.run("systemctl restart swarmd")
        wait("the lock", lambda: "unlock" in server.run("swarmctl node ls", check=False))  # noqa: B023
    for _ in servers:
        user.machine.run(f"echo {key} | swarmctl cluster unlock")
    wait("all managers", lambda: "3 of 3" in user.swarmctl("cluster members 2>&1"))

    user.machine.start("events", "swarmctl events")

    def is_followed(name: str) -> bool:
        user.swarmctl(f"network create {name}-{time.monotonic_ns()}")
        return name in (user.machine.directory / "events.log").read_text()

    wait("the first event", lambda: is_followed("before"), pause=1)
    second = used()
    servers[second].cut_power()
    replacement(second)
    wait("an event from another manager", lambda: is_followed("after"), pause=1)
