"""A relay in front of a manager's control socket. It counts the calls of clients, and can make the manager distant."""

import asyncio
import contextlib
import threading
from collections.abc import Callable
from typing import Self

from servers import Server

SOCKET = "/run/relay.sock"
# The bytes with which an HTTP/2 client begins, the length of a frame's header, and the type of frame that begins a call.
PREFACE, FRAME_HEADER, HEADERS = 24, 9, 1


class Relay:
    """Listens at SOCKET on the server during a `with` statement."""

    def __init__(self, server: Server) -> None:
        self.calls = 0
        # The seconds that the relay adds to a round trip.
        self.round_trip = 0.0
        self._server = server
        self._runner = asyncio.Runner()
        self._stopping = asyncio.Event()
        self._thread = threading.Thread(target=lambda: self._runner.run(self._stopping.wait()))

    def __enter__(self) -> Self:
        self._listener = self._runner.run(asyncio.start_unix_server(self._serve, self._server.path(SOCKET)))
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._runner.get_loop().call_soon_threadsafe(self._stopping.set)
        self._thread.join()
        self._listener.close()
        self._runner.close()

    async def _serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        answers, manager = await asyncio.open_unix_connection(self._server.path("/run/swarmd.sock"))
        await asyncio.gather(self._forward_requests(requests, manager), self._forward_answers(answers, client))

    async def _forward_requests(self, requests: asyncio.StreamReader, manager: asyncio.StreamWriter) -> None:
        with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            self._delay(manager.write, await requests.readexactly(PREFACE))
            while True:
                header = await requests.readexactly(FRAME_HEADER)
                self.calls += header[3] == HEADERS
                self._delay(manager.write, header + await requests.readexactly(int.from_bytes(header[:3])))
        self._delay(lambda _: manager.close(), b"")

    async def _forward_answers(self, answers: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            while data := await answers.read(1 << 16):
                self._delay(client.write, data)
        self._delay(lambda _: client.close(), b"")

    def _delay(self, deliver: Callable[[bytes], None], data: bytes) -> None:
        asyncio.get_running_loop().call_later(self.round_trip / 2, deliver, data)
