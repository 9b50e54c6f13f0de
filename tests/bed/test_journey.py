"""The life of a shop with HTTPS, a deployer's key, a standby, backups and notifications, judged by its visitor."""

import json
import re
import signal
import time
from datetime import datetime
from pathlib import Path
from typing import Any

from authority import Authority, point, start_names
from bare import User, newer_programs
from proxy import LOGIN, PASSWORD, router
from receivers import Ntfy
from registry import HERE, SHOP
from rented import Rented
from servers import REGISTRY, Bed, Server
from visitor import PROTECTED_PATH, Visitor
from waiting import DEADLINE, FULL, Load, wait

PREVIOUS_RELEASE = HERE.parents[1] / "target/releases/b79b17d2"
DOMAIN = "shop.example.com"
SETUP = f"swarmctl cluster setup --env SWARM_INSECURE_REGISTRY={REGISTRY}"
DEPLOY = "swarmctl deploy -f compose.yaml -f compose.override.yaml -f production.yaml -f no-ports.yaml"
PROTECTION = [
    PASSWORD.replace("password", "shop-password"),
    *router("shop-health", f"Host(`{DOMAIN}`) && Path(`{PROTECTED_PATH}`)", "shop-password"),
    "services.shop.loadbalancer.server.port=80",
]
PRODUCTION = {
    "web": {
        "labels": {"skep.domain": DOMAIN},
        "deploy": {"labels": ["traefik.enable=true", *(f"traefik.http.{label}" for label in PROTECTION)]},
    },
    "db": {"labels": {"skep.volumes.standby": "5s", "skep.volumes.failover": "2m"}},
}
# After the upgrade, these labels replace Traefik's.
LABELS = {
    "skep.domain": DOMAIN,
    "skep.domain.redirect": f"www.{DOMAIN}",
    "skep.domain.password": f"staff for {PROTECTED_PATH}",
    "skep.check": "/orders",
}
# The limit of a command that copies binaries to three servers, or waits for a whole stack.
COMMAND_TIMEOUT = 4 * DEADLINE


