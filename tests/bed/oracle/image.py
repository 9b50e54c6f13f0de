"""The images of the cases. They have the same files and differ in their config."""

import functools
import hashlib
import io
import json
import platform
import tarfile
import tempfile
from pathlib import Path

from host import execute
from registry import CACHE, registry_storage, store
from servers import REGISTRY

from .case import Json

HERE = Path(__file__).resolve().parent
HAS_32_BITS = platform.machine() == "x86_64"
TEXTS = {
    "etc/passwd": "root:x:0:0::/root:/bin/sh\nweb:x:7:8::/home/web:/bin/sh\nhomeless:x:9:9:::/bin/sh\n",
    "etc/group": "root:x:0:\nwheel:x:10:root\nweb:x:8:\nstaff:x:50:web\naudio:x:63:\n",
    "data/file": "from the image\n",
    "data/part/file": "a part\n",
}


def _compile(name: str, *options: str) -> bytes:
    with tempfile.TemporaryDirectory() as directory:
        execute(["cc", "-Os", "-static", "-s", *options, "-o", f"{directory}/out", str(HERE / name)])
        return Path(directory, "out").read_bytes()


def _pack() -> bytes:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:

        def add(name: str, kind: bytes, mode: int = 0o755, content: bytes = b"", link: str = "") -> None:
            entry = tarfile.TarInfo(name)
            entry.type, entry.mode, entry.size, entry.linkname = kind, mode, len(content), link
            entry.mtime = 1_000_000_000
            if name.startswith("data"):
                entry.uid, entry.gid = 7, 8
            tar.addfile(entry, io.BytesIO(content))

        for name, mode in {"bin": 0o755, "etc": 0o755, "tmp": 0o1777, "data": 0o750, "data/part": 0o755}.items():
            add(name, tarfile.DIRTYPE, mode)
        add("bin/busybox", tarfile.REGTYPE, content=Path("/bin/busybox").read_bytes())
        for applet in set(execute(["/bin/busybox", "--list"]).split()) - {"busybox"}:
            add(f"bin/{applet}", tarfile.SYMTYPE, link="busybox")
        for name, text in TEXTS.items():
            add(name, tarfile.REGTYPE, 0o644, text.encode())
        add("data/hard", tarfile.LNKTYPE, 0o644, link="data/file")
        add("data/pipe", tarfile.FIFOTYPE, 0o640)
        add("data/soft", tarfile.SYMTYPE, link="/etc/passwd")
        add("etc/resolv.conf", tarfile.SYMTYPE, link="../run/systemd/resolve/stub-resolv.conf")
        add("dangling", tarfile.SYMTYPE, link="/no/such/place")
        add("linked", tarfile.SYMTYPE, link="data")
        calls = _compile("calls.c")
        add("bin/calls", tarfile.REGTYPE, content=calls)
        add("bin/setuid", tarfile.REGTYPE, 0o4755, calls)
        if HAS_32_BITS:
            add("bin/calls32", tarfile.REGTYPE, content=_compile("calls32.c", "-m32", "-nostdlib", "-fno-pic"))
    return archive.getvalue()


@functools.cache
def _layer() -> bytes:
    recipe = b"".join(it.read_bytes() for it in [Path(__file__), *sorted(HERE.glob("*.c"))])
    file = CACHE / f"oracle-{hashlib.sha256(recipe).hexdigest()[:12]}.tar"
    if not file.exists():
        file.write_bytes(_pack())
    return file.read_bytes()


def image(config: Json) -> str:
    """Returns the name of an image with this config in the registry of the test bed."""
    tag = hashlib.sha256(json.dumps(config).encode() + _layer()).hexdigest()[:12]
    if not (registry_storage() / f"docker/registry/v2/repositories/oracle/_manifests/tags/{tag}").exists():
        store(registry_storage(), f"oracle:{tag}", _layer(), config)
    return f"{REGISTRY}/oracle:{tag}"
