#!/usr/bin/env python3
"""Runs a command in a persistent copy of this checkout, which keeps builds, tools and images in its `target`.

    .ci/with/cache.py cargo test --workspace

A shared target directory is not enough, because Cargo rebuilds every crate of a fresh clone. It also trusts the dates
of sources and the content of its outputs, so this script compares both by content. SKEP_CACHE names the directory.
"""

import fcntl
import json
import os
import shutil
import signal
import stat
import subprocess
import sys
import time
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

# Debug information would fill the disk, and the tests of `cluster setup` send the binaries to each server.
BUILD_SETTINGS = {
    "CARGO_PROFILE_DEV_DEBUG": "none",
    "CARGO_PROFILE_DEV_STRIP": "symbols",
    "CARGO_PROFILE_RELEASE_DEBUG": "none",
}
# These entries of `target` stay valid when an install script changes.
NOT_INSTALLED = {"debug", "release", "lints", "releases", "variants"}
# Cargo never deletes old outputs, so a larger entry of `target` is built anew.
MAX_ENTRY_BYTES = 30 << 30


class Record(NamedTuple):
    """The state of one file in `target`."""

    mode: int
    size: int
    modified: int
    checksum: int
    # The boot ID and the ctime, which no program can set. While both are the same, the checksum is reused.
    version: str


# The records of one entry of `target`, by path.
Entry = dict[str, Record]


def remove(path: Path) -> None:
    subprocess.run(["rm", "-rf", "--one-file-system", path], check=True)


def walk(path: Path) -> Iterator[Path]:
    """Yields a path and everything below it, children first. Does not follow links."""
    if path.is_dir() and not path.is_symlink():
        for child in list(path.iterdir()):
            yield from walk(child)
    yield path


def checksum(path: Path) -> int:
    if path.is_symlink():
        return zlib.crc32(bytes(path.readlink()))
    value = 0
    if path.is_file():
        with path.open("rb") as file:
            while block := file.read(1 << 20):
                value = zlib.crc32(block, value)
    return value


def scan(target: Path, earlier: dict[str, Entry]) -> dict[str, Entry]:
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    entries: dict[str, Entry] = {}
    for top in target.iterdir():
        entries[top.name] = {}
        for path in walk(top):
            status = path.lstat()
            if stat.S_ISDIR(status.st_mode):
                continue
            version, known = f"{boot} {status.st_ctime_ns}", earlier.get(top.name, {}).get(str(path))
            content = known.checksum if known and known.version == version else checksum(path)
            entries[top.name][str(path)] = Record(status.st_mode, status.st_size, status.st_mtime_ns, content, version)
    return entries


def reason_to_discard(found: Entry, recorded: Entry, now: int) -> str | None:
    for path in found.keys() | recorded.keys():
        if path not in found or path not in recorded or found[path][:-1] != recorded[path][:-1]:
            return f"{path} is not as the last command left it"
        # Cargo would take such an output for newer than a changed source.
        if found[path].modified > now:
            return f"{path} has a date in the future"
    return "it is too large" if sum(record.size for record in found.values()) > MAX_ENTRY_BYTES else None


def is_same(source: Path, copy: Path) -> bool:
    if not os.path.lexists(copy) or source.lstat().st_mode & ~0o677 != copy.lstat().st_mode & ~0o677:
        return False
    return source.readlink() == copy.readlink() if source.is_symlink() else source.read_bytes() == copy.read_bytes()


