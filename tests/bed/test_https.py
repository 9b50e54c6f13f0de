"""examples/https with the real Traefik, which `.ci/install/traefik` installs. Its certificate authority is Pebble."""

import json
import os
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from authority import Authority, start_names
from cluster import Cluster, lines_with, request
from machines import add_manager, hand_back, take_over
from registry import SHOP
from servers import Bed
from stacks import RARE_CHECKS
from waiting import DEADLINE, Load, wait

EXAMPLE = SHOP.parent / "https"
DOMAIN = "shop.example"


class Site:
    """The shop behind Traefik, deployed as the README says."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, manager = cluster, cluster.manager
        start_names(cluster.bed, cluster.nodes[-1].address)
        authority = Authority(cluster.bed)
        self.context = ssl.create_default_context(cadata=authority.root)
        wait("the label", lambda: cluster.docker("node update --label-add shop=data node1"))
        manager.run("echo beeswax | docker secret create shop_db_password -")
        manager.environment |= {
            "EMAIL": "bee@example.com",
            "DOMAIN": DOMAIN,
            "ACME_SERVER": authority.url,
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
