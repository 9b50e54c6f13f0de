"""Servers as a provider delivers them, with systemd, sshd and apt but without Skep, and the machine of their user."""

import hashlib
import json
import shlex
import shutil
from pathlib import Path
from typing import Any

from servers import Bed, Server
from waiting import wait

SSHD = """
[Service]
ExecStart=/usr/sbin/sshd -D -e -f /dev/null -h /etc/ssh/key -o AuthorizedKeysFile=/etc/ssh/allowed
RuntimeDirectory=sshd
[Install]
WantedBy=multi-user.target
"""
CLIENT = """
IdentityFile /etc/ssh/key
StrictHostKeyChecking yes
BatchMode yes
"""
# Everything that setup may change.
TRACES = "ls -d /usr/local/bin/swarm* /usr/bin/swarm* /etc/default/swarmd /var/lib/s[kw]* 2>/dev/null || true"


def move_home(server: Server) -> None:
    """Keeps ssh away from the files of root on the real machine."""
    server.run("sed -i '/^root:/s|:/root:|:/run:|' /etc/passwd")


def newer_programs(bed: Bed, programs: Path) -> Path:
    """Returns a directory with programs that differ from the installed ones."""
    directory = bed.directory / "newer"
    directory.mkdir()
    for name in "swarmd", "swarmctl":
        with open(shutil.copy(programs / name, directory), "ab") as program:
            program.write(b"newer")
    return directory


class Bare(Server):
    """A server at which root and the user `admin` can log in. `admin` may not use sudo yet."""

    def __init__(self, user: "User", number: int) -> None:
        super().__init__(user.bed, f"node{number}", number)
        self.environment |= {"BED_SYSTEMD": "1", "BED_SEALED": "1"}
        self.boot()
        move_home(self)
        self.run("useradd --no-log-init --create-home --password '*' admin; rm -f /etc/sudoers.d/*")
        self.run("ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/key")
        self.path("/etc/ssh/allowed").write_text(user.machine.path("/etc/ssh/key.pub").read_text())
        self.path("/etc/systemd/system/ssh.service").write_text(SSHD)
        self.run("systemctl enable --now ssh")
        user.machine.run(f"echo {self.address} {self.name} >>/etc/hosts")
        user.machine.run(f"echo {self.name} {self.run('cat /etc/ssh/key.pub')} >>/run/.ssh/known_hosts")
        # The server has the packages of its host, and no source of others.
        self.run("mkdir -p /var/lib/dpkg/info /var/lib/dpkg/updates /var/lib/apt/lists/partial")
        self.run("rm -rf /etc/apt/sources.list /etc/apt/sources.list.d/* /etc/apt/apt.conf.d/*")
        self.path("/var/lib/dpkg/status").write_bytes(Path("/var/lib/dpkg/status").read_bytes())
        wait("sshd", lambda: user.machine.reaches(self.address, 22))

    def power_on(self) -> None:
        super().power_on()
        wait("systemd", lambda: self.run("systemctl is-active multi-user.target"))
        self.start("swarmd", "journalctl --follow --output cat --unit swarmd")

    def allow_sudo(self) -> None:
        self.run("echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin")

    def lack_tini(self) -> None:
        """Moves tini from this server to a source of packages."""
        control = "Package: tini\nVersion: 1\nArchitecture: all\nMaintainer: nobody\nDescription: init\n"
        self.run("mkdir -p /opt/tini/DEBIAN /opt/tini/usr/bin /opt/source; mv /usr/bin/tini* /opt/tini/usr/bin")
        self.path("/opt/tini/DEBIAN/control").write_text(control)
        self.run("rm -f /usr/bin/catatonit; dpkg-deb -Znone --build /opt/tini /opt/source/tini.deb")
        content = self.path("/opt/source/tini.deb").read_bytes()
        entry = f"Filename: tini.deb\nSize: {len(content)}\nSHA256: {hashlib.sha256(content).hexdigest()}\n"
        self.path("/opt/source/Packages").write_text(control + entry)
        self.path("/etc/apt/sources.list").write_text("deb [trusted=yes] file:/opt/source ./\n")
        self.run(r"sed -i '/^Package: \(tini\|docker.io\)$/,/^$/d' /var/lib/dpkg/status")

    def block(self, rule: str) -> None:
        chain = f"chain input {{ type filter hook input priority 0; {rule} drop; }}"
        self.run(f"nft {shlex.quote(f'table inet firewall {{ {chain}; }}')}")

    def unblock(self) -> None:
        self.run("nft delete table inet firewall")

    def traces(self) -> str:
        return self.run(TRACES)

    def daemon(self) -> str:
        """Returns the process ID of swarmd."""
        return self.run("systemctl show --value --property MainPID swarmd")


class User:
    """The client of the bed, with a key for ssh."""

    def __init__(self, bed: Bed) -> None:
        self.bed, self.machine = bed, bed.client
        move_home(self.machine)
        self.machine.run("mkdir /run/.ssh; ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/key")
        self.machine.path("/etc/ssh/ssh_config").write_text(CLIENT)

    def servers(self, count: int) -> list[Bare]:
        return [Bare(self, number + 1) for number in range(count)]

    def swarmctl(self, arguments: str) -> str:
        return self.machine.run(f"swarmctl {arguments}")

    def rows(self, arguments: str) -> list[Any]:
        return [json.loads(line) for line in self.swarmctl(f"--format json {arguments}").splitlines()]

    def refused(self, arguments: str) -> str:
        """Returns the errors of a command that must exit with 1."""
        return self.machine.run(f"code=0; swarmctl {arguments} 2>&1 || code=$?; test $code = 1")
