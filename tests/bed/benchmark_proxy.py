"""Measures the requests a second through a domain, beside a stock Traefik that reuses its connections to the tasks.

Both proxies run the same image with an access log, on the one server that also has the two tasks of nginx.
"""

import argparse
import re
import statistics
from pathlib import Path

from proxy import STOCK_PORT, Proxy, mirror, router
from servers import REGISTRY, Bed
from waiting import wait

NGINX = "pid /run/nginx.pid; events {} http { access_log off; server { listen 8000; return 200 honey; } }"
PORTS = {"domain": 443, "stock": STOCK_PORT}


def deploy(proxy: Proxy) -> None:
    networks = proxy.start_stock_traefik("--accesslog")
    labels = [*router("stock", "Host(`stock.example`)"), "services.stock.loadbalancer.server.port=8000"]
    web = mirror(
        "skep.domain=domain.example",
        image=f"{REGISTRY}/nginx:1.28-alpine",
        command=["nginx", "-e", "stderr", "-g", "daemon off;", "-c", "/nginx.conf"],
        configs=["nginx.conf"],
        healthcheck={"disable": True},
        networks=list(networks),
        deploy={"replicas": 2, "labels": ["traefik.enable=true", *(f"traefik.http.{label}" for label in labels)]},
    )
    proxy.release("site", {"web": web}, networks=networks, configs={"nginx.conf": {"content": NGINX}})
    wait("both proxies", lambda: all(proxy.ask(name, port=port).status == 200 for name, port in PORTS.items()))


def rate(proxy: Proxy, name: str, seconds: int) -> float:
    url = f"https://{proxy.manager.address}:{PORTS[name]}/"
    report = proxy.client.run(f"wrk --threads 1 --connections 32 --duration {seconds} -H 'Host: {name}.example' {url}")
    assert "Non-2xx" not in report and "Socket errors" not in report, report
    return float(re.findall(r"Requests/sec: +(\S+)", report)[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=int, default=5)
    options = parser.parse_args()
    with Bed(options.programs.resolve()) as bed:
        proxy = Proxy(bed).start()
        proxy.enable()
        deploy(proxy)
        ratios = []
        for number in range(options.rounds):
            rates = {name: rate(proxy, name, options.seconds) for name in sorted(PORTS, reverse=number % 2 == 1)}
            ratios.append(rates["domain"] / rates["stock"])
            print(f"domain {rates['domain']:.0f}/s, stock {rates['stock']:.0f}/s", flush=True)
        print(f"ratio: {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()
