"""Simulated servers on a switch. None of them has a route to the real machine."""

import contextlib
import json
import os
import re
import shlex
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import ClassVar, Self

from host import PROBE, SYSTEM_PATH, Host
from registry import HERE, registry_storage
from waiting import DEADLINE, wait

# The switch is also the default gateway, the registry and the upstream DNS server.
SWITCH = "198.51.100.254"
SWITCH6 = "2001:db8::254"
REGISTRY = f"{SWITCH}:5000"
# The only name that the upstream DNS server knows. It has the addresses of the switch.
OUTSIDE = "outside.example"
# The memory and the processes of a server with 1 GB.
SMALL = {"BED_MEMORY": str(1 << 30), "BED_PROCESSES": "3000"}


class Server(Host):
    def __init__(self, bed: "Bed", name: str, number: int) -> None:
        self.bed, self.name, self.number = bed, name, number
        self.address, self.address6 = f"198.51.100.{number}", f"2001:db8::{number}"
        self.directory = bed.directory / name
        self.directory.mkdir()
        self.environment = {"PATH": bed.search_path, "HOME": "/run"} | bed.size
        self._power: subprocess.Popen[bytes] | None = None
        bed.servers.append(self)

    def __repr__(self) -> str:
        return self.name

    def enter(self) -> list[str]:
        return [*super().enter(), "env", *(f"{name}={value}" for name, value in self.environment.items())]

    def boot(self) -> Self:
        """Starts the server with its earlier disk and addresses, and without daemons."""
        self.power_on()
        self.plug()
        return self

    def power_on(self) -> None:
        """Starts the server without a network."""
        self._power = subprocess.Popen(
            [HERE / "boot", self.name, self.directory / "disk"],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=self.environment,
            pass_fds=[self.bed.in_use],
            start_new_session=True,
        )
        assert self._power.stdout
        pid = self._power.stdout.readline().decode().strip()
        assert pid, f"{self.name} did not boot"
        self.proc = Path("/proc", pid)
        self.path("/etc/resolv.conf").write_text(f"nameserver {SWITCH}\n")
        script = self.directory / "enter"
        script.write_text(f'#!/bin/sh\nexec env -i TERM="$TERM" {shlex.join(self.enter())} "${{@:-bash}}"\n')
        script.chmod(0o755)

    def plug(self) -> None:
        """Gives the server its interface, addresses and routes."""
        if self.address == SWITCH:
            self.run("ip link add eth0 type bridge mcast_snooping 0")
        else:
            self.bed.switch.wire(self.name, self, "eth0")
            self.bed.switch.run(f"ip link set {self.name} mtu {self.bed.mtu} master eth0")
        self.run(f"ip link set eth0 address 02:00:00:00:01:{self.number:02x} mtu {self.bed.mtu} up")
        self.run(f"ip address add {self.address}/24 dev eth0; ip address add {self.address6}/64 dev eth0 nodad")
        if self.address != SWITCH:
            self.run(f"ip route add default via {SWITCH}; ip route add default via {SWITCH6}")

    def wire(self, device: str, other: "Server", other_device: str) -> None:
        """Connects two servers with a cable."""
        self.tool(f"ip link add {device} up type veth peer name {other_device} netns {other.proc.name}")
        other.tool(f"ip link set {other_device} up")

    def cut_power(self) -> None:
        """Stops the server at once. Its peers are not notified, because the cable is removed first."""
        self.run("ip link delete eth0")
        self.halt()

    def halt(self) -> None:
        if self._power:
            power, self._power = self._power, None
            groups = []
            with contextlib.suppress(OSError):
                groups = re.findall(r"^\d+:freezer:(.*/bed-\d+)", (self.proc / "cgroup").read_text(), re.MULTILINE)
            try:
                power.communicate(timeout=2)
            except subprocess.TimeoutExpired:
                # In version 1 of control groups, a frozen process dies only when it is thawed.
                for group in groups:
                    for state in Path(f"/sys/fs/cgroup/freezer{group}").rglob("freezer.state"):
                        with contextlib.suppress(OSError):
                            state.write_text("THAWED")
                power.communicate(timeout=DEADLINE)

    def start(self, daemon: str, command: str) -> None:
        """Starts a daemon. Nothing restarts it, so a crash fails the test."""
        assert self._power and self._power.stdin
        log = shlex.quote(f"{self.directory}/{daemon}.log")
        self._power.stdin.write(f"(setsid {command} </dev/null >>{log} 2>&1 & echo $! >/run/{daemon}.id)\n".encode())
        wait(daemon, self.path(f"/run/{daemon}.id").read_text, pause=0.01)

    def start_dockerd(self, options: str = "") -> None:
        """Starts a stock engine that can pull from the registry of the bed. Does not wait for it."""
        self.start("dockerd", f"dockerd --log-level warn --insecure-registry {REGISTRY} {options}")

    def kill(self, daemon: str, signal: str = "KILL") -> None:
        """Ends a daemon, but not its children."""
        pid = self.run(f"cat /run/{daemon}.id; rm /run/{daemon}.id")
        self.run(f"kill -{signal} {pid}")
        wait(f"the end of {daemon}", lambda: not self.path(f"/proc/{pid}").exists())

    @contextlib.contextmanager
    def starved(self, share: float) -> Iterator[None]:
        """Limits the whole server to this share of one processor."""
        version_1, version_2 = (self.path(f"/sys/fs/cgroup/{name}") for name in ("cpu/cpu.cfs_quota_us", "cpu.max"))
        quota, unlimited = (version_1, "-1") if version_1.exists() else (version_2, "max")
        quota.write_text(str(int(share * 100_000)))
        try:
            yield
        finally:
            quota.write_text(unlimited)

    def use_buildah(self, registry: str = REGISTRY) -> None:
        """Makes buildah the builder of swarmctl, and lets it pull from the registry of the bed."""
        self.environment |= {"SKEP_BUILDER": "buildah", "BUILDAH_ISOLATION": "chroot"}
        self.path("/etc/containers/registries.conf").write_text(f'[[registry]]\nlocation="{registry}"\ninsecure=true\n')

    def start_probe(self, port: int = PROBE) -> None:
        """Runs probe.py as a program of the server. It answers as the task `host`."""
        self.start(f"probe-{port}", f"python3 {shlex.quote(str(HERE))}/probe.py {port}")
        wait("the probe", lambda: self.reaches("127.0.0.1", port))


