"""Faults of a server's own ext4 disk. Each function refuses any other disk."""

import contextlib
import fcntl
import os
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

from host import execute
from servers import Server

# This request stops an ext4 file system, and with this flag it writes neither its journal nor any data before.
EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2
LOOP_MAJOR = 7


def mount_disk(server: Server, directory: str, mebibytes: int) -> None:
    """Gives a running server a further disk."""
    image = server.directory / f"{Path(directory).name}.ext4"
    execute(["mkfs.ext4", "-q", "-m", "0", "-E", "lazy_journal_init=1", str(image), f"{mebibytes}m"])
    server.run(f"mount --mkdir -o loop {image} {directory}")


@contextlib.contextmanager
def opened(server: Server, directory: str) -> Iterator[int]:
    disk = os.open(server.path(directory), os.O_RDONLY)
    try:
        assert os.major(os.fstat(disk).st_dev) == LOOP_MAJOR, "this is not a disk of the server"
        yield disk
    finally:
        os.close(disk)


@contextlib.contextmanager
def stalled(server: Server, directory: str = "/var/lib") -> Iterator[None]:
    """Holds up all writes. A process of its own ends that, even if the test is killed."""
    script = 'fsfreeze --freeze "$0" && echo frozen && cat; fsfreeze --unfreeze "$0"'
    with opened(server, directory) as disk:
        command = ["sh", "-c", script, f"/dev/fd/{disk}"]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, pass_fds=[disk], start_new_session=True) as freezer:
            assert freezer.stdout and freezer.stdout.readline()
            yield


def break_disk(server: Server, directory: str = "/var/lib") -> None:
    """Fails all further writes, and loses those that no program has synchronised."""
    with opened(server, directory) as disk:
        fcntl.ioctl(disk, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))


def make_read_only(server: Server, directory: str = "/var/lib") -> None:
    """Reports an error to the file system, which then refuses all writes."""
    with opened(server, directory) as disk:
        device = f"loop{os.minor(os.fstat(disk).st_dev)}"
    server.run(f"mount -o remount,errors=remount-ro {directory}; echo test >/sys/fs/ext4/{device}/trigger_fs_error")
