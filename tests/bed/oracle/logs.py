"""Cases about the output of a container, and about log drivers."""

from .case import Case, Json

BOTH = "echo out; sleep 0.1; echo error >&2"
DESCRIBED = {"Labels": {"team": "bees", "other": "x"}, "Env": ["STAGE=test", "SECRET=x"]}


def driver(name: str, **options: str) -> Json:
    return {"LogDriver": {"Name": name, "Options": {key.replace("_", "-"): value for key, value in options.items()}}}


def received(name: str, command: str = r"sed -E 's/[0-9]+/N/2g; s/node|\b[A-Z][a-z]{2} +N/X/g'") -> str:
    """Returns a script that prints what a socket of sink.py has received, without times and other numbers."""
    return f"timeout 20 sh -c 'until grep -qs error /run/host/{name}; do sleep 0.1; done'; {command} /run/host/{name}"


# A node with systemd has a real journal. On others, the entries are in a file of sink.py.
JOURNAL = (
    "entries() { cat /run/host/journal || journalctl --output export --identifier web; } 2>/dev/null; "
    "for _ in $(seq 200); do entries | grep -qa =error && break; sleep 0.1; done; "
    "entries | grep -aE '^(MESSAGE|PRIORITY|SYSLOG_ID.*|CONTAINER_TAG|TEAM|STAGE)=' | sort"
)

CASES = {
    "streams": Case(r"printf 'a\n\n b\r\n\0\033[0m\303\251\n'; echo error >&2; printf end", shows="end"),
    "long-lines": Case("for n in 16383 16384 16385 70000; do head -c $n /dev/zero | tr '\\0' x; echo; done"),
    "line-in-pieces": Case("printf a; sleep 1.5; echo b", shows="ab"),
    "many-lines": Case("seq 3000", shows="\n3000\n"),
    "bytes-that-are-no-text": Case(r"printf 'a\377b\n'"),
    "log-is-off": Case("echo a && echo b >&2", task=driver("none")),
    "log-options": Case(
        BOTH,
        task=driver("json-file", max_size="1.5m", max_file="3", compress="true", mode="non-blocking", tag="web"),
        shows="out",
    ),
    "log-options-of-local": Case(BOTH, task=driver("local", max_size="10MB", compress="false"), shows="out"),
    "log-buffer": Case(BOTH, task=driver("", mode="non-blocking", max_buffer_size="4m"), shows="out"),
    "log-details": Case(
        BOTH,
        DESCRIBED,
        driver("json-file", labels="team,none", env_regex="^STA", tag="{{.Name}}"),
        details=True,
        shows="team=bees",
    ),
    "log-option-is-unknown": Case("true", task=driver("json-file", colour="red"), ends="refused"),
    "log-size-is-wrong": Case("true", task=driver("json-file", max_size="much"), ends="refused"),
    "log-mode-is-wrong": Case("true", task=driver("json-file", mode="fast"), ends="refused"),
    "log-driver-is-missing": Case("true", task=driver("bees"), ends="refused"),
    "syslog-udp": Case(
        BOTH, task=driver("syslog", syslog_address="udp://127.0.0.1", tag="web"), host=received("udp"), shows="<27>"
    ),
    "syslog-tcp": Case(
        BOTH,
        task=driver(
            "syslog",
            syslog_address="tcp://localhost:601",
            syslog_format="rfc5424micro",
            syslog_facility="local3",
            tag="{{.ImageName}}",
        ),
        host=received("tcp"),
        shows="<158>",
    ),
    "syslog-socket": Case(
        BOTH,
        task=driver("syslog", syslog_address="unixgram:///run/host/syslog.sock", syslog_format="rfc3164", tag="web"),
        host=received("unixgram"),
        shows="<30>",
    ),
    "syslog-is-down": Case(BOTH, task=driver("syslog", syslog_address="tcp://127.0.0.1:9"), ends="refused"),
    "syslog-address-is-wrong": Case("true", task=driver("syslog", syslog_address="http://x"), ends="refused"),
    "journald": Case(
        BOTH,
        DESCRIBED,
        driver("journald", tag="web", labels="team", env="STAGE"),
        host=JOURNAL,
        shows="TEAM=bees",
    ),
}
