"""Images from Debian's packages, with the interfaces of the official ones. The packages are unpacked, not installed."""

import hashlib
import shutil
import subprocess
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

from host import SYSTEM_PATH
from registry import ACCOUNTS, CACHE, POSTGRES, registry_storage, store

FILES = Path(__file__).resolve().parent / "images"
# With an empty list of installed packages, apt downloads all dependencies. The programs work without the removed ones.
UNPACK = """
mkdir -p packages/partial root/usr/{bin,sbin,lib,lib64} root/{etc,run,var}
ln -s usr/{bin,sbin,lib,lib64} root
touch status
apt-get update -qq
apt-get -qq -o Dir::State::status="$PWD/status" -o Dir::Cache="$PWD" -o Dir::Cache::archives="$PWD/packages" \
    -o APT::Sandbox::User=root install --download-only --no-install-recommends busybox-static "$@"
rm -f packages/{perl,libperl,libllvm,libz3,locales}*
for package in packages/*.deb; do dpkg --fsys-tarfile "$package" | tar -x --keep-directory-symlink -C root; done
cd root
rm -rf usr/share/{doc,locale,man}
for applet in $(bin/busybox --list); do [ -e "bin/$applet" ] || ln -sf busybox "bin/$applet"; done
mkdir -p -m 1777 tmp var/tmp
ln -s ../run var/run
"""
USERS = {"www-data": 33, "mysql": 999}


@dataclass
class Recipe:
    packages: str
    settings: dict[str, object] = field(default_factory=dict)
    # This script runs in the root directory of the image. It replaces the installation scripts of the packages.
    setup: str = ""


RECIPES = {
    "wordpress:6": Recipe(
        "wordpress apache2 libapache2-mod-php php-mysql php-xml",
        {"Cmd": ["/entrypoint"], "Volumes": {"/var/www/html": {}}, "StopSignal": "SIGWINCH"},
        """
        ln -s "$(basename usr/lib/apache2/modules/libphp*.so)" usr/lib/apache2/modules/php.so
        printf 'extension=%s\\n' mysqlnd mysqli xml ctype fileinfo >"$(echo etc/php/*/apache2)/php.ini"
        touch etc/ssl/certs/ca-certificates.crt
        mv wp-config.php usr/share/wordpress
        rm usr/share/wordpress/.htaccess
        """,
    ),
    "mariadb:10": Recipe(
        "mariadb-server", {"Cmd": ["/entrypoint"], "Volumes": {"/var/lib/mysql": {}}}, "rm -r etc/mysql"
    ),
    "postgres:15": Recipe(
        "postgresql util-linux",
        {"Cmd": ["sh", "-ec", POSTGRES], "Volumes": {"/var/lib/postgresql/data": {}}, "StopSignal": "SIGINT"},
        "ln -sfr usr/lib/postgresql/*/bin/{pg_isready,pg_dumpall,psql} usr/bin",
    ),
    "sqlite:3": Recipe("sqlite3 bash dash coreutils tar"),
    "django:3": Recipe("python3-django python3-psycopg2 python3-redis celery gunicorn"),
    "etcd:3": Recipe("etcd-server etcd-client", {"Cmd": ["etcd"]}),
}


def _layer(recipe: Recipe, files: Path) -> bytes:
    with tempfile.TemporaryDirectory(dir=CACHE) as directory:
        root = Path(directory, "root")
        subprocess.run(["bash", "-ec", UNPACK, "unpack", *recipe.packages.split()], cwd=directory, check=True)
        if files.exists():
            shutil.copytree(files, root, dirs_exist_ok=True)
        for name, line in {"etc/passwd": "{0}:x:{1}:{1}::/:/bin/sh\n", "etc/group": "{0}:x:{1}:\n"}.items():
            (root / name).write_text(ACCOUNTS[name] + "".join(line.format(*user) for user in USERS.items()))
        subprocess.run(["bash", "-ec", recipe.setup], cwd=root, check=True)
        return subprocess.check_output(["tar", "-c", "."], cwd=root)


def build() -> None:
    """Adds each image to the registry of the bed, unless its recipe is unchanged."""
    for image, recipe in RECIPES.items():
        files = FILES / image.split(":")[0]
        sources = [Path(__file__), *sorted(files.glob("*"))]
        digest = hashlib.sha256(b"".join(file.read_bytes() for file in sources)).hexdigest()
        stamp = registry_storage() / files.name
        if not stamp.exists() or stamp.read_text() != digest:
            settings = {"Env": [f"PATH={SYSTEM_PATH}"], **recipe.settings}
            store(registry_storage(), image, _layer(recipe, files), settings)
            stamp.write_text(digest)
