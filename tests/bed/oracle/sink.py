"""Stands in for the journal and for syslog servers. Appends what each socket receives to a file in /run/host."""

import os
import socket
import threading


def record(source: socket.socket, name: str) -> None:
    while message := source.recv(1 << 17):
        with open(f"/run/host/{name}", "ab") as file:
            file.write(message)


def listen(family: int, address: str | tuple[str, int], name: str) -> None:
    datagrams = socket.socket(family, socket.SOCK_DGRAM)
    datagrams.bind(address)
    threading.Thread(target=record, args=(datagrams, name)).start()


if not os.path.exists("/run/systemd/journal"):
    os.makedirs("/run/systemd/journal")
    listen(socket.AF_UNIX, "/run/systemd/journal/socket", "journal")
listen(socket.AF_UNIX, "/run/host/syslog.sock", "unixgram")
listen(socket.AF_INET, ("127.0.0.1", 514), "udp")
server = socket.create_server(("127.0.0.1", 601))
while True:
    threading.Thread(target=record, args=(server.accept()[0], "tcp")).start()
