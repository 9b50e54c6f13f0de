"""The program of test services. It answers each line with its task, the client's address and the line.

It listens on the port of its argument (default 7000) for TCP and UDP, IPv4 and IPv6. The next port has only TCP on IPv4.
"""

import contextlib
import os
import signal
import socket
import sys
import threading


def answer(client: str, line: bytes) -> bytes:
    return f"{os.environ.get('TASK', 'host')} {client.removeprefix('::ffff:')} ".encode() + line


def converse(connection: socket.socket, client: str) -> None:
    with connection, contextlib.suppress(OSError):
        for line in connection.makefile("rb"):
            connection.sendall(answer(client, line))


def accept(listener: socket.socket) -> None:
    while True:
        connection, client = listener.accept()
        threading.Thread(target=converse, args=(connection, client[0])).start()


def main(port: int) -> None:
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    datagrams = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    datagrams.bind(("::", port))
    ipv4 = socket.create_server(("0.0.0.0", port + 1))
    both = socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)
    for listener in ipv4, both:
        threading.Thread(target=accept, args=(listener,)).start()
    while True:
        line, client = datagrams.recvfrom(65535)
        with contextlib.suppress(OSError):
            datagrams.sendto(answer(client[0], line), client)


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 7000)
