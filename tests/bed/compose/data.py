"""Cases about mounts: written data stays, is shared, or is refused."""

from dataclasses import replace

from .case import Case, Json, mounts, serves_after, volumes
from .probes import Stage, ended, everywhere, keeps, read_only, refuses, sees

LINES = "/store/lines"
# The type, the mode and the target of each file.
LISTING = "cd /store; find . -mindepth 1 ! -name lines | sort | xargs stat -c '%N %A'"
TREE = """
mkdir -p tree/empty tree/private
printf '#!/bin/sh\\necho ran\\n' >tree/run.sh
touch tree/blank
echo key >tree/private/key
ln -s run.sh tree/link
ln -s /nowhere tree/dangling
chmod 755 tree/run.sh tree/empty; chmod 644 tree/blank; chmod 700 tree/private; chmod 600 tree/private/key
"""
TREE_PROBES = [
    sees(
        "app",
        LISTING,
        "./blank -rw-r--r-- './dangling' -> '/nowhere' lrwxrwxrwx ./empty drwxr-xr-x './link' -> 'run.sh' lrwxrwxrwx "
        "./private drwx------ ./private/key -rw------- ./run.sh -rwxr-xr-x",
    ),
    sees("app", "/store/link", "ran"),
]
ZONES = {"spread": "node.labels.zone"}
EDITED = {Stage.START: "old", Stage.CHANGE: "new"}


def one_writer(entry: str | Json, files: str = "", host: str = "", top: Json | None = None) -> Case:
    return Case({"app": mounts(entry)}, [keeps(LINES, "app")], top or {}, files=files, host=host)


def fixed_volume(name: str, service: str = "db") -> Case:
    return Case({service: mounts("data:/store")}, top={"volumes": {"data": {"name": name}}}, last=Stage.START)


VOLUMES = {
    "named-volume": one_writer("data:/store", top=volumes("data")),
    "anonymous-volume": Case({"app": mounts("/store")}, [keeps(LINES, "app", lost=Stage.REDEPLOY)]),
    "image-volume": Case({"app": {"image": "${IMAGE_WITH_VOLUME}"}}, [keeps(LINES, "app", lost=Stage.REDEPLOY)]),
    "image-volume-in-named": Case(
        {"app": mounts("data:/store", image="${IMAGE_WITH_VOLUME}")}, [keeps(LINES, "app")], volumes("data")
    ),
    # Such replicas only prefer their nodes, so a drain moves them.
    "anonymous-replicas": Case(
        {"app": mounts("/store", scale=2)}, [keeps(LINES, "app#1"), keeps(LINES, "app#2")], last=Stage.REBOOT
    ),
    "replicas-share-volume": Case(
        {"app": mounts("data:/store", deploy={"replicas": 2})}, [keeps(LINES, "app#1", "app#2")], volumes("data")
    ),
    "spread-replicas-share-volume": Case(
        {"app": mounts("data:/store", deploy={"replicas": 2, "placement": {"preferences": [ZONES]}})},
        top=volumes("data"),
        last=Stage.PLAN,
    ),
    "services-share-volume": Case(
        {"one": mounts("data:/store"), "two": mounts("data:/store"), "reader": mounts("data:/store:ro")},
        [keeps(LINES, "one", "two", readers={"reader": LINES})],
        volumes("data"),
    ),
    "backup-of-two-volumes": Case(
        {
            "db": mounts("rows:/store"),
            "app": mounts("files:/store"),
            "backup": mounts("rows:/a:ro", "files:/b:ro", depends_on=["db", "app"]),
        },
        [keeps(LINES, "db", readers={"backup": "/a/lines"}), keeps(LINES, "app", readers={"backup": "/b/lines"})],
        volumes("rows", "files"),
    ),
    "volume-options": Case(
        {
            "app": mounts(
                "filled:/data",
                {"type": "volume", "source": "bare", "target": "/tmp", "consistency": "cached"},
                command=serves_after("mkdir -p /tmp/part; echo below >/tmp/part/file"),
                healthcheck={"test": "test -e /tmp/part/file", "interval": "2s"},
            ),
            "other": mounts(
                {"type": "volume", "source": "unfilled", "target": "/data", "volume": {"nocopy": True}},
                {"type": "volume", "source": "bare", "target": "/p", "read_only": True, "volume": {"subpath": "part"}},
                depends_on={"app": {"condition": "service_healthy"}},
            ),
        },
        [
            sees("app", "stat -c %u:%g /data; cat /data/file", "7:8 from the image"),
            sees("other", "ls /data; cat /p/file", "below"),
            read_only("other", "/p/file"),
        ],
        {"volumes": {"filled": {"labels": {"a": "b"}}, "bare": {}, "unfilled": {}}},
        last=Stage.START,
    ),
    "external-volume": Case(
        {"app": mounts("data:/store:ro")},
        [sees("app", "cat /store/file", "theirs")],
        {"volumes": {"data": {"external": True, "name": "owner_data"}}},
        before={
            "owner": Case(
                {"db": mounts("data:/store", command=serves_after("echo theirs >/store/file"))}, top=volumes("data")
            )
        },
    ),
    "missing-external-volume": Case(
        {"app": mounts("absent:/store")},
        [refuses("absent"), ended("app")],
        {"volumes": {"absent": {"external": True}}},
        last=Stage.START,
    ),
    "renamed-project": replace(fixed_volume("fixed-one"), before={"former-project": fixed_volume("fixed-one")}),
    "renamed-service": replace(
        fixed_volume("fixed-two"), before={"renamed-service": fixed_volume("fixed-two", "former")}
    ),
}

