"""One server with the cluster's proxy, and the labels that tests give to sites behind it."""

import hashlib
import http.client
import json
import ssl
from base64 import b64encode
from dataclasses import dataclass
from typing import Any

from authority import IMAGE
from cluster import Cluster
from registry import HERE
from servers import REGISTRY, Bed
from waiting import wait

PASSWORD = "middlewares.password.basicauth.users=bee:{SHA}" + b64encode(hashlib.sha1(b"honey").digest()).decode()
LOGIN = {"Authorization": "Basic " + b64encode(b"bee:honey").decode()}
STOCK_PORT = 8443
LISTENS = "import os, socket; socket.create_connection(('127.0.0.1', os.getenv('PORT', 8000)))"


def router(name: str, rule: str, middlewares: str = "", **options: object) -> list[str]:
    options |= {"rule": rule, "middlewares": middlewares}
    return [f"routers.{name}.{option}={value}" for option, value in options.items() if value]


def admin(host: str) -> str:
    return f"Host(`{host}.example`) && PathPrefix(`/admin`)"


def mirror(*labels: str, **more: object) -> dict[str, object]:
    """Returns a service that runs mirror.py. Its health check lets an update start the new task first."""
    check = {"test": ["CMD", "python3", "-S", "-c", LISTENS], "interval": "30s", "start_period": "60s"}
    run = {"image": f"{REGISTRY}/python:3-alpine", "command": ["python3", "/mirror.py"], "configs": ["mirror.py"]}
    return {**run, "expose": ["8000"], "labels": labels, "healthcheck": check | {"start_interval": "300ms"}, **more}


@dataclass
class Answer:
    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def facts(self) -> Any:
        """Returns what has reached mirror.py."""
        assert self.status == 200, f"{self.status} {self.body!r}"
        return json.loads(self.body)


class Proxy(Cluster):
    """One server with the proxy, in a network that a test can fill."""

    def __init__(self, bed: Bed) -> None:
        super().__init__(bed, "oci", 1)
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.check_hostname, self.context.verify_mode = False, ssl.CERT_NONE

    def enable(self, subnet: str = "10.77.0.0/27") -> None:
        self.ctl(f"https enable --detach --no-acme --image {IMAGE} --subnet {subnet}")
        self.ctl("user open")
        self.manager.run(f"cp {HERE}/mirror.py /run")
        self.tasks("skep-https")

    def ctl(self, arguments: str, key: str = "") -> str:
        return self.manager.run(f"{key} swarmctl {arguments} 2>&1")

    def key(self, arguments: str, key: str = "") -> str:
        """Adds or updates a user, and returns the variable with the new key."""
        return f"SWARM_KEY='{self.manager.run(f'{key} swarmctl user {arguments} --pipeline')}'"

    def site(self, stack: str, domains: str, traefik: list[str], key: str = "", replicas: int = 1) -> str:
        """Deploys mirror.py as STACK_web."""
        labels = [f"traefik.http.{label}" for label in [*traefik, f"services.{stack}.loadbalancer.server.port=8000"]]
        labels += ["traefik.enable=true", "skep.domain=" + ",".join(f"{name}.example" for name in domains.split())]
        web = mirror(deploy={"labels": labels, "replicas": replicas}, healthcheck={"disable": True})
        return self.release(stack, {"web": web}, "--detach", key)

    def release(self, stack: str, services: dict[str, Any], flags: str = "", key: str = "", **more: object) -> str:
        file = {"services": services, "configs": {"mirror.py": {"file": "mirror.py"}}, **more}
        self.manager.path(f"/run/{stack}.yaml").write_text(json.dumps(file))
        return self.ctl(f"deploy {flags} --name {stack} -f /run/{stack}.yaml", key)

    def start_stock_traefik(self, *more: str) -> dict[str, object]:
        """Deploys a Traefik that reads labels itself, on STOCK_PORT. Returns the `networks` of a stack behind it."""
        self.ctl("network create edge")
        flags = "providers.swarm.network=edge providers.swarm.exposedbydefault=false providers.swarm.refreshseconds=1"
        flags += " entrypoints.websecure.address=:443 entrypoints.websecure.http.tls=true"
        stock = {"image": IMAGE, "command": [*(f"--{flag}" for flag in flags.split()), *more], "networks": ["edge"]}
        stock |= {"volumes": ["/var/run/docker.sock:/var/run/docker.sock"], "ports": [f"{STOCK_PORT}:443"]}
        networks: dict[str, object] = {"edge": {"external": True}}
        self.release("stock", {"traefik": stock}, networks=networks)
        return networks

    def ask(self, page: str, headers: dict[str, str] | None = None, body: str | None = None, port: int = 443) -> Answer:
        """Requests NAME.example/PATH for `NAME/PATH`. With a body, the method is POST, which the proxy never repeats."""
        name, _, path = page.partition("/")
        client = http.client.HTTPConnection(f"{name}.example")
        connection = self.client.connect(self.manager.address, port)
        with self.context.wrap_socket(connection, server_hostname=client.host) as client.sock:
            client.request("GET" if body is None else "POST", f"/{path}", body, headers or {})
            response = client.getresponse()
            return Answer(response.status, dict(response.getheaders()), response.read())

    def get(self, page: str, headers: dict[str, str] | None = None) -> int:
        return self.ask(page, headers).status

    def expect(self, statuses: dict[str, int], headers: dict[str, str] | None = None) -> None:
        def compare() -> bool:
            found = {page: self.get(page, headers) for page in statuses}
            assert found == statuses, found
            return True

        wait("the routes", compare)
