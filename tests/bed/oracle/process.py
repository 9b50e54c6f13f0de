"""Cases about the process of a container: its command, user, environment, signals and health."""

import os

from .case import Case, Json, tries

ENV = "env | sed -E 's/^HOSTNAME=.{12,}/HOSTNAME=/' | sort"
WHO = "id; grep Groups /proc/self/status; echo HOME=$HOME"
# The first process of a container receives only the signals that it traps.
TRAPS = 'for s in 2 3 10 15 37; do trap "echo signal $s; exit 5" $s; done; echo ready; while :; do sleep 0.1; done'
AWAIT_CHECK = "until [ -s /tmp/checked ]; do sleep 0.1; done; head -n 1 /tmp/checked"
MILLI = 1_000_000
# The start of a command counts, and takes seconds in the emulated machine.
CHECK_TIMEOUT = (15_000 if os.getenv("SKEP_BED_EMULATED") else 1000) * MILLI


def check(*test: str, **settings: int) -> Json:
    return {"Healthcheck": {"Test": list(test), "Interval": 200 * MILLI, "Retries": 100} | settings}


def file(name: str, data: str, uid: str = "0", mode: int = 0o444) -> Json:
    return {"Data": data, "File": {"Name": name, "UID": uid, "GID": uid, "Mode": mode}}


