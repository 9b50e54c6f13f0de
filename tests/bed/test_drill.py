"""A drill restores a backup beside its running original, and nothing outside sees it."""

import json
import time
from typing import Any

from bare import User
from cluster import PROBE_IMAGE
from host import PROBE
from receivers import Hooks
from servers import OUTSIDE, REGISTRY, Bed, Server
from waiting import DEADLINE, FULL, wait

SETUP = f"cluster setup --no-trial --env SWARM_INSECURE_REGISTRY={REGISTRY}"
# The seconds for which the drill runs beside production.
DURATION = 600 if FULL else 0
SYSLOG, PUBLISHED = 5140, 8000


def count_packets(server: Server, rule: str) -> None:
    hook = "type filter hook prerouting priority -400"
    server.run(f"nft 'table inet watch {{ chain watch {{ {hook}; {rule} counter; }}; }}'")


def packets(server: Server) -> int:
    return int(server.run("nft list table inet watch").split("packets ")[1].split()[0])


def test_a_drill_answers_with_the_data_and_reaches_only_its_repository(bed: Bed) -> None:
    user = User(bed)
    (production, spare), laptop = user.servers(2), user.machine
    laptop.environment["XDG_CONFIG_HOME"] = "/run/config"
    hooks, outside = Hooks(laptop), laptop.address
    laptop.start_probe(SYSLOG)
    user.swarmctl(f"{SETUP} --context prod node1")

    def service(**settings: object) -> dict[str, Any]:
        placement = {"constraints": ["node.hostname==node1"]}
        deploy = {"placement": placement, "update_config": {"monitor": "1s"}}
        return {"image": PROBE_IMAGE, "stop_signal": "KILL", "restart": "always", "deploy": deploy} | settings

    syslog = {"driver": "syslog", "options": {"syslog-address": f"udp://{outside}:{SYSLOG}"}}
    mail = f"while :; do echo sending; wget -qO- {hooks.url('mail')}; sleep 1; done & exec python3 -S /probe.py"
    services = {
        "app": service(
            command=["sh", "-c", mail], ports=[f"{PUBLISHED}:{PROBE}"], volumes=["data:/data"], logging=syslog
        ),
        "db": service(volumes=["rows:/rows"], labels={"skep.backup.exclude": "rows", "skep.backup.repository": "true"}),
        "vpn": service(network_mode="host", command=["sleep", "9999"]),
        "invoices": {
            "image": PROBE_IMAGE,
            "command": ["sh", "-c", f"wget -qO- {hooks.url('invoices')}; sleep 5"],
            "deploy": {"mode": "replicated-job", "labels": {"skep.schedule": "@every 10s"}},
        },
    }
    laptop.run("mkdir /run/shop")
    file = {"services": services, "volumes": {"data": {}, "rows": {}}}
    laptop.path("/run/shop/compose.yaml").write_text(json.dumps(file))
    laptop.run("cd /run/shop; swarmctl deploy")
    user.swarmctl(f"notify add --kind json alerts {hooks.url('alerts')}")
    user.swarmctl(f"notify add --kind heartbeat monitor {hooks.url('heartbeat')}")
    user.swarmctl("exec -n shop_app -- sh -c 'echo honey >/data/order'")
    # The backup has a run of the job that has not ended.
    wait("the first invoice", lambda: hooks.bodies("invoices"))
    user.swarmctl("cluster export --pause 10s /run/cluster.tar")

    count_packets(production, f"ip saddr {spare.address}")
    count_packets(laptop, f"ip saddr {spare.address} th dport {{ 8099, {SYSLOG} }}")
    drill = f"{SETUP} --restore /run/cluster.tar --drill --repository {OUTSIDE}:{PROBE} node2"
    report = {row["service"]: row for row in user.rows(drill)}
    results = {name: row["result"] for name, row in report.items()}
    assert results == {"shop_app": "answers", "shop_db": "runs", "shop_vpn": "skipped"}, report
    assert 0 < report["shop_app"]["dataAgeSeconds"] < 10 * DEADLINE

    def inside(name: str, script: str) -> str:
        return user.swarmctl(f"--context drill exec -n shop_{name} -- sh -c '{script}'")

    def reaches(name: str, host: str, port: int) -> bool:
        connect = f'python3 -Sc "import socket; socket.create_connection((\\"{host}\\", {port}), 3)"'
        return inside(name, f"{connect} 2>/dev/null && echo yes || echo no") == "yes"

    def check_isolation() -> bool:
        assert inside("app", "echo $SKEP_DRILL; cat /data/order").split() == ["1", "honey"]
        assert laptop.ask(spare.address, PUBLISHED) and reaches("app", "db", PROBE)
        assert reaches("db", OUTSIDE, PROBE) and not reaches("app", OUTSIDE, PROBE)
        assert not reaches("db", outside, 8099) and not reaches("db", production.address, PUBLISHED)
        return True

    check_isolation()
    assert user.swarmctl("node ls --format '{{.Hostname}}'") == "node1"
    assert user.rows("cluster ls")[0]["id"] != user.rows("--context drill cluster ls")[0]["id"]
    assert "drill" in user.refused("--context drill service run shop_invoices")
    assert "drill" in user.refused(f"{SETUP} --restore /run/cluster.tar node2")
    assert "drill" in laptop.run("swarmctl --context drill cluster export /run/drill.tar 2>&1", check=False)
    assert "running cluster" in user.refused(f"{SETUP} --restore /run/cluster.tar --drill node1")
    user.swarmctl("cluster export --pause 10s /run/newer.tar")
    assert "another archive" in user.refused(drill.replace("cluster.tar", "newer.tar"))

    spare.cut_power()
    spare.boot()
    wait("the drill after its reboot", check_isolation, pause=1)
    invoices, end = len(hooks.bodies("invoices")), time.monotonic() + DURATION

    def has_run_long_enough() -> bool:
        return len(hooks.bodies("invoices")) > invoices and time.monotonic() > end

    wait("further invoices of production", has_run_long_enough, DURATION + DEADLINE)
    assert "shop_app" in user.swarmctl(drill.replace(f"--repository {OUTSIDE}:{PROBE}", ""))
    wait("the end of the access to the repository", lambda: not reaches("db", OUTSIDE, PROBE))
    assert not user.rows("--context drill service ps shop_invoices")
    assert (packets(production), packets(laptop)) == (0, 0)
    assert hooks.bodies("mail") and hooks.bodies("heartbeat"), "production must have sent what the drill has not"
    assert json.loads(laptop.path("/run/config/swarmctl/contexts.json").read_text())["current"] == "prod"
