"""The example with restic brings the shop back on new servers, after all old ones were destroyed."""

import json
import re
import tempfile
import time
from pathlib import Path

import pytest
from bare import Bare, User
from cluster import request
from registry import HERE
from servers import REGISTRY, Bed
from stacks import Shop
from waiting import DEADLINE, wait

pytestmark = pytest.mark.slow
EXAMPLE = HERE / "../../examples/restic"


def orders(bed: Bed, server: Bare, item: str | None = None) -> list[str]:
    if item:
        request(bed.client.connect(server.address, 8080, timeout=3), "/orders", item)
    return [order["item"] for order in request(bed.client.connect(server.address, 8080, timeout=3), "/orders")]


def test_the_shop_survives_the_loss_of_one_server_and_then_of_all(bed: Bed) -> None:
    user = User(bed)
    old, laptop, insecure = user.servers(3), user.machine, f"--env SWARM_INSECURE_REGISTRY={REGISTRY}"
    user.swarmctl(f"cluster setup {insecure} node1 node2 node3")
    laptop.use_buildah()
    labels = {"skep.volumes.standby": "5s", "skep.volumes.failover": "2m"}
    laptop.path("/run/labels.yaml").write_text(json.dumps({"services": {"db": {"labels": labels}}}))
    files = "-f compose.yaml -f compose.override.yaml -f /run/labels.yaml"
    laptop.run(f"cd {Shop.file.parent}; REGISTRY={REGISTRY}/ swarmctl deploy {files}")
    assert orders(bed, old[0], "honey") == ["honey"]

    user.swarmctl("volume snapshot shop_orders")
    (standby,) = user.rows("volume points")
    (name,) = [
        node["description"]["hostname"] for node in user.rows("node ls") if node["id"] == standby["sourceNodeId"]
    ]
    (lost,), other = [server for server in old if server.name == name], next(it for it in old if it.name != name)
    lost.cut_power()
    began = time.monotonic()
    wait("an order", lambda: "wax" in orders(bed, other) or orders(bed, other, "wax"), pause=0.5)
    print(f"The shop took an order {time.monotonic() - began:.0f} s after the power cut.")
    lost.boot()

    set_up, run, restore = re.findall(r"```sh\n(.*?)```", (EXAMPLE / "README.md").read_text(), re.DOTALL)[:3]
    with tempfile.TemporaryDirectory() as directory:
        # The servers share this directory, as they would a bucket. The image stands in for that of the Dockerfile.
        job = {"image": f"{REGISTRY}/restic:1", "volumes": [f"{directory}:{directory}"]}
        laptop.run(f"cp -r {EXAMPLE} /run/restic")
        override = json.dumps({"services": {"restic": job | {"build": "RESET"}}}).replace('"RESET"', "!reset null")
        laptop.path("/run/restic/compose.override.yaml").write_text(override)
        set_up = re.sub(r"s3:\S+", f"{directory}/repository", set_up)
        laptop.run(f"cd /run/restic; {set_up}")
        laptop.run(f"cd /run/restic; {run}")
        assert re.search(r"shop_orders .* ms.* ago", user.swarmctl("volume ls"))
        for server in old:
            server.cut_power()
        new = [Bare(user, number) for number in (4, 5, 6)]
        restore = restore.replace("root@a root@b root@c", f"{insecure} node4 node5 node6")
        laptop.run(f"cd /run/restic; {restore}")
        found = wait("the shop", lambda: orders(bed, new[0]), 2 * DEADLINE, pause=1)
        assert found == ["honey", "wax"]
        assert orders(bed, new[1], "propolis") == [*found, "propolis"]
        laptop.run(f"cd /run/restic; {restore}")
        assert orders(bed, new[2]) == [*found, "propolis"], "a repeated restore has replaced the data"
        wait("a healthy cluster", lambda: user.swarmctl("doctor"), pause=1)
        wait("a new standby", lambda: [it for it in user.rows("volume points") if it.get("point")])
        assert Path(directory, "repository/config").exists()


def test_a_repository_over_sftp_is_written_and_its_damage_fails_the_job(bed: Bed) -> None:
    user = User(bed)
    (_, storage), laptop = user.servers(2), user.machine
    user.swarmctl(f"cluster setup --no-trial --env SWARM_INSECURE_REGISTRY={REGISTRY} node1")
    storage.run("sed -i 's|-D|-D -o \"Subsystem sftp internal-sftp\"|' /etc/systemd/system/ssh.service")
    storage.run("systemctl daemon-reload; systemctl restart ssh")
    wait("sshd", lambda: laptop.reaches(storage.address, 22))
    laptop.run(f"cp -r {EXAMPLE} /run/restic; cp /etc/ssh/key /run/restic/backup_key")
    job = {"image": f"{REGISTRY}/restic:1", "build": "RESET", "deploy": {"restart_policy": {"condition": "none"}}}
    override = json.dumps({"services": {"restic": job}}).replace('"RESET"', "!reset null")
    laptop.path("/run/restic/compose.override.yaml").write_text(override)
    set_up, run, *_, keys = re.findall(r"```sh\n(.*?)```", (EXAMPLE / "README.md").read_text(), re.DOTALL)
    set_up = re.sub(r"s3:\S+", f"sftp:root@{storage.address}:/opt/repository", set_up)
    laptop.run(f"cd /run/restic; {set_up} {keys.replace('storage.example.com', storage.address)} {run}")
    assert storage.run("ls /opt/repository/snapshots")

    storage.run("rm -r /opt/repository/data/*/*")
    # restic retries each missing file for about a minute.
    assert "failed" in laptop.run(f"cd /run/restic; {run.strip()} 2>&1", check=False, seconds=6 * DEADLINE)
    assert "backup_restic" in laptop.run("swarmctl doctor 2>&1", check=False)
