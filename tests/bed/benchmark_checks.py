"""Measures the CPU time that the checks of many domains cost on one server. Each domain has a service of its own."""

import argparse
import json
import os
import time
from functools import partial
from pathlib import Path

from authority import IMAGE
from proxy import Proxy
from servers import REGISTRY, Bed
from waiting import wait

NGINX = "daemon off; master_process off; pid /run/pid; events {}"
NGINX += " http { access_log /run/log; server { listen 8000; return 200 NAME; } }"


def create(proxy: Proxy, name: str) -> None:
    script = f"echo '{NGINX.replace('NAME', name)}' > /run/conf; exec nginx -e stderr -c /run/conf"
    container = {"Image": f"{REGISTRY}/nginx:1.28-alpine", "Command": ["sh", "-c", script]}
    spec = {
        "Name": name,
        "Labels": {"skep.domain": f"{name}.example", "skep.domain.port": "8000", "skep.check": "off"},
        "TaskTemplate": {"ContainerSpec": container, "Networks": [{"Target": "skep-https"}]},
    }
    proxy.api("services/create", body=spec)


def answers(proxy: Proxy, name: str) -> bool:
    return proxy.ask(name).body == name.encode()


def load(processes: dict[str, Path], seconds: int) -> dict[str, float]:
    """Returns the share of one core that each process uses, in percent."""

    def used(process: Path) -> float:
        return sum(map(int, (process / "stat").read_text().split()[13:15])) / os.sysconf("SC_CLK_TCK")

    before = {name: used(process) for name, process in processes.items()}
    time.sleep(seconds)
    return {name: 100 * (used(process) - before[name]) / seconds for name, process in processes.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--domains", type=int, default=200)
    parser.add_argument("--seconds", type=int, default=120)
    options = parser.parse_args()
    names = [f"site{number}" for number in range(options.domains)]
    with Bed(options.programs.resolve()) as bed:
        proxy = Proxy(bed).start()
        proxy.ctl(f"https enable --no-acme --image {IMAGE}")
        for name in names:
            create(proxy, name)
        for name in names:
            wait(f"an answer of {name}", partial(answers, proxy, name), seconds=900, pause=1)
        swarmd = proxy.manager.path(f"/proc/{proxy.manager.path('/run/swarmd.id').read_text().strip()}")
        processes = {"swarmd": swarmd, "Traefik": proxy.tasks("skep-https")[0].proc}
        # The first period lets the server come to rest.
        without = [load(processes, seconds) for seconds in (30, options.seconds)][1]
        for name in names:
            proxy.ctl(f"service update --detach --label-rm skep.check {name}")
        with_checks = [load(processes, seconds) for seconds in (30, options.seconds)][1]
        sites = [json.loads(line) for line in proxy.ctl("https status --format json").splitlines()]
        assert [site["routes"][0]["status"] for site in sites] == ["served"] * len(names)
        assert all("skep-check" in proxy.tasks(name)[0].path("/run/log").read_text() for name in names[::50])
    for name in processes:
        print(f"{name}: {without[name]:.2f}% of a core without checks, {with_checks[name]:.2f}% with checks")


if __name__ == "__main__":
    main()
