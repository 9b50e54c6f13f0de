"""Cases about the other keys: what a process sees, and how the files are read."""

import json

from .case import Case, Json, mounts, serves_after, shell, volumes
from .probes import Probe, Stage, reaches, read_only, refuses, sees

NOATIME = "grep ' /run ' /proc/mounts | grep -o noatime"
DEVICE = {"capabilities": ["gpu"], "driver": "nvidia"}
ROLLOUT = {
    "parallelism": 2,
    "delay": "1s",
    "monitor": "1s",
    "failure_action": "pause",
    "max_failure_ratio": 0.5,
    "order": "stop-first",
}


def started(service: Json, *probes: Probe, top: Json | None = None, files: str = "", variables: str = "") -> Case:
    return Case({"app": service}, list(probes), top or {}, Stage.START, files, variables=variables)


def variable(name: str, shows: str) -> Probe:
    return sees("app", f"tr '\\0' '\\n' </proc/1/environ | sed -n s/^{name}=//p", shows)


def status(field: str, shows: str) -> Probe:
    return sees("app", f"sed -n s/^{field}://p /proc/1/status", shows)


def limit(version_1: str, version_2: str, shows: str) -> Probe:
    return sees("app", f"cd /sys/fs/cgroup; cat {version_1} {version_2} 2>/dev/null | cut -d' ' -f1", shows)


def limits(memory: int, processor: int, processes: int) -> list[Probe]:
    return [
        limit("memory/memory.limit_in_bytes", "memory.max", str(memory << 20)),
        limit("cpu/cpu.cfs_quota_us", "cpu.max", str(processor)),
        limit("pids/pids.max", "pids.max", str(processes)),
    ]


def write(path: str, content: Json) -> str:
    return f"echo '{json.dumps(content)}' >{path}\n"


PROCESSES = {
    "process": started(
        {
            "user": "web",
            "group_add": ["audio"],
            "working_dir": "/tmp",
            "hostname": "box",
            "entrypoint": ["env", "ENTERED=here"],
            "command": ["sleep", "100000"],
            "tty": True,
            "stdin_open": True,
            "read_only": True,
            "oom_score_adj": 300,
            "ulimits": {"nofile": {"soft": 1000, "hard": 2000}},
            "sysctls": {"net.core.somaxconn": 777},
            "extra_hosts": ["printer=203.0.113.9"],
            "dns_search": ["corp.example"],
            "dns_opt": ["timeout:3"],
            "security_opt": ["no-new-privileges:true"],
            "cap_drop": ["ALL"],
            "cap_add": ["NET_ADMIN"],
        },
        status("Uid", "7 7 7 7"),
        status("Groups", "8 50 63"),
        status("NoNewPrivs", "1"),
        status("CapBnd", "0000000000001000"),
        variable("ENTERED", "here"),
        sees("app", "readlink /proc/1/cwd; readlink /proc/1/fd/0; hostname", "/tmp /dev/pts/0 box"),
        sees("app", "cat /proc/1/oom_score_adj /proc/sys/net/core/somaxconn", "300 777"),
        sees("app", "grep 'open files' /proc/1/limits", "Max open files 1000 2000 files"),
        sees("app", "grep printer /etc/hosts", "203.0.113.9 printer"),
        sees("app", "grep -v '^#' /etc/resolv.conf | grep -o 'corp.example\\|timeout:3'", "corp.example timeout:3"),
        read_only("app", "/file"),
    ),
    "limits": started(
        {"mem_limit": "64m", "mem_reservation": "16m", "cpus": 0.5, "pids_limit": 50, "shm_size": "8m", "init": True},
        *limits(64, 50000, 50),
        sees("app", "df -k /dev/shm | awk 'NR == 2 {print $2}'", "8192"),
        sees("app", "pidof httpd | grep -cx 1", "0"),
    ),
    "resources": started(
        {
            "deploy": {
                "resources": {
                    "limits": {"memory": "32m", "cpus": "0.25", "pids": 40},
                    "reservations": {"memory": "8m"},
                }
            }
        },
        *limits(32, 25000, 40),
    ),
    "devices": started(
        {"devices": [{"source": "/dev/zero", "target": "/dev/mine", "permissions": "r"}]},
        sees("app", "head -c 3 /dev/mine | wc -c", "3"),
    ),
    "privileged": started(
        {"privileged": True}, status("Seccomp", "0"), sees("app", "grep -c ' /sys sysfs rw' /proc/mounts", "1")
    ),
    "memory-mounts": started(
        mounts(
            {"type": "tmpfs", "target": "/long", "tmpfs": {"size": "2m", "mode": 0o700}},
            tmpfs=["/run:noatime", "/short:size=1m,exec"],
        ),
        sees("app", "df -k /long /short | awk 'NR > 1 {print $2}'; stat -c %a /long", "2048 1024 700"),
        sees("app", NOATIME, "noatime"),
    ),
    "empty-entrypoint": started(
        {"image": "${IMAGE_WITH_ENTRYPOINT}", "entrypoint": [], "command": serves_after("true")},
        variable("ENTERED", ""),
    ),
    "braces-in-values": started(
        {"environment": {"RULE": "Hello {{ .Name }}", "OPEN": "{{"}},
        variable("RULE", "Hello {{ .Name }}"),
        variable("OPEN", "{{"),
    ),
    "stop-signal": Case(
        {
            "app": mounts(
                "data:/store",
                command=shell(
                    "trap 'sleep 1; echo stopped >>/store/log; exit' USR1; touch /store/log; sleep 100000 & wait"
                ),
                stop_signal="SIGUSR1",
                stop_grace_period="30s",
            ),
        },
        [sees("app", "cat /store/log", {Stage.START: "", Stage.CHANGE: "stopped"})],
        volumes("data"),
        last=Stage.CHANGE,
    ),
}

