"""All data of a stack is in a backup or is named, and returns as a whole or in parts."""

import json
import re
from typing import Any

from bare import Bare, User
from cluster import PROBE_IMAGE, lines_with
from servers import REGISTRY, Bed
from waiting import wait

SETUP = f"cluster setup --no-trial --managers 1 --env SWARM_INSECURE_REGISTRY={REGISTRY}"
DUMP = {
    "skep.backup.replaces": "/rows",
    "skep.backup.dump": "cat /rows/table",
    "skep.backup.restore": "cat >/rows/table",
}
FILES = {"db": "/rows/table", "app": "/uploads/logo", "legacy": "/host/ledger"}


class Shop:
    """A stack with a dump, a volume with a standby, a host directory and a cache."""

    def __init__(self, user: User) -> None:
        self.user = user
        user.machine.run("mkdir /run/shop")

    def ctl(self, arguments: str, code: int = 0) -> str:
        return self.user.machine.run(f"cd /run/shop; code=0; swarmctl {arguments} 2>&1 || code=$?; test $code = {code}")

    def deploy(self, dump: dict[str, str], legacy: dict[str, str]) -> None:
        def service(node: int, volumes: list[str], labels: dict[str, str]) -> dict[str, Any]:
            placement = {"constraints": [f"node.labels.may-run-{node}==yes"]}
            settings = {"placement": placement, "update_config": {"monitor": "1s"}}
            return {
                "image": PROBE_IMAGE,
                "stop_signal": "KILL",
                "volumes": volumes,
                "labels": labels,
                "deploy": settings,
            }

        services = {
            "db": service(1, ["rows:/rows", "cache:/cache"], DUMP | dump | {"skep.backup.exclude": "cache"}),
            "legacy": service(1, ["/opt/legacy:/host"], legacy),
            "app": service(2, ["uploads:/uploads"], {"skep.volumes.standby": "1h", "skep.volumes.pause": "10s"}),
        }
        file = {"services": services, "volumes": {"rows": {}, "cache": {}, "uploads": {}}}
        self.user.machine.path("/run/shop/compose.yaml").write_text(json.dumps(file))
        self.ctl("deploy --no-point")

    def run(self, service: str, script: str) -> str:
        return wait(f"the task of {service}", lambda: self.ctl(f"exec -n {service} -- sh -ec '{script}; echo .'"))[
            :-1
        ].strip()

    def write(self, text: str) -> None:
        for service, file in FILES.items():
            self.run(service, f"echo {text} >{file}; chown 70 {file}")

    def read(self) -> list[str]:
        return [self.run(service, f"cat {file}") for service, file in FILES.items()]