class Bed:
    """A switch, a client and further servers, for the duration of a `with` statement."""

    running: ClassVar[list["Bed"]] = []

    def __init__(self, programs: Path) -> None:
        assert os.geteuid() == 0, "the test bed needs root"
        assert (programs / "swarmd").exists(), f"there is no swarmd in {programs}"
        self.search_path = ":".join(filter(None, [str(programs.resolve()), os.getenv("SKEP_ENGINES"), SYSTEM_PATH]))
        # The MTU of servers that boot from now on.
        self.mtu = 1500
        # The limits of servers that are created from now on, such as `SMALL`.
        self.size: dict[str, str] = {}
        self.servers: list[Server] = []

    def __enter__(self) -> Self:
        storage = {"filesystem": {"rootdirectory": str(registry_storage())}}
        self.directory = Path(tempfile.mkdtemp(prefix="bed-"))
        # This process and all servers hold the pipe open. So the disks are removed last, even after SIGKILL.
        reader, self.in_use = os.pipe()
        removal = ["sh", "-c", 'cat; rm -rf "$0"', str(self.directory)]
        self._removal = subprocess.Popen(removal, stdin=reader, start_new_session=True)
        os.close(reader)
        self.running.append(self)
        try:
            self.switch = Server(self, "switch", 254).boot()
            settings = {"version": "0.1", "storage": storage, "http": {"addr": REGISTRY}, "log": {"level": "error"}}
            self.switch.path("/run/registry.yml").write_text(json.dumps(settings))
            self.switch.start("registry", "docker-registry serve /run/registry.yml")
            record = f"--host-record={OUTSIDE},{SWITCH},{SWITCH6}"
            self.switch.start("dns", f"dnsmasq -k -C /dev/null -8 - --no-resolv --no-hosts --address=/#/ {record}")
            self.switch.start_probe()
            self.client = Server(self, "client", 100).boot()
            wait("the registry and DNS", lambda: self.client.reaches(SWITCH, 5000) and self.client.resolve(OUTSIDE))
        except BaseException:
            print(self.logs())
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.running.remove(self)
        os.close(self.in_use)
        for server in reversed(self.servers):
            server.halt()
        # With large images, a slow disk needs minutes for this.
        self._removal.wait(5 * DEADLINE)

    def logs(self, pattern: str = "*/*.log") -> str:
        """Returns the last lines of each daemon's log."""
        lines = []
        for log in sorted(self.directory.glob(pattern)):
            lines += [f"==> {log}", *log.read_text(errors="replace").splitlines()[-30:]]
        return "\n".join(lines)
