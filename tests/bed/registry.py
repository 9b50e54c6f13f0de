"""Small images from the installed Debian packages. They have the names and interfaces of the official images."""

import gzip
import hashlib
import io
import json
import re
import tarfile
import tempfile
from pathlib import Path

from host import SYSTEM_PATH, execute

HERE = Path(__file__).resolve().parent
SHOP = HERE.parents[1] / "examples/shop"
CACHE = HERE.parents[1] / "target/bed"
MEDIA = "application/vnd.docker."
ACCOUNTS = {
    "etc/passwd": "root:x:0:0::/:/bin/sh\npostgres:x:70:70::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n",
    "etc/group": "root:x:0:\npostgres:x:70:\nnogroup:x:65534:\n",
}
POSTGRES = """
export PGDATA=/var/lib/postgresql/data
bin=$(echo /usr/lib/postgresql/*/bin)
as="/usr/bin/setpriv --reuid postgres --regid postgres --clear-groups"
mkdir -p $PGDATA /var/run/postgresql
chown postgres $PGDATA /var/run/postgresql
if ! [ -e $PGDATA/PG_VERSION ]; then
    $as $bin/initdb --no-sync --encoding UTF8 --pwfile "$POSTGRES_PASSWORD_FILE"
    echo host all all all scram-sha-256 >>$PGDATA/pg_hba.conf
fi
exec $as $bin/postgres -c 'listen_addresses=*' -c jit=off
"""


def _layer(patterns: str, texts: dict[str, str] | None = None) -> bytes:
    """Returns an archive with a shell, the files below /usr that match, their libraries, and files with these texts."""
    files = set()
    for pattern in ["bin/busybox", "bin/getent", *patterns.split()]:
        matches = {str(it) for it in Path("/usr").glob(pattern) if it.is_file()}
        assert matches, f"/usr/{pattern} is missing; run .ci/install/bed"
        files |= {it for it in matches if "/man/" not in it}
    programs = [it for it in files if "bin/" in it or it.endswith(".so")]
    files |= set(re.findall(r"(/\S+) \(0x", execute(["ldd", *programs], check=False)))
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", dereference=True) as tar:
        for file in sorted(files):
            tar.add(file)
        for applet in ["sh", "cat", "chown", "mkdir", "sleep", "test", "touch", "wget"]:
            entry = tarfile.TarInfo(f"bin/{applet}")
            entry.type, entry.linkname = tarfile.SYMTYPE, "../usr/bin/busybox"
            tar.addfile(entry)
        for name, text in (ACCOUNTS | (texts or {})).items():
            entry = tarfile.TarInfo(name)
            entry.size = len(text.encode())
            tar.addfile(entry, io.BytesIO(text.encode()))
    return archive.getvalue()


def _store(storage: Path, image: str, layer: bytes, command: list[str], stop_signal: str = "SIGTERM") -> None:
    store(storage, image, layer, {"Env": [f"PATH={SYSTEM_PATH}"], "Cmd": command, "StopSignal": stop_signal})


def store(storage: Path, image: str, layer: bytes, settings: dict[str, object]) -> None:
    """Writes an image in the storage format of docker-registry."""
    name, tag = image.split(":")

    def write(path: str, content: bytes) -> None:
        file = storage / "docker/registry/v2" / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content)

    def blob(media: str, content: bytes, links: tuple[str, ...] = ("_layers/sha256/{}",)) -> dict[str, object]:
        digest = hashlib.sha256(content).hexdigest()
        write(f"blobs/sha256/{digest[:2]}/{digest}/data", content)
        for link in links:
            write(f"repositories/{name}/{link.format(digest)}/link", f"sha256:{digest}".encode())
        return {"mediaType": MEDIA + media, "size": len(content), "digest": f"sha256:{digest}"}

    config = {
        "os": "linux",
        "architecture": execute(["dpkg", "--print-architecture"]),
        "config": settings,
        "history": [{"created": "2020-01-01T00:00:00Z"}],
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    media = "distribution.manifest.v2+json"
    manifest = {
        "schemaVersion": 2,
        "mediaType": MEDIA + media,
        "config": blob("container.image.v1+json", json.dumps(config).encode()),
        "layers": [blob("image.rootfs.diff.tar.gzip", gzip.compress(layer, 1, mtime=0))],
    }
    blob(media, json.dumps(manifest).encode(), ("_manifests/revisions/sha256/{}", f"_manifests/tags/{tag}/current"))


def _python(program: Path) -> str:
    """Returns the patterns of Python with only the modules that a program imports. Small images start sooner."""
    listing = f"import sys; sys.path += ['{program.parent}']; import {program.stem}, encodings.idna; print(sys.modules)"
    modules = map(Path, re.findall("from '/usr/(lib/.*?)'", execute(["python3", "-BSc", listing])))
    # Python finds its home by os.py and by the directory lib-dynload.
    home = "bin/python3 lib/python3.*/os.py lib/python3.*/lib-dynload/resource.*"
    return " ".join([home, *(f"{it.parent}/**/{it.stem}.*" for it in modules)])


def _build(storage: Path) -> None:
    _store(storage, "python:3-alpine", _layer(_python(SHOP / "app.py")), ["python3"])
    probe = _layer(_python(HERE / "probe.py"), {"probe.py": (HERE / "probe.py").read_text()})
    _store(storage, "probe:1", probe, ["python3", "-S", "/probe.py"])
    ledger = _layer(_python(HERE / "ledger.py"), {"ledger.py": (HERE / "ledger.py").read_text()})
    _store(storage, "ledger:1", ledger, ["python3", "-S", "/ledger.py"], "SIGINT")
    # The job of the example also runs the swarmctl of its node.
    restic = _layer("bin/restic bin/ssh lib/*/libgcc_s.so.1 lib/*/libm.so.6", {"tmp/.keep": ""})
    _store(storage, "restic:1", restic, ["restic"])
    nginx = _layer("sbin/nginx", {"var/lib/nginx/.keep": "", "run/.keep": ""})
    _store(storage, "nginx:1.28-alpine", nginx, ["nginx", "-g", "daemon off;"], "SIGQUIT")
    _store(storage, "redis:7-alpine", _layer("bin/redis-server"), ["redis-server", "--protected-mode", "no"])
    home = max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).parents[1].relative_to("/usr/lib")
    postgres = _layer(
        f"bin/setpriv lib/{home}/bin/postgres lib/{home}/bin/initdb lib/{home}/bin/pg_isready "
        f"lib/{home}/lib/amcheck.so lib/{home}/lib/plpgsql.so lib/{home}/lib/dict_snowball.so "
        f"share/{home}/**/* share/zoneinfo/UTC"
    )
    settings = {"Env": [f"PATH={SYSTEM_PATH}:/usr/lib/{home}/bin"], "Cmd": ["sh", "-ec", POSTGRES]}
    store(storage, "postgres:17-alpine", postgres, {**settings, "StopSignal": "SIGINT"})


def registry_storage() -> Path:
    """Returns the directory of a registry with all images. Builds them if their recipes have changed."""
    recipes = b"".join(
        it.read_bytes() for it in [Path(__file__), HERE / "probe.py", HERE / "ledger.py", SHOP / "app.py"]
    )
    storage = CACHE / hashlib.sha256(recipes).hexdigest()[:12]
    if not storage.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as unfinished:
            _build(Path(unfinished, "storage"))
            Path(unfinished, "storage").rename(storage)
    return storage
