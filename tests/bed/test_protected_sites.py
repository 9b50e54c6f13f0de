"""A client without the password requests 20 protected sites and paths, through the life of a cluster."""

import http.client
import json
import ssl
from functools import partial
from pathlib import Path

import pytest
from authority import Authority, start_names
from bare import User, newer_programs
from proxy import LOGIN, PASSWORD, admin, mirror, router
from registry import HERE
from rented import Rented
from servers import REGISTRY, Bed
from test_journey import COMMAND_TIMEOUT, PREVIOUS_RELEASE
from waiting import DEADLINE, FULL, Load, wait

pytestmark = pytest.mark.slow

# The previous release has only Traefik's labels. Each of these domains is in `skep.domain` too.
WHOLE, PATHS = [f"whole{number}" for number in range(5)], [f"path{number}" for number in range(5)]
LABELLED, LABELLED_PATHS = [f"site{number}" for number in range(5)], [f"part{number}" for number in range(5)]
OLD_PAGES = [*WHOLE, *(f"{name}/admin" for name in PATHS)]
NEW_PAGES = [*LABELLED, *(f"{name}/admin" for name in LABELLED_PATHS)]


def domains(names: list[str]) -> str:
    return ",".join(f"{name}.example" for name in names)


def with_routers(version: int) -> dict[str, object]:
    labels = ["services.web.loadbalancer.server.port=8000"]
    for number, (whole, path) in enumerate(zip(WHOLE, PATHS, strict=True)):
        labels += router(whole, f"Host(`{whole}.example`)", "password")
        labels += router(path, admin(path), "password", priority=number)

    def traefik(labels: list[str]) -> dict[str, object]:
        return {"labels": ["traefik.enable=true", *(f"traefik.http.{label}" for label in labels)]}

    web = mirror(f"skep.domain={domains(WHOLE + PATHS)}", deploy=traefik(labels), environment=[f"NAME={version}"])
    return {"web": web, "login": mirror(deploy=traefik([PASSWORD, "services.login.loadbalancer.server.port=8000"]))}


def with_labels(version: int) -> dict[str, object]:
    password = f"skep.domain.password=staff for {domains(LABELLED)}, /admin"
    return {
        "web": mirror(f"skep.domain={domains(LABELLED + LABELLED_PATHS)}", password, environment=[f"NAME={version}"])
    }


class Sites:
    def __init__(self, bed: Bed) -> None:
        self.laptop, self.user = bed.client, User(bed)
        self.servers = [Rented(self.user, number) for number in (1, 2, 3)]
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.check_hostname, self.context.verify_mode = False, ssl.CERT_NONE
        self.laptop.run(f"cp {HERE}/mirror.py /run; echo bee:honey >/run/staff.txt")

    def run(self, arguments: str) -> str:
        return self.laptop.run(f"swarmctl {arguments} 2>&1", seconds=COMMAND_TIMEOUT)

    def deploy(self, stack: str, services: dict[str, object]) -> None:
        more = {"configs": {"mirror.py": {"file": "mirror.py"}}, "secrets": {"staff": {"file": "staff.txt"}}}
        self.laptop.path(f"/run/{stack}.yaml").write_text(json.dumps({"services": services, **more}))
        self.run(f"deploy --prune --name {stack} -f /run/{stack}.yaml")

    def get(self, server: Rented, page: str, headers: dict[str, str]) -> int:
        name, _, path = page.partition("/")
        client = http.client.HTTPConnection(f"{name}.example")
        connection = self.laptop.connect(server.address, 443, timeout=3)
        with self.context.wrap_socket(connection, server_hostname=client.host) as client.sock:
            client.request("GET", f"/{path}", headers=headers)
            return client.getresponse().status

    def try_without_password(self, server: Rented) -> None:
        for page in OLD_PAGES + NEW_PAGES:
            try:
                status = self.get(server, page, {})
            except (OSError, http.client.HTTPException):
                return
            assert status >= 400, page

    def wait_served(self, pages: list[str]) -> None:
        def is_served() -> bool:
            for server in self.servers:
                for page in pages:
                    assert (self.get(server, page, {}), self.get(server, page, LOGIN)) == (401, 200), page
            return True

        wait("the sites", is_served, 2 * DEADLINE, pause=1)


def test_no_protected_byte_leaves_through_an_upgrade_deploys_restarts_and_a_power_cut(bed: Bed, programs: Path) -> None:
    has_previous = (PREVIOUS_RELEASE / "swarmd").exists()
    assert has_previous or not FULL, "the full run starts from the previous release; run .ci/install/releases"
    first, second = (PREVIOUS_RELEASE, programs) if has_previous else (programs, newer_programs(bed, programs))
    sites = Sites(bed)
    start_names(bed, sites.servers[0].address)
    sites.laptop.environment["PATH"] = f"{first}:{bed.search_path}"
    sites.run(f"cluster setup --env SWARM_INSECURE_REGISTRY={REGISTRY} node1 node2 node3")
    sites.run(f"https enable {Authority(bed).flags}")
    sites.deploy("old", with_routers(1))
    sites.laptop.environment["PATH"] = f"{second}:{bed.search_path}"
    if has_previous:
        with pytest.raises(ChildProcessError, match="upgrade all managers first"):
            sites.deploy("new", with_labels(1))
    sites.run(f"cluster upgrade --from {second}")

    with Load(*[partial(sites.try_without_password, server) for server in sites.servers], pause=0.2) as load:
        sites.deploy("new", with_labels(1))
        sites.wait_served(OLD_PAGES + NEW_PAGES)
        wait(
            "a proxy without the socket", lambda: "docker.sock" not in sites.run("service inspect skep-https"), pause=1
        )
        sites.deploy("old", with_routers(2))
        sites.deploy("new", with_labels(2))
        sites.run("service scale old_web=0 old_login=0 new_web=0")
        load.advance(2)
        sites.run("service rm old_login")
        sites.run("service scale old_web=1 new_web=1")
        load.advance(2)
        sites.deploy("old", with_routers(3))
        sites.run("service update --force skep-https")
        sites.wait_served(OLD_PAGES + NEW_PAGES)
        for server in sites.servers:
            server.cut_power()
        for server in sites.servers:
            server.boot()
        sites.wait_served(OLD_PAGES + NEW_PAGES)
        sites.run("stack rm old new")
        load.advance(2)
    print(f"0 protected answers in {load.count} rounds of 20 requests")
