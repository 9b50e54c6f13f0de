"""Runs the commands in commands.txt with the stock docker client on a Skep cluster and on a stock engine in swarm mode.
Fails if they print something different, other than IDs and times.

Usage: docker_cli.py DIR_WITH_SWARMD [PART...]. With parts of the headings in commands.txt, only these sections run.
"""

import concurrent.futures
import difflib
import itertools
import pathlib
import re
import subprocess
import sys
import time

import machine

HERE = pathlib.Path(__file__).resolve().parent

# How long a read-only command is retried while its outputs differ, in seconds. One cluster may be slower.
TIMEOUT = 20

# Commands that change something run once. Others run until their output is the same.
CHANGES = re.compile(
    r"docker (\w+ (create|update|rm|scale|rollback|deploy|promote|demote|init|join|leave|unlock|prune) ?|.* --rotate)"
    r"|api (POST|PUT|DELETE)"
)

# Defines `api METHOD PATH [BODY]`, which sends a request to the Docker API and prints the answer.
API = """api() {
    curl --silent --show-error --path-as-is --max-time 20 --unix-socket "${DOCKER_HOST#unix://}" \
        --header 'Content-Type: application/json' --write-out '%{http_code} %{content_type}\\n' \
        --request "$1" ${3+--data "$3"} "http://docker$2"
}
"""

# Patterns for values that differ between runs, each with its placeholder.
VALUES = [
    (r"-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----(\\n|\n)?", "CERTIFICATE"),
    (r"SWMTKN-1-\w+-\w+", "TOKEN"),
    (r"SWMKEY-1-[\w+/]+", "KEY"),
    (r"\bsha256:[0-9a-f]{64}\b", "DIGEST"),
    (r"\b[0-9a-f]{64}\b", "ID"),
    (r"\b[0-9a-z]{25}\b", "ID"),
    # A shortened ID. It is recognised in the first column of a table, in JSON, or by containing a digit.
    (r'(?m)(^|"ID":"|\.\d+\.)[0-9a-z]{12}(?=[ "@])', r"\1ID"),
    (r"\b(?=[a-z]*[0-9])[0-9a-z]{12}\b", "ID"),
    (r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?( ?[+-]\d{4})?( UTC| utc|Z)?", "TIME"),
    (r"(Less than a second|About an? \w+|\d+ \w+) ago", "TIME ago"),
    (r'"Index": ?\d+', '"Index":N'),
    (r'"PID": ?\d+', '"PID":N'),
    (r'"CertIssuer(Subject|PublicKey)": ?"[\w+/=]+"', r'"CertIssuer\1":"…"'),
    (r"Issuer (Subject|Public Key):(\s+)\S+", r"Issuer \1:\2…"),
    # A new cluster of Skep has this setting in a label.
    (r'"Labels":\{"skep.mix-networks":"true"\}', '"Labels":{}'),
    # Containers of the machine that answers.
    (r'"Containers": ?(null|\{\})', '"Containers": none'),
    # Engines give out the addresses of a network in any order.
    (r"\b(10(\.\d+){2})\.\d+/", r"\1.N/"),
    (r'(vxlanid_list": ?)"[\d,]+"', r'\1"N"'),
    # Progress, which depends on the time.
    (r"(?m)^(overall progress|\w+/\w+|\w+: ?)[^\n]*(running|new|allocated|pending|assigned|accepted|preparing|ready|starting|tasks|complete)[^\n]*\n", ""),
    (r"(?m)^verify: (Waiting|Service \w+ converged)[^\n]*\n", ""),
    # The width of a column depends on the longest value.
    (r"[ \t]+", " "),
    (r"(?m) $", ""),
]


def normalise(text):
    for pattern, replacement in VALUES:
        text = re.sub(pattern, replacement, text)
    return text


def run(host, command):
    """Returns what people see of a command: its output, and whether it has failed."""
    try:
        done = machine.run(host, API + command)
        # Retry if a manager changed the object at the same time. This happens with both Skep and Docker.
        while command.startswith("docker") and "update out of sequence" in done.stderr:
            done = machine.run(host, API + command)
    except subprocess.TimeoutExpired:
        return f"no end within {machine.DEADLINE} seconds\n"
    text = normalise(f"{done.stdout}{done.stderr}")
    if command.endswith("| sort"):
        # The command has sorted by values that are different each time.
        text = "".join(sorted(text.splitlines(keepends=True)))
    return f"{text}exit status {done.returncode}\n"


def is_same(expected, found):
    """Whether both outputs say the same. An error message of Skep may continue with advice."""
    lines = list(itertools.zip_longest(expected.splitlines(), found.splitlines(), fillvalue=""))
    return all(line == other or is_longer(line.rstrip('"}'), other) for line, other in lines)


def is_longer(message, other):
    return len(message) > 20 and other.startswith(message) and other[len(message)] in ":;,"


def commands(parts):
    """Returns the commands, each with the reason why it may print something different, or None."""
    reason, is_wanted = None, True
    for line in (HERE / "commands.txt").read_text().splitlines():
        if line.startswith("## "):
            is_wanted = not parts or any(part in line for part in parts)
        elif line.startswith("= "):
            reason = line.removeprefix("= ")
        elif line and not line.startswith("#"):
            if is_wanted:
                yield line, reason
            reason = None


def compare(hosts, command, pool):
    """Returns the difference between both outputs, or nothing."""
    deadline = time.monotonic() + (0 if CHANGES.search(command) else TIMEOUT)
    while True:
        expected, found = pool.map(lambda host: run(host, command), hosts)
        if is_same(expected, found):
            return ""
        if time.monotonic() >= deadline:
            lines = difflib.unified_diff(expected.splitlines(), found.splitlines(), "engine", "skep", lineterm="", n=1)
            return "\n".join(lines)
        time.sleep(0.2)


def main(programs, parts):
    failures, count = 0, 0
    with (
        machine.cluster(programs, is_stock=True) as engine,
        machine.cluster(programs, is_stock=False) as skep,
        concurrent.futures.ThreadPoolExecutor() as pool,
    ):
        for command, reason in commands(parts):
            count += 1
            difference = compare([engine, skep], command, pool)
            if bool(difference) != bool(reason):
                failures += 1
                print(f"$ {command}\n{difference or f'This is not different any more: {reason}'}\n", flush=True)
    print(f"{count} commands, {failures} with an unexpected result")
    return failures


if __name__ == "__main__":
    if main(pathlib.Path(sys.argv[1]).resolve(), sys.argv[2:]):
        sys.exit(1)
