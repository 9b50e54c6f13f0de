"""Commands that an operator runs during a disaster recovery, or its rehearsal, must not harm what is left."""

import json
import re
import time

from bare import User
from servers import REGISTRY, Bed
from standbys import Books
from waiting import wait

SETUP = f"cluster setup --managers 1 --env SWARM_INSECURE_REGISTRY={REGISTRY}"


def test_the_last_standby_is_not_removed_and_is_found_after_a_rejoin(bed: Bed) -> None:
    user = User(bed)
    servers = user.servers(3)
    user.swarmctl(f"{SETUP} node1 node2 node3")
    user.swarmctl("cluster update --heartbeatperiod 1s")
    books = Books(user.machine, list(servers))
    books.deploy({"standby": "1s", "pause": "5s"}, deploy={"placement": {"constraints": ["node.role==worker"]}})
    wait("a transfer", lambda: books.status(servers[0])["last"])
    primary, standby = books.ends()
    primary.cut_power()
    assert "last copy" in user.refused(f"cluster remove {standby}")
    wait("the loss of the primary", lambda: books.standby()["sourceIsDown"])
    docker = f"docker --host unix:///run/swarmd-docker.sock node rm --force {standby} 2>&1"
    assert "last copy" in servers[0].run(docker, check=False)

    # The server cannot delete the standby after it has left, so its files are still there at the rejoin.
    standby.run("swarmd leave")
    (give_up,) = re.findall("`swarmctl (volume rm .*)`", user.refused(f"node rm --force {standby}"))
    user.swarmctl(f"{give_up} --yes")
    user.swarmctl(f"node rm --force {standby}")
    wait("the end of swarmd", lambda: standby.run("systemctl is-active swarmd", check=False) == "inactive")
    user.swarmctl(f"{SETUP} node1 {standby}")
    wait("the standby", lambda: [row for row in books.rows("volume points") if row.get("point")])
    began, point = time.time(), json.loads(user.swarmctl("--format json volume failover --yes books_data"))
    books.check_has(books.wait_started(standby, began), point)


def test_a_rehearsed_restore_gets_its_own_context(bed: Bed) -> None:
    user = User(bed)
    user.servers(2)
    user.machine.environment["XDG_CONFIG_HOME"] = "/run/config"
    user.swarmctl(f"{SETUP} --context prod node1")
    user.swarmctl("cluster export /run/cluster.tar")
    file = user.machine.path("/run/config/swarmctl/contexts.json")
    production = json.loads(file.read_text())["contexts"]["prod"]
    for _ in range(2):
        user.swarmctl(f"{SETUP} --restore /run/cluster.tar node2")
    separate = json.loads(file.read_text())["contexts"]
    assert separate["prod"] == production
    assert user.swarmctl("node ls --format '{{.Hostname}}'") == "node2"
    for command in "cluster remove node1", "cluster setup node2 node1":
        assert "from whose backup" in user.refused(command)

    # Releases up to 0.2.0 have stored this.
    mixed = separate["node2"] | {"servers": production["servers"] | separate["node2"]["servers"]}
    file.write_text(json.dumps({"current": "prod", "contexts": {"prod": mixed}}))
    for remedy in re.findall("`swarmctl (.*?)`", user.refused("stack rm backup")):
        user.swarmctl(remedy)
    assert json.loads(file.read_text())["contexts"] == separate