FILES = {
    "variables": started(
        {
            "environment": {"FROM_DOTENV": "${VALUE}", "BOTH": "file"},
            "env_file": ["a.env", {"path": "b.env", "format": "raw"}, {"path": "none.env", "required": False}],
        },
        variable("FROM_DOTENV", "dotenv"),
        variable("BOTH", "file"),
        variable("QUOTED", "a b"),
        variable("RAW", '"a b"'),
        files="""echo VALUE=dotenv >.env; printf 'BOTH=a\\nQUOTED="a b"\\n' >a.env; echo 'RAW="a b"' >b.env""",
    ),
    "other-env-files": started(
        {"environment": {"VALUE": "${VALUE}"}},
        variable("VALUE", "other"),
        files="echo VALUE=default >.env; echo VALUE=other >other.env",
        variables="COMPOSE_ENV_FILES=other.env",
    ),
    "several-files": started(
        {"extends": {"file": "base.yaml", "service": "base"}},
        variable("BASE", "yes"),
        variable("OVERRIDE", "yes"),
        reaches("app", "included", "part"),
        top={
            "name": "several-files",
            "include": [{"path": "part/part.yaml", "project_directory": "part", "env_file": "part/part.env"}],
        },
        files="mkdir part; echo PART=part >part/part.env\n"
        + write("base.yaml", {"services": {"base": {"environment": {"BASE": "yes"}}}})
        + write("compose.override.yaml", {"services": {"app": {"environment": {"OVERRIDE": "yes"}}}})
        + write("part/part.yaml", {"services": {"included": {"image": "${IMAGE}", "environment": {"WHO": "${PART}"}}}}),
    ),
    "secrets-and-configs": started(
        {
            "secrets": ["file", {"source": "variable", "target": "own", "uid": "7", "gid": "8", "mode": "0440"}],
            "configs": [
                "file",
                "variable",
                {"source": "text", "target": "/own", "uid": "7", "gid": "8", "mode": "0640"},
            ],
        },
        sees("app", "cat /run/secrets/file /run/secrets/own", "content dotenv"),
        sees("app", "cat /file /variable /own", "content dotenvinline"),
        sees("app", "stat -c '%u:%g %a' /run/secrets/own /own", "7:8 440 7:8 640"),
        top={
            "secrets": {"file": {"file": "file", "labels": {"a": "b"}}, "variable": {"environment": "VALUE"}},
            "configs": {
                "file": {"file": "file", "labels": {"a": "b"}},
                "variable": {"environment": "VALUE"},
                "text": {"content": "inline"},
            },
        },
        files="echo content >file; echo VALUE=dotenv >.env",
    ),
    "built-image": started(
        {
            "image": None,
            "build": {
                "context": "code",
                "dockerfile": "Other",
                "target": "first",
                "args": {"BASE": "${IMAGE}", "WORD": "built"},
            },
        },
        variable("WORD", "built"),
        sees("app", "cat /copied", "code"),
        files="mkdir code; echo code >code/file; printf '%s\\n' 'ARG BASE' 'FROM $BASE AS first' 'ARG WORD' "
        "'ENV WORD=$WORD' 'COPY file /copied' 'FROM first' 'ENV WORD=wrong' >code/Other",
    ),
}