HOST_PATHS = {
    "host-directory": one_writer("/opt/present:/store", host="mkdir /opt/present"),
    "missing-host-directory": one_writer("/opt/missing/below:/store"),
    "created-host-directory": one_writer(
        {"type": "bind", "source": "/opt/created", "target": "/store", "bind": {"create_host_path": True}}
    ),
    "bind-volume": one_writer(
        "data:/store",
        host="mkdir /opt/device",
        top={
            "volumes": {
                "data": {"driver": "local", "driver_opts": {"type": "none", "o": "bind", "device": "/opt/device"}}
            }
        },
    ),
    "host-file": Case({"app": mounts("/opt/lines:/lines")}, [keeps("/lines", "app")], host="touch /opt/lines"),
    "shared-host-directory": Case(
        {"app": mounts("/opt/shared:/store:z", scale=2), "reader": mounts("/opt/shared:/store:ro,z")},
        [keeps(LINES, "app#1", "app#2", readers={"reader": LINES})],
    ),
    "outer-host-directory": Case(
        {
            "db": mounts("/opt/outer/db:/store:Z"),
            "app": mounts("/opt/outer/app:/store"),
            "backup": mounts("/opt/outer:/all:ro"),
        },
        [keeps(LINES, it, readers={"backup": f"/all/{it}/lines"}) for it in ("db", "app")],
    ),
    "host-files-of-each-node": Case(
        {
            "agent": mounts(
                {
                    "type": "bind",
                    "source": "/opt/each",
                    "target": "/each",
                    "read_only": True,
                    "bind": {"propagation": "rslave", "recursive": "disabled", "selinux": "z"},
                },
                "/opt/each:/again:roz",
                deploy={"mode": "global"},
            )
        },
        [everywhere("agent"), sees("agent", "cat /each/file /again/file", "here here"), read_only("agent", "/each/a")],
        host="mkdir /opt/each; echo here >/opt/each/file",
        last=Stage.START,
    ),
    "host-root": Case(
        {"agent": mounts("/:/host:ro", deploy={"mode": "global"})},
        [
            everywhere("agent"),
            sees("agent", "cat /host/opt/marker", "here"),
            sees("agent", "grep -c ' /host .* master:' /proc/self/mountinfo", "1"),
        ],
        host="echo here >/opt/marker",
        last=Stage.START,
    ),
}

RELATIVE_PATHS = {
    "missing-relative-directory": one_writer("./data:/store"),
    "empty-relative-directory": one_writer("./uploads:/store", files="mkdir uploads"),
    "written-settings": Case(
        {"app": mounts("./config:/store")},
        [keeps(LINES, "app"), sees("app", "cat /store/settings", EDITED)],
        files="mkdir config; echo old >config/settings",
        changes="echo new >config/settings",
    ),
    "read-only-settings": Case(
        {"app": mounts("./config:/store:ro", "./one.conf:/etc/one.conf:ro", scale=2)},
        [
            sees("app", "cat /store/settings", EDITED),
            sees("app", "cat /etc/one.conf", EDITED),
            sees("app", "ls /store", {Stage.START: "removed settings", Stage.CHANGE: "added settings"}),
            read_only("app", "/store/new"),
            read_only("app", "/etc/one.conf"),
        ],
        files="mkdir config; echo old | tee config/settings config/removed >one.conf",
        changes="echo new | tee config/settings config/added >one.conf; rm config/removed",
    ),
    "writable-relative-file": Case(
        {"app": mounts("./lines:/lines", "./acme.json:/acme.json")},
        [keeps("/lines", "app"), sees("app", "stat -c %a /acme.json; cat /acme.json", "600 {}")],
        files="touch lines; echo {} >acme.json; chmod 600 acme.json",
    ),
    "shared-relative-directory": Case(
        {"app": mounts("./site:/store"), "web": mounts("./site:/www:ro")},
        [keeps(LINES, "app", readers={"web": "/www/lines"}), sees("web", "cat /www/index", "page")],
        files="mkdir site; echo page >site/index",
    ),
    "nested-relative-mounts": Case(
        {"app": mounts("./code:/store", "./uploads:/store/uploads", "./app.conf:/store/conf:ro", "cache:/store/cache")},
        [
            *(keeps(f"/store/{it}lines", "app") for it in ("", "uploads/", "cache/")),
            sees("app", "cat /store/main /store/conf", "code settings"),
            read_only("app", "/store/conf"),
        ],
        volumes("cache"),
        files="mkdir code; echo code >code/main; echo settings >app.conf",
    ),
    "outer-relative-directory": Case(
        {"db": mounts("./data/db:/store"), "app": mounts("./data/app:/store"), "backup": mounts("./data:/all:ro")},
        [keeps(LINES, it, readers={"backup": f"/all/{it}/lines"}) for it in ("db", "app")],
    ),
    "read-only-tree": Case({"app": mounts("./tree:/store:ro")}, TREE_PROBES, files=TREE),
    "writable-tree": Case({"app": mounts("./tree:/store")}, [*TREE_PROBES, keeps(LINES, "app")], files=TREE),
    "directory-of-a-user": Case(
        {"app": mounts("./home:/store", user="7:8", command=serves_after("cat /store/key >/store/copy"))},
        [sees("app", "cat /store/copy", "key")],
        files="mkdir -m 700 home; echo key >home/key; chmod 600 home/key; chown -R 7:8 home",
        last=Stage.START,
    ),
    "large-upload": Case(
        {"app": mounts("./many:/store:ro", "./large:/large:ro")},
        [sees("app", "ls /store | wc -l; wc -c </large", "400 10000000")],
        files="mkdir many; (cd many; seq 400 | xargs touch); head -c 10000000 /dev/urandom >large",
        last=Stage.START,
    ),
}

CASES = VOLUMES | HOST_PATHS | RELATIVE_PATHS
