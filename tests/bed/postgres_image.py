"""The image of the PostgreSQL recipe, built from its Dockerfile. debootstrap makes a stand-in for the base image."""

import fcntl
import hashlib
import json
import subprocess
import tempfile
from pathlib import Path

from registry import CACHE, HERE, registry_storage, store

EXAMPLE = HERE.parents[1] / "examples/postgres"
IMAGE = "postgres-recipe:1"
BASE = """
mirror=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' 'Label: Debian' | sort -u | head -n 1)
debootstrap --variant=minbase trixie root "$mirror" >/dev/null
rm -r root/usr/share/{doc,locale,man}/* root/var/cache/apt/archives/*.deb
printf 'path-exclude /usr/share/%s/*\\n' doc locale man >root/etc/dpkg/dpkg.cfg.d/slim
printf '#!/bin/sh\\nexit 101\\n' >root/usr/sbin/policy-rc.d
chmod +x root/usr/sbin/policy-rc.d
container=$("$@" from scratch)
"$@" add --quiet "$container" root /
"$@" commit --quiet --rm "$container" docker.io/library/debian:13-slim
"""
BUILDAH = ["buildah", f"--root={CACHE}/buildah", f"--runroot={CACHE}/buildah-run", "--storage-driver=overlay"]


def _buildah(*arguments: str) -> str:
    return subprocess.check_output([*BUILDAH, *arguments], text=True).strip()


def _build() -> None:
    if "debian" not in _buildah("images"):
        with tempfile.TemporaryDirectory(dir=CACHE) as directory:
            subprocess.run(["bash", "-ec", BASE, "base", *BUILDAH], cwd=directory, check=True)
    _buildah("build", "--quiet", "--layers", "--isolation=chroot", "--pull-never", "--tag=recipe", str(EXAMPLE))
    settings = json.loads(_buildah("inspect", "--type=image", "recipe"))["OCIv1"]["config"]
    container = _buildah("from", "--pull-never", "recipe")
    try:
        layer = subprocess.check_output(["tar", "-c", "--numeric-owner", "."], cwd=_buildah("mount", container))
    finally:
        _buildah("rm", container)
    store(registry_storage(), IMAGE, layer, settings)


def build() -> None:
    """Adds the image to the registry of the bed, unless its sources are unchanged."""
    sources = [Path(__file__), EXAMPLE / "Dockerfile", EXAMPLE / "haproxy.cfg", *sorted(EXAMPLE.glob("recipe/*"))]
    digest = hashlib.sha256(b"".join(file.read_bytes() for file in sources if file.is_file())).hexdigest()
    with (registry_storage() / "postgres-recipe").open("a+") as stamp:
        fcntl.flock(stamp, fcntl.LOCK_EX)
        stamp.seek(0)
        if stamp.read() != digest:
            _build()
            stamp.truncate(0)
            stamp.write(digest)
