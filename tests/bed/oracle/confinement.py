"""Cases about what a container may do: its limits, capabilities, system calls and devices."""

import base64
import json

from .case import Case, Json, bind, flags_of, mounts, tries
from .image import HAS_32_BITS

CAPABILITIES = "grep ^Cap /proc/self/status"
MIB = 1 << 20
# Programs read their limits at these paths. The first ones belong to version 2 of control groups.
LIMITS = (
    "cd /sys/fs/cgroup; cat memory.max memory.swap.max memory.low cpu.max pids.max memory/memory.limit_in_bytes "
    "memory/memory.memsw.limit_in_bytes memory/memory.soft_limit_in_bytes cpu/cpu.cfs_quota_us pids/pids.max "
    "2>/dev/null; true"
)
LIMITED = {"MemoryBytes": 64 * MIB, "NanoCPUs": 500_000_000, "Pids": 77}
# The block device of the node has no disk behind it, so it is harmless to open.
LOOP = "/run/host/loop"


def profile(**content: object) -> Json:
    encoded = base64.b64encode(json.dumps(content).encode()).decode()
    return {"Privileges": {"Seccomp": {"Mode": "custom", "Profile": encoded}}}


def labels(**values: str) -> Json:
    return {"Labels": {f"skep.{name.replace('_', '-')}": value for name, value in values.items()}}


def gpus(count: int) -> Json:
    wanted = {"DiscreteResourceSpec": {"Kind": "example.com/gpu", "Value": count}}
    return {"Resources": {"Reservations": {"GenericResources": [wanted]}}}


