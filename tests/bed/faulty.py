"""A web server that breaks while it keeps running. The file /fault or the variable FAULT names its fault.

It begins to listen after the seconds in the variable DELAY.
"""

import os
import select
import signal
import socket
import threading
import time

FILE = "/fault"
ADDRESSES = {"deaf": None, "moved": ("", 3000), "local": ("127.0.0.1", 8000), "named": (socket.gethostname(), 8000)}
ANSWERS = {
    "error": b"HTTP/1.1 500 Oops\r\nContent-Length: 4\r\n\r\noops",
    # Go's own text, which Traefik sends too.
    "missing": b"HTTP/1.1 404 Not Found\r\nContent-Length: 19\r\n\r\n404 page not found\n",
    "loop": b"HTTP/1.1 301 Moved\r\nLocation: /\r\nContent-Length: 0\r\n\r\n",
    "ssh": b"SSH-2.0-OpenSSH_9.2\r\n",
}
GOOD = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 5\r\n\r\nhoney"


def fault() -> str:
    try:
        with open(FILE) as file:
            return file.read()
    except FileNotFoundError:
        return os.getenv("FAULT", "")


def answer(connection: socket.socket) -> None:
    with connection:
        request = connection.recv(9999)
        print(request.partition(b"\r\n")[0].decode() or "bare connection", flush=True)
        while fault() == "hang":
            time.sleep(1)
        connection.sendall(GOOD if request.startswith(b"GET /healthz ") else ANSWERS.get(fault(), GOOD))


def serve(address: tuple[str, int]) -> None:
    """Returns when a fault moves the server."""
    with socket.create_server(address) as listener:
        while ADDRESSES.get(fault(), ("", 8000)) == address:
            if select.select([listener], [], [], 0.3)[0]:
                threading.Thread(target=answer, args=(listener.accept()[0],)).start()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    time.sleep(float(os.getenv("DELAY", "0")))
    while True:
        if wanted := ADDRESSES.get(fault(), ("", 8000)):
            serve(wanted)
        else:
            time.sleep(0.3)