# Compose ignores these keys, or they need other hardware, plugins or builders. Both sides only have to accept them.
ACCEPTED = {
    "keys-of-a-cluster": Case(
        {
            "app": {
                "deploy": {
                    "endpoint_mode": "dnsrr",
                    "labels": {"a": "b"},
                    "update_config": ROLLOUT,
                    "rollback_config": ROLLOUT,
                    "restart_policy": {"condition": "any", "delay": "1s", "window": "1m", "max_attempts": 3},
                    "placement": {
                        "constraints": ["node.role==manager"],
                        "preferences": [{"spread": "node.labels.zone"}],
                        "max_replicas_per_node": 1,
                    },
                    "resources": {
                        "reservations": {
                            "cpus": "0.1",
                            "generic_resources": [{"discrete_resource_spec": {"kind": "slot", "value": 1}}],
                        }
                    },
                },
                "secrets": ["template", "theirs"],
                "configs": ["template", "theirs"],
            }
        },
        top={
            "version": "3.8",
            "secrets": {
                "template": {"file": "compose.yaml", "template_driver": "golang"},
                "theirs": {"external": True, "name": "their-secret"},
            },
            "configs": {
                "template": {"content": "text", "template_driver": "golang"},
                "theirs": {"external": True, "name": "their-config"},
            },
        },
        last=Stage.PLAN,
        before={
            "vault": Case(
                {"app": {"secrets": ["a"], "configs": ["a"]}},
                top={
                    "secrets": {"a": {"name": "their-secret", "environment": "PROJECT"}},
                    "configs": {"a": {"name": "their-config", "content": "text"}},
                },
            )
        },
    ),
    "keys-of-a-machine": Case(
        {
            "app": {
                "platform": "linux/amd64",
                "isolation": "default",
                "credential_spec": {"file": "spec.json"},
                "logging": {"driver": "json-file", "options": {"max-size": "1m"}},
                "label_file": ["labels"],
                "mem_limit": "64m",
                "memswap_limit": "128m",
                "mem_swappiness": 10,
                "gpus": [DEVICE | {"count": 1}, DEVICE | {"device_ids": ["1"]}],
                "networks": {"default": {"driver_opts": {"a": "b"}}},
            },
            "other": {
                "credential_spec": {"registry": "spec"},
                "deploy": {
                    "resources": {"reservations": {"devices": [DEVICE | {"count": 1}, DEVICE | {"device_ids": ["1"]}]}}
                },
            },
        },
        top={"networks": {"default": {"enable_ipv6": True, "ipam": {"options": {"a": "b"}}}}},
        last=Stage.PLAN,
        files="echo a=b >labels",
    ),
    "keys-of-a-build": Case(
        {
            "app": {
                "image": None,
                "build": {
                    "dockerfile_inline": "FROM scratch",
                    "additional_contexts": {"other": "."},
                    "cache_from": ["app:cache"],
                    "cache_to": ["type=inline"],
                    "extra_hosts": ["printer=203.0.113.9"],
                    "labels": {"a": "b"},
                    "network": "host",
                    "no_cache": True,
                    "platforms": ["linux/amd64"],
                    "pull": True,
                    "secrets": [{"source": "token", "target": "key"}],
                    "shm_size": "8m",
                    "ssh": ["default"],
                    "tags": ["app:other"],
                },
            }
        },
        top={"secrets": {"token": {"environment": "PROJECT"}}},
        last=Stage.PLAN,
    ),
    "secret-of-a-plugin": Case(
        {"app": {"secrets": ["token"]}},
        [refuses("must declare either")],
        {"secrets": {"token": {"driver": "vault", "driver_opts": {"a": "b"}}}},
        last=Stage.PLAN,
    ),
    "spread-without-label": Case(
        {"app": {"deploy": {"placement": {"preferences": [{"spread": "zone"}]}}}}, last=Stage.PLAN
    ),
}

CASES = PROCESSES | FILES | ACCEPTED