class Cache:
    def __init__(self, directory: Path) -> None:
        self.checkout, self.manifest = directory / "checkout", directory / "manifest.json"
        self.target = self.checkout / "target"
        self.target.mkdir(parents=True, exist_ok=True)

    def recorded(self) -> dict[str, Entry]:
        try:
            entries = json.loads(self.manifest.read_text()).items()
            return {name: {path: Record(*fields) for path, fields in entry.items()} for name, entry in entries}
        except (OSError, ValueError, TypeError, AttributeError):
            return {}

    def record(self) -> None:
        self.manifest.write_text(json.dumps(scan(self.target, self.recorded())))

    def discard_damaged(self) -> None:
        recorded = self.recorded()
        for name, found in scan(self.target, recorded).items():
            if reason := reason_to_discard(found, recorded.get(name, {}), time.time_ns()):
                print(f"cache: discarding target/{name}, because {reason}", file=sys.stderr)
                remove(self.target / name)

    def discard_outdated(self, changed: set[Path]) -> None:
        if any(path.is_relative_to(".ci/install") for path in changed):
            for entry in self.target.iterdir():
                if entry.name not in NOT_INSTALLED:
                    remove(entry)
        if any(path.suffix in (".rs", ".toml") for path in changed):
            # Cargo would keep the binary of a deleted source. The next build links the others here again.
            for binary in [*self.target.glob("debug/*"), *self.target.glob("release/*")]:
                if binary.is_file():
                    binary.unlink()

    def mirror(self, source: Path) -> None:
        """Makes the copy equal to the files of `source` that Git does not ignore. Changed files get today's date."""
        listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        names = subprocess.check_output(listing, cwd=source, text=True).split("\0")
        files = {Path(name) for name in names if (source / name).is_file() or (source / name).is_symlink()}
        remove(self.checkout / ".git")
        present = [path for top in self.checkout.iterdir() if top != self.target for path in walk(top)]
        directories = {self.checkout / parent for file in files for parent in file.parents}
        kept = {path for path in directories if path.is_dir() and not path.is_symlink()}
        surplus = {path.relative_to(self.checkout) for path in present if path not in kept} - files
        for path in surplus:
            remove(self.checkout / path)
        changed = {file for file in files if not is_same(source / file, self.checkout / file)}
        self.discard_outdated(surplus | changed)
        for file in changed:
            copy = self.checkout / file
            remove(copy)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source / file, copy, follow_symlinks=False)
            if not copy.is_symlink():
                copy.chmod(0o755 if os.access(source / file, os.X_OK) else 0o644)
        # Checks list the files with Git, and build earlier releases from the history.
        subprocess.run(["git", "clone", "--quiet", "--bare", "--shared", source, self.checkout / ".git"], check=True)
        subprocess.run(["git", "config", "core.bare", "false"], cwd=self.checkout, check=True)
        index = ["git", "update-index", "--add", "-z", "--stdin"]
        subprocess.run(index, cwd=self.checkout, input=b"".join(bytes(file) + b"\0" for file in files), check=True)

    def run(self, command: list[str]) -> int:
        environment = os.environ | BUILD_SETTINGS | {"SKEP_CACHED_CHECKOUT": str(self.checkout)}
        environment.pop("CARGO_TARGET_DIR", None)
        # With this variable, Cargo turns incremental builds off, and so compiles all crates of the workspace again.
        environment.pop("CI", None)
        process = subprocess.Popen(command, cwd=self.checkout, env=environment)
        # This process must outlast an interrupted command, or the next one would discard the unrecorded build.
        for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
            signal.signal(number, lambda received, _: process.send_signal(received))
        return process.wait()


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit("usage: .ci/with/cache.py COMMAND [ARGUMENT...]")
    # Simulated servers hide /home and most of /var, and the tests without root cannot enter the home of root.
    default = Path("/srv/skep-ci") if os.geteuid() == 0 else Path.home() / ".cache/skep-ci"
    directory = Path(os.getenv("SKEP_CACHE") or default).absolute()
    os.umask(0o022)
    directory.mkdir(parents=True, exist_ok=True)
    if directory.lstat().st_uid != os.geteuid() or directory.lstat().st_mode & 0o022:
        sys.exit(f"Other users can change {directory}. Remove it, or set SKEP_CACHE to a directory of your own.")
    directory, source = directory.resolve(), Path(__file__).resolve().parents[2]
    if source.is_relative_to(directory) or directory.is_relative_to(source):
        sys.exit(f"The cache {directory} overlaps this checkout. Set SKEP_CACHE to a directory outside of it.")
    if any(directory.iterdir()) and not (directory / "skep-cache.lock").exists():
        sys.exit(f"{directory} has other files than a cache. Remove it, or set SKEP_CACHE to an empty directory.")
    with (directory / "skep-cache.lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print(f"cache: waiting for another command that uses {directory}", file=sys.stderr)
            fcntl.flock(lock, fcntl.LOCK_EX)
        cache = Cache(directory)
        cache.discard_damaged()
        try:
            cache.mirror(source)
            sys.exit(cache.run(sys.argv[1:]))
        finally:
            cache.record()


if __name__ == "__main__":
    main()
