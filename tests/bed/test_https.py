"""examples/https with the real Traefik, which `.ci/install/traefik` installs. Its certificate authority is Pebble."""

import io
import json
import os
import ssl
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cluster import Cluster, lines_with, request
from host import execute
from machines import add_manager, hand_back, take_over
from registry import CACHE, SHOP, registry_storage, store
from servers import SWITCH, Bed
from stacks import RARE_CHECKS
from waiting import DEADLINE, Load, wait

EXAMPLE = SHOP.parent / "https"
TRAEFIK = CACHE.parent / "traefik"
CERTIFICATE = TRAEFIK / "cert.pem"
DOMAIN = "shop.example"


def start_authority(cluster: Cluster) -> None:
    """Starts Pebble on the switch, for which each name leads to the last node."""
    switch = cluster.bed.switch
    settings = {"listenAddress": ":14000", "managementListenAddress": ":15000", "httpPort": 80, "tlsPort": 443}
    files = {"certificate": str(CERTIFICATE), "privateKey": f"{TRAEFIK}/key.pem"}
    switch.path("/run/pebble.json").write_text(json.dumps({"pebble": settings | files}))
    off = "-http01 '' -https01 '' -tlsalpn01 '' -defaultIPv6 ''"
    switch.start("names", f"pebble-challtestsrv {off} -defaultIPv4 {cluster.nodes[-1].address}")
    quick = "PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0"
    switch.start("pebble", f"env {quick} pebble -config /run/pebble.json -dnsserver 127.0.0.1:8053")
    wait("Pebble", lambda: all(switch.reaches(SWITCH, it) for it in [8053, 14000, 15000]))


def root_certificate(cluster: Cluster) -> str:
    """Returns the certificate with which Pebble signs. It creates a new one at each start."""
    context = ssl.create_default_context(cafile=CERTIFICATE)
    with context.wrap_socket(cluster.client.connect(SWITCH, 15000), server_hostname=SWITCH) as connection:
        connection.sendall(b"GET /roots/0 HTTP/1.0\r\n\r\n")
        return connection.makefile().read().split("\n\n", 1)[1]


def build_image() -> None:
    """Stores an image of Traefik that trusts Pebble, as the official one trusts the public authorities."""
    # With the same certificate, each run stores the same image.
    if not CERTIFICATE.exists():
        command = f"openssl req -x509 -days 3650 -nodes -subj /CN=pebble -addext subjectAltName=IP:{SWITCH}"
        execute([*command.split(), "-keyout", f"{TRAEFIK}/key.pem", "-out", str(CERTIFICATE)])
    trusted = CERTIFICATE.read_bytes()
    archive, entry = io.BytesIO(), tarfile.TarInfo("etc/ssl/certs/ca-certificates.crt")
    entry.size = len(trusted)
    with tarfile.open(fileobj=archive, mode="w", dereference=True) as tar:
        tar.add(TRAEFIK / "bin/traefik", "traefik")
        # The program needs no library, but the loader.
        tar.add(next(it for it in execute(["ldd", "/bin/sh"]).split() if "/ld-" in it))
        tar.addfile(entry, io.BytesIO(trusted))
    store(registry_storage(), "traefik:3.7", archive.getvalue(), {"Entrypoint": ["/traefik"]})


class Site:
    """The shop behind Traefik, deployed as the README says."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, manager = cluster, cluster.manager
        start_authority(cluster)
        self.context = ssl.create_default_context(cadata=root_certificate(cluster))
        wait("the label", lambda: cluster.docker("node update --label-add shop=data node1"))
        manager.run("echo beeswax | docker secret create shop_db_password -")
        manager.environment |= {
            "EMAIL": "bee@example.com",
            "DOMAIN": DOMAIN,
            "ACME_SERVER": f"https://{SWITCH}:14000/dir",
        }
        self.deploy()
        wait(
            "the certificate and the shop",
            lambda: [self.call(it) for it in ["/", "/orders"] * 4],
            3 * DEADLINE,
            pause=1,
        )

    def deploy(self) -> None:
        commands = [it for it in (EXAMPLE / "README.md").read_text().splitlines() if it.startswith("docker stack")]
        if os.getenv("SKEP_BED_EMULATED"):
            self.cluster.manager.path("/run/more.yaml").write_text(
                json.dumps({"version": "3.8", "services": RARE_CHECKS})
            )
            commands[-1] = commands[-1].replace("-c shop.yaml", "-c shop.yaml -c /run/more.yaml")
        self.cluster.manager.run("; ".join([f"cd '{EXAMPLE}'", *commands]))

    def hide_orders(self) -> None:
        """Changes a route. Only a Traefik whose socket works learns that."""
        rule = f"traefik.http.routers.shop.rule='Host(`{DOMAIN}`) && !Path(`/orders`)'"
        wait("the update", lambda: self.cluster.docker(f"service update --detach --label-add {rule} shop_web"))

        def is_hidden() -> bool:
            try:
                self.call("/orders")
            except AssertionError as error:
                return " 404 " in str(error)
            return False

        wait("the new route", is_hidden, pause=1)

    def call(self, path: str = "/", body: str | None = None) -> Any:
        """Sends a request to a worker, and verifies the certificate."""
        connection = self.cluster.client.connect(self.cluster.nodes[-1].address, 443)
        return request(self.context.wrap_socket(connection, server_hostname=DOMAIN), path, body, DOMAIN)


@pytest.fixture(scope="module")
def site(programs: Path) -> Iterator[Site]:
    with Bed(programs) as bed:
        yield Site(Cluster(bed, "oci").start())


@pytest.mark.slow
def test_the_shop_has_a_certificate_and_traefik_sees_the_client(site: Site) -> None:
    assert site.call("/orders", "honey")["item"] == "honey"
    [line] = wait("the log", lambda: lines_with(site.cluster.docker("service logs --raw https_traefik"), "POST"))
    assert line.split()[0] == site.cluster.client.address


@pytest.mark.slow
def test_no_request_fails_during_updates_and_a_restart_of_swarmd(site: Site) -> None:
    cluster = site.cluster
    [traefik] = cluster.tasks("https_traefik")
    with Load(site.call, site.call, pause=0.05) as load:
        load.advance(10)
        cluster.manager.kill("swarmd", "TERM")
        load.advance(20)
        cluster.manager.start_swarmd()
        cluster.wait_ready()
        for service in "shop_app", "shop_web":
            cluster.update(service)
        site.hide_orders()
    print(f"0 of {load.count} requests failed")
    assert cluster.tasks("https_traefik")[0].id == traefik.id


@pytest.mark.emulated
def test_the_stacks_go_through_a_takeover_and_back_without_an_edit(bed: Bed) -> None:
    cluster = Cluster(bed, "stock", 2).start()
    cluster.docker("swarm update --dispatcher-heartbeat 30s")
    site, manager = Site(cluster), cluster.manager
    tasks = {name: cluster.tasks(name) for name in ["https_traefik", "shop_db", "shop_app"]}
    with Load(site.call, pause=1) as load:
        add_manager(cluster, manager)
        manager.run("swarmctl takeover --check")
        take_over(cluster)
        site.hide_orders()
        manager.kill("swarmd", "TERM")
        load.advance(3)
        manager.start_swarmd()
        cluster.wait_ready()
        site.deploy()
        wait("the route of the file", lambda: [site.call("/orders")], pause=1)
        hand_back(cluster, [manager])
        site.hide_orders()
    print(f"0 of {load.count} requests failed")
    assert {name: cluster.tasks(name) for name in tasks} == tasks