def test_all_data_returns_in_a_running_cluster_and_on_a_new_server(bed: Bed) -> None:
    user = User(bed)
    (first, second), shop = user.servers(2), Shop(user)
    user.swarmctl(f"{SETUP} node1 node2")
    user.swarmctl("cluster update --heartbeatperiod 1s")
    user.swarmctl("node update --label-add may-run-1=yes node1")
    user.swarmctl("node update --label-add may-run-2=yes node2")
    shop.deploy({"skep.backup.dump": "cat /rows/table /rows/absent"}, {})
    user.swarmctl("node update --label-add may-run-2=yes node1")
    shop.write("honey")
    shop.run("db", "touch /cache/page")

    # A dump that fails halfway is no backup, and cannot be restored.
    user.machine.run("echo earlier >/run/shop/nightly.tar")
    failed = shop.ctl("cluster export --pause 10s nightly.tar", 4)
    assert user.machine.run("cat /run/shop/nightly.tar") == "earlier"
    assert lines_with(failed, "shop_rows", "exit code 1", "absent"), failed
    assert lines_with(failed, "leaves out /opt/legacy", "skep.backup.include=/opt/legacy"), failed
    findings = shop.ctl("doctor", 1)
    assert "the backups leave out /opt/legacy" in findings and "shop_rows has failed" in findings, findings
    assert "incomplete or damaged" in shop.ctl("restore --yes --volume shop_rows nightly.tar.incomplete", 1)

    shop.deploy({}, {"skep.backup.include": "/opt/legacy"})
    assert "leaves out" not in shop.ctl("cluster export --pause 10s cluster.tar")
    assert not re.search("leave out|has failed", user.machine.run("swarmctl doctor 2>&1", check=False))
    assert "cache" not in user.machine.run("tar -tf /run/shop/cluster.tar")

    shop.write("spoiled")
    shop.run("app", "echo new >/uploads/later")
    user.machine.run("cd /run/shop; head -c -2048 cluster.tar >cut.tar")
    assert "not a complete archive" in shop.ctl("restore --yes --stack shop cut.tar", 1)
    assert shop.read() == ["spoiled"] * 3

    (kept,) = re.findall(r"volume (\S+)\. ", shop.ctl("restore --yes --volume shop_uploads --file logo cluster.tar"))
    assert shop.run("app", "cat /uploads/logo /uploads/later").split() == ["honey", "new"]
    user.machine.run(f"swarmctl volume export {kept} | swarmctl volume import --yes shop_uploads")
    assert shop.run("app", "cat /uploads/*").split() == ["new", "spoiled"]

    restored = shop.ctl("restore --yes --stack shop - <cluster.tar")
    assert shop.read() == ["honey"] * 3
    assert shop.run("db", "echo /cache/*") == "/cache/page"
    assert first.run("stat -c %u /opt/legacy/ledger; cat /opt/legacy.before-restore-*/ledger").split() == [
        "70",
        "spoiled",
    ]
    shop.ctl("stack stop legacy")
    first.run("cd /opt; mv legacy newer; mv legacy.before-restore-* legacy")
    shop.ctl("stack start legacy")
    assert shop.run("legacy", "cat /host/ledger") == "spoiled"
    (kept,) = re.findall(r"volume (shop_rows\S+)\. ", restored)
    assert user.machine.run(f"swarmctl volume export {kept} | tar -xO") == "spoiled"
    assert not re.search(
        r"restoring|run-restore", shop.ctl("volume ls") + shop.ctl("service ls") + shop.ctl("network ls")
    )

    # The copies that the restores have kept die with the node, so only they are missing.
    shop.write("wax")
    wait("a recovery point", lambda: shop.ctl("volume snapshot shop_uploads"))
    for row in user.rows("volume ls"):
        if row["name"].startswith("shop_uploads.before"):
            shop.ctl(f"volume rm --yes {row['name']}")
    second.cut_power()
    wait("the loss of the node", lambda: user.rows("volume points")[0]["sourceIsDown"])
    assert "shop_uploads from the standby on node1" in shop.ctl("cluster export --pause 10s cluster.tar")
    user.swarmctl("node rm --force node2")
    assert "shop_uploads from the standby on node1" in shop.ctl("cluster export --pause 10s cluster.tar")

    first.cut_power()
    new = Bare(user, 3)
    assert "shop_cache is excluded" in shop.ctl(f"{SETUP} --restore cluster.tar node3")
    assert shop.read() == ["wax"] * 3
    assert shop.run("db", "echo /cache/*") == "/cache/*"
    shop.write("propolis")
    shop.ctl(f"{SETUP} --restore cluster.tar node3")
    assert shop.read() == ["propolis"] * 3, "a repeated restore has replaced data"
    assert new.run("ls -d /opt/legacy*") == "/opt/legacy"

    user.swarmctl("service rm shop_legacy")
    user.machine.run("cd /run/shop; gzip -k cluster.tar")
    assert "decompressed" in shop.ctl("restore --yes --stack shop cluster.tar.gz", 1)
    shop.ctl("service update --label-add 'skep.backup.dump=echo \"$(cat /absent)\"' shop_db")
    failed = shop.ctl("cluster export --pause 10s later.tar", 4)
    assert "has written nothing" in failed and lines_with(failed, "leaves out /opt/legacy", "volume rm"), failed
    wait("the removal of the record", lambda: shop.ctl("volume rm --yes /opt/legacy"))
    assert "leave out" not in user.machine.run("swarmctl doctor 2>&1", check=False)
    assert new.run("cat /opt/legacy/ledger") == "propolis"