class Journey:
    """An admin's laptop has ssh to the servers. A pipeline on another machine has only a deployer's key."""

    def __init__(self, bed: Bed, programs: Path) -> None:
        self.bed, self.user, self.laptop = bed, User(bed), bed.client
        self.pipeline = Server(bed, "pipeline", 101).boot()
        self.servers = [Rented(self.user, number) for number in (1, 2, 3)]
        start_names(bed, self.servers[0].address)
        self.point_domains()
        self.authority, self.phone = Authority(bed), Ntfy(bed.switch)
        self.visitor = Visitor(bed.switch, DOMAIN, self.authority.root, [server.address for server in self.servers])
        self.version = 0
        if (PREVIOUS_RELEASE / "swarmd").exists():
            self.first_programs, self.upgrade_programs = PREVIOUS_RELEASE, programs
        else:
            assert not FULL, "the full run starts from the previous release; run .ci/install/releases"
            self.first_programs, self.upgrade_programs = programs, newer_programs(bed, programs)
        self.laptop.run(f"cp -r {SHOP.parent}/restic /var/lib/restic")
        self.pipeline.run(f"cp -r {SHOP} /var/lib/shop")

    def point_domains(self) -> None:
        for domain in DOMAIN, f"www.{DOMAIN}":
            point(self.bed, domain, self.servers[0].address)

    def as_admin(self, script: str) -> str:
        return self.laptop.run(f"cd /var/lib/restic; {script}", seconds=COMMAND_TIMEOUT)

    def as_deployer(self, script: str) -> str:
        return self.pipeline.run(f"cd /var/lib/shop; exec 2>&1; {script}", seconds=COMMAND_TIMEOUT)

    def use_clients(self, programs: Path) -> None:
        for machine in self.laptop, self.pipeline:
            machine.environment["PATH"] = f"{programs}:{self.bed.search_path}"

    def wait_notified(self, after: int, pattern: str) -> None:
        def is_notified() -> bool:
            texts = [f"{message['title']} {message['message']}" for message in self.phone.messages()[after:]]
            assert any(re.search(pattern, text) for text in texts), texts
            return True

        wait("a notification", is_notified, pause=1)

    def wait_synced(self, after: float) -> Any:
        """Returns the standby once it has a recovery point from after this time."""

        def synced() -> list[Any]:
            standbys = [standby for standby in self.user.rows("volume points") if standby.get("point")]
            return [row for row in standbys if datetime.fromisoformat(row["point"]["time"]).timestamp() > after]

        return wait("a recovery point", synced, 2 * DEADLINE, pause=1)[0]

    def open_shop(self) -> None:
        print(f"starting from {self.first_programs}")
        self.use_clients(self.first_programs)
        self.as_admin(f"{SETUP} node1 node2 node3")
        self.as_admin(f"swarmctl https enable --email bee@example.com {self.authority.flags}")
        self.as_admin(f"swarmctl notify add --kind ntfy phone {self.phone.url}")
        self.as_admin(f"swarmctl user open --address {DOMAIN}")
        key = self.as_admin("swarmctl user add shop-ci --role deployer --stack shop --pipeline")
        self.pipeline.use_buildah()
        self.pipeline.environment |= {"SWARM_KEY": key, "REGISTRY": f"{REGISTRY}/"}
        self.pipeline.path("/var/lib/shop/production.yaml").write_text(json.dumps({"services": PRODUCTION}))
        no_ports = "services: {web: {ports: !reset [], expose: [80]}}"
        self.pipeline.path("/var/lib/shop/no-ports.yaml").write_text(no_ports)
        assert f"https://{DOMAIN}" in self.as_deployer(DEPLOY)
        self.wait_for_password_prompt()

    def wait_for_password_prompt(self) -> None:
        wait("the password prompt", lambda: all(self.visitor.protected_status({}) == 401 for _ in range(6)), pause=1)
        assert self.visitor.protected_status(LOGIN) == 200

    def turn_on_backups(self) -> None:
        # All servers see this directory, as they would a bucket. The image stands in for that of the Dockerfile.
        bucket = self.bed.directory / "bucket"
        bucket.mkdir()
        job = f"{{build: !reset null, image: '{REGISTRY}/restic:1', volumes: ['{bucket}:{bucket}']}}"
        self.laptop.path("/var/lib/restic/compose.override.yaml").write_text(f"services: {{restic: {job}}}")
        self.as_admin(f"echo export RESTIC_REPOSITORY={bucket}/shop RESTIC_PASSWORD=wax >restic.env; swarmctl deploy")
        self.wait_synced(after=0)

    def check_version(self) -> None:
        assert {self.visitor.call("/")["version"] for _ in range(6)} == {self.version}

    def release(self) -> None:
        self.version += 1
        self.use_clients(self.upgrade_programs)
        source = (SHOP / "app.py").read_text().replace('{"visits"', f'{{"version": {self.version}, "visits"')
        self.pipeline.path("/var/lib/shop/app.py").write_text(source)
        self.as_deployer(DEPLOY)
        self.check_version()

    def upgrade(self) -> None:
        self.as_admin(f"swarmctl cluster upgrade --from {self.upgrade_programs}")
        for server in self.servers:
            server.run(f"cmp /proc/{server.daemon()}/exe {self.upgrade_programs}/swarmd")
        if self.first_programs == PREVIOUS_RELEASE:
            assert "newer binaries" in self.user.refused(f"cluster upgrade --from {PREVIOUS_RELEASE}")

    def replace_traefik_labels(self) -> None:
        file = {"services": PRODUCTION | {"web": {"labels": LABELS}}, "secrets": {"staff": {"environment": "STAFF"}}}
        self.pipeline.path("/var/lib/shop/production.yaml").write_text(json.dumps(file))
        self.pipeline.environment["STAFF"] = "bee:honey"
        self.as_deployer(DEPLOY)
        self.wait_for_password_prompt()
        self.wait_for_redirect()

    def wait_for_redirect(self) -> None:
        www = Visitor(self.bed.switch, f"www.{DOMAIN}", self.authority.root, self.visitor.addresses)
        wait("the redirect", lambda: www.protected_status({}) in (301, 308), pause=1)

    def bad_release(self) -> None:
        earlier = len(self.phone.messages())
        output = self.as_deployer(f"echo import missing_module >app.py; {DEPLOY} || echo exit code $?")
        assert "missing_module" in output and output.endswith("exit code 4"), output
        self.wait_notified(earlier, "deploy.*shop|shop.*deploy")
        self.check_version()

    def try_preview(self) -> None:
        key = self.as_admin("swarmctl user add previews --role deployer --stack 'shop-pr-*' --pipeline")
        as_preview = f"export SWARM_KEY={key};"
        files = "-f compose.yaml -f compose.override.yaml -f no-ports.yaml"
        self.pipeline.run(f"cp {SHOP}/app.py /var/lib/shop")
        self.as_deployer(f"{as_preview} swarmctl deploy --name shop-pr-1 --expires 1d {files}")
        order = self.visitor.orders[-1].item
        self.as_admin("swarmctl stack copy --yes shop shop-pr-1")
        orders = "swarmctl exec -n shop-pr-1_web -- wget -qO- http://127.0.0.1/orders"
        wait("the orders in the preview", lambda: order in self.as_admin(orders), pause=1)
        self.as_deployer(f"{as_preview} swarmctl stack expire shop-pr-1")
        assert "shop-pr-1" not in self.as_admin("swarmctl volume ls; swarmctl image ls")
        self.check_version()

    def rehearse_restore(self) -> None:
        order = self.visitor.orders[-1].item
        self.as_admin("swarmctl service run backup_restic")
        spare, certificates = Rented(self.user, 7), self.authority.orders()
        drill = f". ./restic.env; restic dump latest cluster.tar | {SETUP} --no-trial --restore - --drill node7"
        report = self.as_admin(drill)
        assert re.search(f"shop_web .*answers at .*https://{DOMAIN}", report), report
        tester = Visitor(self.bed.switch, DOMAIN, self.authority.root, [spare.address])
        assert order in [order["item"] for order in tester.call("/orders")]
        assert tester.protected_status({}) == 401
        tester.call("/orders", "rehearsal")
        assert "rehearsal" not in [order["item"] for order in self.visitor.call("/orders")]
        assert self.authority.orders() == certificates
        spare.cut_power()
        self.bed.servers.remove(spare)

    def cut_power_of_database(self) -> None:
        synced, earlier = time.time(), len(self.phone.messages())
        primary = self.wait_synced(after=synced)["sourceNodeId"]
        [name] = [node["description"]["hostname"] for node in self.user.rows("node ls") if node["id"] == primary]
        [lost] = [server for server in self.servers if server.name == name]
        forecast = self.as_deployer(f"swarmctl stack outage --node {name} shop")
        assert re.search("shop_orders +loses up to", forecast), forecast
        with self.visitor.outage(recovery_point=synced):
            lost.cut_power()
            self.visitor.addresses = [server.address for server in self.servers if server is not lost]
        self.wait_notified(earlier, "shop_orders")
        # The server returns with a stale copy of the database, which must serve nobody.
        lost.boot()
        returning = Visitor(self.bed.switch, DOMAIN, self.authority.root, [lost.address])
        newest = self.visitor.orders[-1].item
        listed = wait("the shop through the returned server", lambda: returning.call("/orders"), pause=1)
        assert newest in [order["item"] for order in listed]

    def restore_on_new_servers(self) -> None:
        backed_up = time.time()
        self.as_admin("swarmctl service run backup_restic")
        old, self.servers = self.servers, [Rented(self.user, number) for number in (4, 5, 6)]
        self.point_domains()
        with self.visitor.outage(recovery_point=backed_up):
            for server in old:
                server.cut_power()
            self.visitor.addresses = [server.address for server in self.servers]
            self.as_admin(f". ./restic.env; restic dump latest cluster.tar | {SETUP} --restore - node4 node5 node6")
        self.check_version()
        self.wait_synced(after=time.time())


def test_the_visitor_is_served_through_releases_an_upgrade_a_power_cut_and_a_restore(bed: Bed, programs: Path) -> None:
    journey = Journey(bed, programs)
    journey.open_shop()
    steps = [
        journey.turn_on_backups,
        journey.release,
        journey.upgrade,
        journey.replace_traefik_labels,
        journey.bad_release,
        journey.try_preview,
        journey.rehearse_restore,
        journey.cut_power_of_database,
        journey.restore_on_new_servers,
        journey.release,
    ]
    with Load(journey.visitor.place_order, pause=0.3), Load(journey.visitor.try_without_password, pause=0.5):
        for step in steps:
            # Each step gets the time limit of a test.
            signal.alarm(int(10 * DEADLINE))
            print(f"{time.strftime('%T', time.gmtime())} {step.__name__}", flush=True)
            step()
            journey.visitor.check()
        journey.wait_for_password_prompt()
        journey.wait_for_redirect()
        wait("a healthy cluster", lambda: journey.as_admin("swarmctl doctor"), pause=1)