CASES = {
    "limits": Case(LIMITS, task={"Resources": {"Limits": LIMITED}}, shows="67108864"),
    "reservations": Case(LIMITS, task={"Resources": {"Reservations": {"MemoryBytes": 4 * MIB, "NanoCPUs": 1000000}}}),
    "limits-are-fixed": Case("cd /sys/fs/cgroup; cd pids 2>&-; " + tries("echo 99 >pids.max"), shows="denied"),
    "too-much-memory": Case(
        "exec dd if=/dev/zero of=/dev/null bs=200M count=1",
        task={"Resources": {"Limits": {"MemoryBytes": 32 * MIB}}},
        ends="exit 137",
    ),
    "ulimits": Case(
        "grep -E 'files|core|timeout' /proc/self/limits",
        {
            "Ulimits": [
                {"Name": "nofile", "Soft": 100, "Hard": 200},
                {"Name": "core", "Soft": 0, "Hard": -1},
                {"Name": "rttime", "Soft": 5, "Hard": 6},
            ]
        },
        shows="200",
    ),
    "ulimit-is-unknown": Case("true", {"Ulimits": [{"Name": "bees", "Soft": 1, "Hard": 1}]}, ends="refused"),
    "oom-score": Case("cat /proc/self/oom_score_adj", {"OomScoreAdj": 500}, shows="500"),
    "sysctls": Case(
        "cd /proc/sys; cat kernel/msgmax net/core/somaxconn fs/mqueue/msg_max",
        {"Sysctls": {"kernel.msgmax": "4321", "net.core.somaxconn": "99", "fs.mqueue.msg_max": "11"}},
        shows="4321",
    ),
    # Writing this value changes nothing.
    "sysctl-of-the-host": Case("true", {"Sysctls": {"vm.stat_refresh": "1"}}, ends="refused"),
    "sysctl-of-the-hosts-network": Case(
        "true", {"Sysctls": {"net.core.somaxconn": "4096"}}, {"Networks": [{"Target": "host"}]}, ends="refused"
    ),
    "capabilities-of-user": Case(CAPABILITIES, {"User": "web", "CapabilityAdd": ["NET_ADMIN"]}),
    "capability-added-and-dropped": Case(
        CAPABILITIES, {"CapabilityAdd": ["cap_kill", "CAP_SYS_NICE"], "CapabilityDrop": ["KILL", "CHOWN", "MKNOD"]}
    ),
    "capabilities-all-dropped": Case(CAPABILITIES, {"CapabilityAdd": ["CHOWN"], "CapabilityDrop": ["ALL"]}),
    "capabilities-all-added": Case(CAPABILITIES, {"CapabilityAdd": ["ALL"], "CapabilityDrop": ["MKNOD"]}),
    "capability-is-a-default": Case("echo runs", {"CapabilityAdd": ["MKNOD"], "CapabilityDrop": ["ALL"]}),
    "capability-is-unknown": Case("true", {"CapabilityAdd": ["FLY"]}, ends="refused"),
    "device-files": Case(tries("mknod /tmp/null c 1 3"), shows="allowed"),
    "device-in-a-mount": Case(tries("cat /host/loop"), mounts(bind("/run/host", "/host")), shows="denied"),
    "labels-do-not-reach-the-runtime": Case(
        "id -G", {"User": "web", "Labels": {"run.oci.keep_original_groups": "1"}}, shows="8 50"
    ),
    "setuid": Case("setuid user", {"User": "web"}, shows="effective user 0"),
    "no-new-privileges": Case(
        "setuid user", {"User": "web", "Privileges": {"NoNewPrivileges": True}}, shows="effective user 7"
    ),
    "system-calls": Case("calls", {"CapabilityDrop": ["MKNOD"]}, shows="\n250\n"),
    "system-calls-of-administrator": Case("calls", {"CapabilityAdd": ["SYS_ADMIN", "SYS_PTRACE", "SYS_NICE"]}),
    **({"system-calls-of-32-bits": Case("calls32; echo $?")} if HAS_32_BITS else {}),
    "seccomp-default": Case(tries("unshare -U true"), {"Privileges": {"Seccomp": {"Mode": "default"}}}, shows="denied"),
    "seccomp-unconfined": Case(
        "grep Seccomp: /proc/self/status; setuid user", {"Privileges": {"Seccomp": {"Mode": "unconfined"}}}, shows="\t0"
    ),
    "seccomp-profile": Case(
        "; ".join(map(tries, ["mkdir /a", "ln -s a /b", "chmod 700 /tmp", "unshare -U true"])),
        profile(
            defaultAction="SCMP_ACT_ALLOW",
            archMap=[{"architecture": "SCMP_ARCH_X86_64", "subArchitectures": ["SCMP_ARCH_X86"]}],
            syscalls=[
                {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "includes": {"minKernel": "4.8"}},
                {"name": "symlink", "action": "SCMP_ACT_ERRNO", "args": None, "excludes": {"caps": ["CAP_CHOWN"]}},
                {"names": ["chmod"], "action": "SCMP_ACT_ERRNO", "includes": {"arches": ["s390"]}, "comment": ""},
            ],
        ),
        shows="denied\nallowed\nallowed\nallowed",
    ),
    "seccomp-profile-is-empty": Case("grep Seccomp: /proc/self/status", profile(), shows="\t0"),
    "seccomp-profile-is-wrong": Case("true", profile(defaultAction="SCMP_ACT_FLY"), ends="refused"),
    "apparmor": Case(
        tries("mount -t tmpfs none /tmp"),
        {"CapabilityAdd": ["SYS_ADMIN"], "Privileges": {"AppArmor": {"Mode": "default"}}},
    ),
    "apparmor-is-off": Case(
        tries("mount -t tmpfs none /tmp"),
        {"CapabilityAdd": ["SYS_ADMIN"], "Privileges": {"AppArmor": {"Mode": "disabled"}}},
        shows="allowed",
    ),
    "selinux-is-off": Case("true", {"Privileges": {"SELinuxContext": {"Disable": True}, "CredentialSpec": None}}),
    "selinux-labels": Case(
        "true", {"Privileges": {"SELinuxContext": {"User": "u", "Role": "r", "Type": "t", "Level": "s0"}}}
    ),
    "credential-spec": Case("true", {"Privileges": {"CredentialSpec": {"File": "spec.json"}}}, ends="refused"),
    "isolation-of-windows": Case("true", {"Isolation": "hyperv"}, ends="refused"),
    "privileged": Case(
        f"{CAPABILITIES}; grep Seccomp: /proc/self/status; {flags_of('/sys')}; {flags_of('/proc/sys')}; "
        f"ls /dev/kmsg; {tries('mount -t tmpfs none /tmp')}; {tries('mknod /tmp/loop b 7 0 && cat /tmp/loop')}",
        labels(privileged="true"),
        shows="allowed\nallowed",
        beyond_swarm=True,
    ),
    "not-privileged": Case(tries("mount -t tmpfs none /tmp"), labels(privileged="false"), shows="denied"),
    "device": Case(
        f"stat -c '%F %t %T %a' /dev/disk; {tries('cat /dev/disk')}",
        labels(devices=f"{LOOP}:/dev/disk"),
        shows="allowed",
        beyond_swarm=True,
    ),
    "device-read-only": Case(
        f"{tries('cat /dev/disk')}; {tries(': >/dev/disk')}",
        labels(devices=f"{LOOP}:/dev/disk:r"),
        shows="allowed\ndenied",
        beyond_swarm=True,
    ),
    "devices-of-a-directory": Case(
        "ls /dev/all", labels(devices="/run/host:/dev/all"), beyond_swarm=True, shows="gpu1"
    ),
    "device-is-missing": Case("true", labels(devices="/dev/nothing"), ends="refused", beyond_swarm=True),
    "cdi-device": Case(
        "echo $DRIVER $GPU; cat /usr/lib/driver; stat -c '%n %t %T' /dev/gpu*",
        labels(devices="example.com/gpu=0"),
        host="sort -u /var/lib/host/hooks",
        shows="1 0\n",
        beyond_swarm=True,
    ),
    "cdi-groups": Case("id -G", labels(devices="example.com/gpu=0"), beyond_swarm=True),
    "cdi-device-is-missing": Case("true", labels(devices="example.com/gpu=7"), ends="refused", beyond_swarm=True),
    "cdi-devices-reserved": Case("ls /dev/gpu*", task=gpus(2), shows="gpu0\n/dev/gpu1", beyond_swarm=True),
    "cdi-devices-are-too-few": Case("true", task=gpus(3), ends="refused"),
    "shared-memory": Case("stat -f -c %b /dev/shm", labels(shm_size="128m"), shows="32768", beyond_swarm=True),
}
