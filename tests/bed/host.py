"""Commands and sockets inside of a server or a container."""

import ctypes
import json
import shlex
import socket
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from waiting import DEADLINE

SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
PROTOCOLS = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}
# The port of probe.py.
PROBE = 7000
LIBC = ctypes.CDLL(None, use_errno=True)


class Answer(NamedTuple):
    """The ID of the task that has answered, and the client address that it saw."""

    task: str
    client: str


def exchange(connection: socket.socket, size: int = 1) -> Answer:
    """Sends this many bytes to probe.py, which sends them back."""
    connection.sendall(b"x" * size + b"\n")
    with connection.makefile() as reader:
        fields = reader.readline().split()
    if fields[2:] != ["x" * size]:
        raise ConnectionError("the answer is incomplete")
    return Answer(*fields[:2])


def execute(command: list[str], check: bool = True, seconds: float = DEADLINE) -> str:
    """Returns the output of a command. Without `check`, the command may fail, and the output includes its errors."""
    done = subprocess.run(
        command, env={"PATH": SYSTEM_PATH}, input="", capture_output=True, text=True, timeout=seconds, check=False
    )
    if check and done.returncode:
        raise ChildProcessError(f"`{shlex.join(command)}` exited with {done.returncode}: {done.stdout}{done.stderr}")
    return (done.stdout if check else done.stdout + done.stderr).strip()


def _set_namespace(descriptor: int) -> None:
    if LIBC.setns(descriptor, 0):
        raise RuntimeError(f"setns failed with error {ctypes.get_errno()}")


@dataclass
class Host:
    """The namespaces of a process."""

    # The directory of the process in /proc.
    proc: Path

    def path(self, path: str) -> Path:
        """Returns the path at which the tests reach a file of this host."""
        return self.proc / "root" / path.lstrip("/")

    def enter(self) -> list[str]:
        """Returns the prefix that runs a command on this host."""
        files = {"net": "net", "mount": "mnt", "uts": "uts", "pid": "pid"}
        return ["nsenter", *(f"--{option}={self.proc}/ns/{file}" for option, file in files.items())]

    def run(self, script: str, check: bool = True, seconds: float = DEADLINE) -> str:
        return execute([*self.enter(), "sh", "-ec", script], check, seconds)

    def tool(self, command: str) -> str:
        """Runs a program of the real machine in the network of this host."""
        return execute(["nsenter", f"--net={self.proc}/ns/net", *shlex.split(command)])

    def interfaces(self) -> dict[str, Any]:
        """Returns the interface of each IPv4 address, except for the loopback interface."""
        links = json.loads(self.tool("ip -json -4 address"))
        return {it["local"]: link for link in links for it in link["addr_info"] if link["ifname"] != "lo"}

    def dig(self, question: str) -> set[str]:
        """Asks the resolver of a container, without retries."""
        return set(self.tool(f"dig @127.0.0.11 +short +tries=1 +timeout=10 {question}").splitlines())

    def resolve(self, name: str) -> set[str]:
        """Looks a name up as the programs of this host do."""
        return {line.split()[0] for line in self.run(f"getent ahosts {name}").splitlines()}

    def inside(self, create: Callable[[], socket.socket]) -> socket.socket:
        """Creates a socket in the network of this host."""
        with open("/proc/thread-self/ns/net") as own, open(self.proc / "ns/net") as other:
            try:
                _set_namespace(other.fileno())
                return create()
            finally:
                _set_namespace(own.fileno())

    def open(self, protocol: str, family: int = socket.AF_INET, timeout: float = 10) -> socket.socket:
        opened = self.inside(lambda: socket.socket(family, PROTOCOLS[protocol]))
        opened.settimeout(timeout)
        return opened

    def connect(self, address: str, port: int = PROBE, protocol: str = "tcp", timeout: float = 10) -> socket.socket:
        connection = self.open(protocol, socket.AF_INET6 if ":" in address else socket.AF_INET, timeout)
        try:
            connection.connect((address, port))
        except OSError as error:
            connection.close()
            raise ConnectionError(f"no connection to port {port} of {address}: {error}") from None
        return connection

    def ask(self, address: str, port: int = PROBE, protocol: str = "tcp", timeout: float = 10) -> Answer:
        """Calls probe.py on a new connection."""
        with self.connect(address, port, protocol, timeout) as connection:
            return exchange(connection)

    def reaches(self, address: str, port: int = PROBE) -> bool:
        try:
            self.connect(address, port, timeout=0.5).close()
        except ConnectionError:
            return False
        return True
