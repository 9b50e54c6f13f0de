"""Servers with a system and a kernel of their own, under QEMU. `.ci/install/systems` makes their disks."""

import io
import json
import shlex
import tarfile
from hashlib import sha256
from pathlib import Path

from bare import User
from registry import HERE
from waiting import DEADLINE, wait

SYSTEMS = HERE.parents[1] / "target/systems"
# The network of the servers. Setup takes it for a public one, but no packet leaves the bed.
NETWORK = "11.0.0"
# QEMU is slow with wide vectors, with authenticated pointers, and with the kernel's protections.
MACHINES = {
    "amd64": "qemu-system-x86_64 -machine q35 -cpu Nehalem",
    "arm64": "qemu-system-aarch64 -machine virt -cpu cortex-a72",
}
CONSOLES = {"amd64": "ttyS0", "arm64": "ttyAMA0"}
KERNEL = "root=/dev/nvme0n1 rootwait rw quiet net.ifnames=0 norandmaps tsc=reliable mitigations=off init_on_alloc=0"
# Copies the journal to the console. A failed test prints the console, even if ssh cannot reach the server.
JOURNAL = "systemd.journald.forward_to_console=1"


class Emulated:
    """A server with 1 GB on the switch of the bed. The user logs in as root, with the name of its system.

    It has one CPU. With two, QEMU 7.2 can run stale code while the kernel patches itself, and the kernel panics.
    """

    def __init__(self, user: User, system: str, architecture: str, options: str = "") -> None:
        self.user, self.name, self.architecture, self.files = user, system, architecture, SYSTEMS / system
        assert (self.files / "disk").exists(), "run .ci/install/systems"
        self.address = (self.files / "address").read_text().strip()
        number = int(self.address.split(".")[-1])
        switch = user.bed.switch
        for host in switch, user.machine:
            host.run(f"ip address replace {NETWORK}.{host.number}/24 dev eth0")
        switch.run(f"ip tuntap add {system} mode tap; ip link set {system} up master eth0")
        switch.start(
            f"{system}-console",
            f"env TMPDIR={user.bed.directory} {MACHINES[architecture]} -nodefaults -display none -serial stdio -m 1G"
            f" -kernel {self.files}/kernel -append '{KERNEL} {JOURNAL} console={CONSOLES[architecture]} {options}'"
            f" -drive file={self.files}/disk,format=raw,snapshot=on,if=none,id=disk -device nvme,drive=disk,serial=disk"
            f" -netdev tap,id=tap,ifname={system},script=no,downscript=no"
            f" -device virtio-net-pci,netdev=tap,romfile=,mac=02:00:00:00:02:{number:02x}",
        )
        user.machine.run(f"echo {self.address} {system} >>/etc/hosts")
        user.machine.run(f"echo {system} $(cat {self.files}/host-key) >>/run/.ssh/known_hosts")
        user.machine.run(f"echo IdentityFile {self.files}/key >>/etc/ssh/ssh_config")

    def run(self, script: str, check: bool = True) -> str:
        return self.user.machine.run(f"ssh -o ConnectTimeout=60 {self.name} {shlex.quote(script)}", check)

    def wait_for_boot(self) -> None:
        wait(f"the boot of {self.name}", lambda: self.run("systemctl is-active multi-user.target"), 2 * DEADLINE, 3)

    def busybox_image(self) -> Path:
        """Returns an archive with the image `busybox-SYSTEM`, as `docker save` writes it."""
        programs = ["sh", "cat", "httpd", "id", "kill", "sleep", "wget", "tail", "ls"]
        layer = archive(
            {"bin/busybox": (self.files / "busybox").read_bytes()}, {f"bin/{it}": "busybox" for it in programs}
        )
        layers = {"type": "layers", "diff_ids": [f"sha256:{sha256(layer).hexdigest()}"]}
        config = {"os": "linux", "architecture": self.architecture, "config": {"Env": ["PATH=/bin"]}, "rootfs": layers}
        manifest = [{"Config": "config.json", "RepoTags": [f"busybox-{self.name}:latest"], "Layers": ["layer.tar"]}]
        files = {
            "layer.tar": layer,
            "config.json": json.dumps(config).encode(),
            "manifest.json": json.dumps(manifest).encode(),
        }
        path = self.user.bed.directory / f"busybox-{self.name}.tar"
        path.write_bytes(archive(files, {}))
        return path


def archive(files: dict[str, bytes], links: dict[str, str]) -> bytes:
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as tar:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(data), 0o755
            tar.addfile(entry, io.BytesIO(data))
        for name, target in links.items():
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname = tarfile.SYMTYPE, target
            tar.addfile(entry)
    return content.getvalue()
