"""`https switch` moves the ports from the user's own nginx to the cluster's proxy, while a visitor keeps asking."""

import http.client
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from authority import Authority, start_names
from cluster import Node
from proxy import Proxy, mirror
from registry import HERE
from servers import REGISTRY, Bed
from waiting import Load, wait

NGINX = """
pid /run/old.pid;
events {}
http {
    access_log off;
    ssl_certificate /run/old.pem;
    ssl_certificate_key /run/old.pem;
    server { listen 80; return 301 https://$host$request_uri; }
    server { listen 443 ssl default_server; return 444; }
    server { listen 443 ssl; server_name shop.example; return 200 '{"name": "old"}'; }
}
"""


class Visitor:
    """Checks certificates, and adds up the gaps between two answers in which a request has failed."""

    def __init__(self, proxy: Proxy) -> None:
        self.proxy, self.last, self.name, self.lost = proxy, time.monotonic(), "", 0.0
        self.has_failed, self.lock = False, threading.Lock()

    def visit(self) -> None:
        try:
            name = self.proxy.ask("shop").facts["name"]
        except (OSError, AssertionError, http.client.HTTPException):
            self.has_failed = True
            return
        with self.lock:
            self.lost += time.monotonic() - self.last if self.has_failed else 0
            self.name, self.last, self.has_failed = name, time.monotonic(), False


@pytest.mark.parametrize("old", ["service", "host", pytest.param("global", marks=pytest.mark.slow)])
def test_the_certificates_are_ordered_before_port_443_moves(bed: Bed, old: str) -> None:
    proxy = Proxy(bed)
    proxy.nodes += [Node(bed, number, kind).boot() for number, kind in [(2, "docker"), (3, "oci")] if old == "global"]
    node = proxy.start(managers=len(proxy.nodes)).manager
    start_names(bed, node.address)
    authority = Authority(bed)
    create = "openssl req -x509 -nodes -subj /CN=old -addext subjectAltName=DNS:shop.example"
    node.run(f"cp {HERE}/mirror.py /run; cd /run; {create} -keyout key -out crt 2>&1; cat crt key > old.pem")
    proxy.context = ssl.create_default_context(cadata=authority.root + node.path("/run/crt").read_text())
    node.path("/run/old.conf").write_text(NGINX)
    nginx = "nginx -e stderr -c /run/old.conf"
    if old == "host":
        node.run(f"mkdir -p /var/lib/nginx; {nginx} 2>/dev/null")
    else:
        files = {name: {"file": f"/run/{name}"} for name in ("old.conf", "old.pem")}
        service = {"image": f"{REGISTRY}/nginx:1.28-alpine", "command": [*nginx.split(), "-g", "daemon off;"]}
        more: dict[str, object] = {"ports": ["80:80", "443:443"]}
        if old == "global":
            ports = [{"target": number, "published": number, "mode": "host"} for number in (80, 443)]
            more = {"ports": ports, "deploy": {"mode": "global"}}
        more["configs"] = [{"source": name, "target": f"/run/{name}"} for name in files]
        proxy.release("edge", {"nginx": service | more}, configs=files)
    wait("the old proxy", lambda: proxy.get("shop") == 200)

    visitor = Visitor(proxy)
    # A request that hangs must not hide the answers to others.
    with Load(*[visitor.visit] * 3, pause=0.06) as load, ThreadPoolExecutor() as pool:
        proxy.ctl(f"https enable {authority.flags}")
        with pytest.raises(ChildProcessError, match="no service has a domain"):
            proxy.ctl("https switch")
        output = proxy.release("shop", {"web": mirror("skep.domain=shop.example", environment={"NAME": "new"})})
        assert "swarmctl https switch" in output, output
        assert old == "host" or proxy.findings("the proxy for HTTPS does not publish port 443 yet")
        assert old == "host" or "nor their protection apply" in proxy.ctl("https status")
        assert (visitor.name, visitor.lost, authority.orders()) == ("old", 0, 0)

        switch = pool.submit(node.run, "swarmctl https switch > /run/switch.log 2>&1", seconds=180)
        if old == "host":
            wait("the first step", lambda: "uses port 80." in node.path("/run/switch.log").read_text())
            node.run(f"sed -i '/listen 80/d' /run/old.conf; {nginx} -s reload")
            wait("the second step", lambda: "uses port 443." in node.path("/run/switch.log").read_text())
            node.run(f"{nginx} -s stop")
        switch.result()
        load.advance(10)
    print(f"requests have failed for {visitor.lost:.1f} s")
    assert (visitor.name, authority.orders()) == ("new", 1)
    # A certificate that is ordered late would cost far more. The usual figure is in BENCHMARKS.md.
    assert visitor.lost < 15
    assert "has the ports 80 and 443" in proxy.ctl("https switch")