CASES = {
    "defaults": Case(
        f"{WHO}; umask; pwd; {ENV}; ulimit -a; cat /proc/self/oom_score_adj; ls /proc/self/fd; readlink /proc/1/fd/0",
        shows="uid=0(root)",
    ),
    # Signals above 28 are left out, because the C library ignores two of its own.
    "inherited-state": Case(
        spec={"Args": ["awk", "/^(SigBlk|THP|Cap)/; /^SigIgn/ { print $1, substr($2, 10) }", "/proc/self/status"]},
        shows="SigIgn",
    ),
    "empty-values": Case(
        f"{WHO}; pwd; {ENV}",
        {
            **{it: [] for it in ["Command", "Env", "Groups", "Hosts", "Mounts", "Secrets", "Configs", "Ulimits"]},
            **{it: {} for it in ["Labels", "Sysctls", "DNSConfig", "Healthcheck", "Privileges"]},
            **{it: "" for it in ["Dir", "User", "Hostname", "StopSignal", "Isolation"]},
            "Init": False,
            "CapabilityAdd": [],
            "CapabilityDrop": [],
        },
        {"Resources": {"Limits": {}, "Reservations": {}}, "LogDriver": {}},
        {"Env": None, "Cmd": None, "Entrypoint": None, "Volumes": {}, "WorkingDir": "", "User": "", "Labels": None},
    ),
    "exit-code": Case("exit 3", ends="exit 3"),
    "command-of-image": Case(image={"Entrypoint": ["echo", "entry"], "Cmd": ["a b", ""]}, shows="entry a b"),
    "args-keep-entrypoint": Case(spec={"Args": ["x"]}, image={"Entrypoint": ["echo"], "Cmd": ["no"]}, shows="x"),
    "command-drops-cmd": Case(spec={"Command": ["echo"]}, image={"Entrypoint": ["false"], "Cmd": ["no"]}),
    "empty-command-clears-entrypoint": Case("echo own", {"Command": [""]}, image={"Entrypoint": ["false"]}),
    "empty-entrypoint-of-image": Case(image={"Entrypoint": [], "Cmd": ["echo", "cmd"]}, shows="cmd"),
    "no-command": Case(ends="refused"),
    "missing-command": Case(spec={"Command": ["nothing"]}, ends="refused"),
    "command-is-no-program": Case(spec={"Command": ["/data/file"]}, ends="refused"),
    "metadata-of-image": Case(
        ENV, {"Labels": {"a": "", "b c": "é"}}, image={"Labels": {"x": "y"}, "ExposedPorts": {"80/tcp": {}, "53": {}}}
    ),
    "environment": Case(
        ENV,
        {"Env": ["A=2", "B", "C=", "D=a=b", "E=two\nlines", "a.b-c=1", "F=1", "F=2", "G={{.Service.Name}}"]},
        image={"Env": ["A=1", "B=1", "H=1", "PATH=/bin"]},
        shows="F=2",
    ),
    "home-is-empty": Case("echo HOME=$HOME", {"Env": ["HOME="], "User": "web"}),
    "directory": Case("pwd; stat -c '%u %a' . ..", {"Dir": "/new/deep/", "User": "web"}, shows="/new/deep"),
    "directory-of-image": Case("pwd", {"ReadOnly": True}, image={"WorkingDir": "/new"}, shows="/new"),
    "directory-through-link": Case("pwd -P", {"Dir": "/dangling"}, shows="/no/such/place"),
    "directory-is-a-file": Case("pwd", {"Dir": "/data/file"}, ends="refused"),
    "user-by-name": Case(WHO, {"User": "web"}, image={"User": "root"}, shows="50(staff)"),
    "user-of-image": Case(WHO, image={"User": "7"}, shows="uid=7"),
    "user-and-group": Case(WHO, {"User": "web:audio", "Groups": ["staff", "1234"]}, shows="1234"),
    "user-without-entry": Case(WHO, {"User": "1234"}),
    "user-without-home": Case(WHO, {"User": "homeless"}),
    "user-with-empty-parts": Case(WHO, {"User": "web:"}),
    "user-with-only-a-group": Case(WHO, {"User": ":50"}),
    "user-is-unknown": Case(WHO, {"User": "stranger"}, ends="refused"),
    "user-is-too-large": Case(WHO, {"User": "4294967295"}, ends="refused"),
    "group-is-unknown": Case(WHO, {"Groups": ["strangers"]}, ends="refused"),
    "user-opens-its-output": Case("echo a >/dev/stdout; echo b >/dev/stderr", {"User": "web"}, shows="b"),
    "closed-input": Case("timeout 1 cat; echo $?", shows="0"),
    "open-input": Case("timeout 1 cat; echo $?; stat -L -c %F /dev/stdin", {"OpenStdin": True}, shows="143"),
    "terminal": Case("tty; echo $TERM; echo error >&2; ls /dev/console; printf end", {"TTY": True}, shows="xterm\r"),
    "terminal-of-user": Case(
        "stat -c '%u %a' $(tty); timeout 1 cat; echo $?; seq 5000 | tail -n 1",
        {"TTY": True, "OpenStdin": True, "User": "web", "Init": True},
        shows="5000",
    ),
    "init": Case("echo $PPID; grep CapPrm /proc/1/status; exit 4", {"Init": True, "User": "web"}, ends="exit 4"),
    "init-passes-signals": Case("echo ready; exec sleep 100", {"Init": True}, stopped=True, ends="exit 143"),
    "stop": Case(TRAPS, stopped=True, ends="exit 5", shows="signal 15"),
    "stop-signal": Case(TRAPS, {"StopSignal": "usr1"}, image={"StopSignal": "INT"}, stopped=True, ends="exit 5"),
    "stop-signal-of-image": Case(TRAPS, image={"StopSignal": "SIGQUIT"}, stopped=True, ends="exit 5", shows="l 3"),
    "stop-signal-in-real-time": Case(TRAPS, image={"StopSignal": "SIGRTMIN+3"}, stopped=True, ends="exit 5"),
    "stop-signal-is-unknown": Case(TRAPS, {"StopSignal": "NOPE"}, ends="refused"),
    "grace-period": Case("echo ready; sleep 100", {"StopGracePeriod": 1000 * MILLI}, stopped=True, ends="exit 137"),
    "check": Case(
        AWAIT_CHECK,
        {"User": "web", "Dir": "/tmp", "Env": ["A=1"]} | check("CMD-SHELL", "echo $(id) $(pwd) $A >>/tmp/checked"),
        shows="/tmp 1",
    ),
    "check-with-terminal": Case(AWAIT_CHECK, {"TTY": True, "Init": True} | check("CMD-SHELL", "tty >>/tmp/checked")),
    "check-of-image": Case(AWAIT_CHECK, image=check("CMD", "sh", "-c", "echo image >>/tmp/checked"), shows="image"),
    "check-is-off": Case("sleep 1; ls /tmp", check("NONE"), image=check("CMD", "touch", "/tmp/checked")),
    "check-fails": Case("sleep 100", {"StopSignal": "KILL"} | check("CMD", "false", Retries=2), ends="unhealthy"),
    "check-in-start-period": Case(
        AWAIT_CHECK,
        check(
            "CMD-SHELL",
            "[ -e /tmp/once ] && echo twice >>/tmp/checked; touch /tmp/once; false",
            Interval=100_000 * MILLI,
            StartPeriod=100_000 * MILLI,
            StartInterval=200 * MILLI,
            Retries=1,
        ),
        shows="twice",
    ),
    "check-that-hangs-is-ended": Case(
        "until [ $(cat /tmp/checks | wc -l) -ge 3 ]; do sleep 0.1; done 2>/dev/null; "
        + tries("kill -0 $(head -n 1 /tmp/checks)"),
        {"Init": True} | check("CMD-SHELL", "echo $$ >>/tmp/checks; exec sleep 100", Timeout=CHECK_TIMEOUT),
        shows="denied",
    ),
    "secrets-and-configs": Case(
        "stat -c '%n %u %g %a' /run/secrets/* /etc/app/key /plain; cat /run/secrets/* /plain; " + tries("echo >/plain"),
        {
            "Secrets": [file("a", "one"), file("b", "two", "7", 0o400), file("/etc/app/key", "three")],
            "Configs": [file("plain", "four", mode=0o666)],
        },
        shows="onetwofour",
    ),
    "config-as-command": Case(
        spec={"Command": ["/entry.sh"], "Configs": [file("/entry.sh", "#!/bin/sh\necho runs\n", mode=0o555)]},
        shows="runs",
    ),
    "config-replaces-a-file": Case("cat /etc/hosts", {"Configs": [file("/etc/hosts", "own\n")]}, shows="localhost"),
}
