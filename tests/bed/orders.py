"""Orders for the shop on rented servers."""

import contextlib
import itertools
from collections.abc import Callable

from cluster import request
from rented import Rented, RentedCluster
from waiting import DEADLINE, wait


class Orders:
    """Sends numbered orders through all servers, and remembers those that the shop has acknowledged."""

    def __init__(self, cluster: RentedCluster) -> None:
        self.client, self.numbers = cluster.bed.client, itertools.count()
        self.acknowledged: set[str] = set()

    def send(self, server: Rented) -> bool:
        item = f"order {next(self.numbers)}"
        request(self.client.connect(server.address, 8080, timeout=3), "/orders", item)
        self.acknowledged.add(item)
        return True

    def sender(self, server: Rented) -> Callable[[], None]:
        def send() -> None:
            with contextlib.suppress(OSError, AssertionError, ValueError):
                self.send(server)

        return send

    def wait_open(self, servers: list[Rented]) -> None:
        """Waits until ten orders in a row succeed through each server."""
        wait("the shop", lambda: all(self.send(server) for server in servers * 10), 2 * DEADLINE, pause=1)

    def lost(self, server: Rented) -> set[str]:
        stored = request(self.client.connect(server.address, 8080), "/orders")
        return self.acknowledged - {order["item"] for order in stored}
