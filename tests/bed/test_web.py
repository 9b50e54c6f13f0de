"""`swarmctl web` on the machine of a user, for servers on which nothing was set up for it."""

import contextlib
import http.client
import json
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

from bare import User
from servers import Bed, Server
from waiting import wait


class Page:
    """A session at a `swarmctl web` that runs as the daemon `name`."""

    def __init__(self, machine: Server, name: str, options: str = "", variables: str = "") -> None:
        machine.start(name, f"env {variables} swarmctl web {options}")
        log = machine.directory / f"{name}.log"
        link = urlsplit(wait("the link", lambda: next((it for it in log.read_text().split() if "#login=" in it), "")))
        assert link.hostname == "127.0.0.1" and link.port
        self.machine, self.port = machine, link.port
        self.headers = {"Host": link.netloc, "Origin": f"http://{link.netloc}"}
        with self.call("login", {"token": link.fragment.removeprefix("login=")}) as answer:
            self.headers |= {"Cookie": answer.headers["Set-Cookie"].split(";")[0], "Skep-Key": json.load(answer)["key"]}

    @contextlib.contextmanager
    def call(self, name: str, body: Any = None) -> Iterator[http.client.HTTPResponse]:
        with self.machine.connect("127.0.0.1", self.port, timeout=60) as connection:
            client = http.client.HTTPConnection("127.0.0.1")
            client.sock = connection
            client.request("POST" if body else "GET", f"/api/{name}", body and json.dumps(body), self.headers)
            yield client.getresponse()

    def status(self, name: str, body: Any = None) -> int:
        with self.call(name, body) as answer:
            return answer.status

    def state(self) -> Any:
        """Returns the first event. Fails until the page has read the cluster."""
        with self.call("events") as events:
            state = json.loads(events.readline().removeprefix(b"data: "))
        assert state["loaded"], state["problem"]
        return state

    def nodes(self) -> dict[str, Any]:
        return {node["name"]: node for node in self.state()["nodes"].values()}


def test_the_page_is_carried_to_the_user_and_outlives_the_first_server(bed: Bed) -> None:
    user = User(bed)
    servers = user.servers(3)
    user.swarmctl("cluster setup root@node1 root@node2 root@node3")
    page, reader = Page(user.machine, "page"), Page(user.machine, "reader", "--read-only --listen 8420")
    assert reader.port == 8420
    assert not user.machine.reaches(user.machine.address, page.port)
    wait("the nodes", lambda: sorted(page.nodes()) == ["node1", "node2", "node3"])
    assert page.status("doctor") == 200

    pause = {"change": "node", "node": page.nodes()["node3"]["id"], "availability": "pause", "seen": 0}
    assert (reader.status("plan", pause), reader.status("apply", pause)) == (200, 403)
    assert "pause" not in user.swarmctl("node ls").lower()

    servers[0].cut_power()
    wait("the loss of node1", lambda: page.nodes()["node1"]["state"] == "down")
    assert page.status("apply", pause) == 200
    wait("the change", lambda: reader.nodes()["node3"]["availability"] == "pause")
    user.machine.kill("page", "INT")
    assert not user.machine.reaches("127.0.0.1", page.port)
