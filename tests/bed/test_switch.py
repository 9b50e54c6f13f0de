"""`https switch` moves the ports from the user's own nginx to the cluster's proxy, while a visitor keeps asking."""

import http.client
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from authority import IMAGE, Authority, start_names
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
COMMAND = "nginx -e stderr -c /run/old.conf"
HOST_PORTS = [{"target": number, "published": number, "mode": "host"} for number in (80, 443)]


def write_old_files(node: Node) -> str:
    """Returns the certificate of the old proxy."""
    create = "openssl req -x509 -nodes -subj /CN=old -addext subjectAltName=DNS:shop.example"
    node.run(f"cp {HERE}/mirror.py /run; cd /run; {create} -keyout key -out crt 2>&1; cat crt key > old.pem")
    node.path("/run/old.conf").write_text(NGINX)
    return node.path("/run/crt").read_text()


def deploy_old_proxy(proxy: Proxy, **more: object) -> None:
    files = {name: {"file": f"/run/{name}"} for name in ("old.conf", "old.pem")}
    service = {"image": f"{REGISTRY}/nginx:1.28-alpine", "command": [*COMMAND.split(), "-g", "daemon off;"]}
    configs = [{"source": name, "target": f"/run/{name}"} for name in files]
    proxy.release("edge", {"nginx": {**service, "configs": configs, **more}}, configs=files)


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
    proxy.context = ssl.create_default_context(cadata=authority.root + write_old_files(node))
    if old == "host":
        node.run(f"mkdir -p /var/lib/nginx; {COMMAND} 2>/dev/null")
    elif old == "global":
        deploy_old_proxy(proxy, ports=HOST_PORTS, deploy={"mode": "global"})
    else:
        deploy_old_proxy(proxy, ports=["80:80", "443:443"])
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
            node.run(f"sed -i '/listen 80/d' /run/old.conf; {COMMAND} -s reload")
            wait("the second step", lambda: "uses port 443." in node.path("/run/switch.log").read_text())
            node.run(f"{COMMAND} -s stop")
        assert not switch.exception(), node.path("/run/switch.log").read_text()
        load.advance(10)
    print(f"requests have failed for {visitor.lost:.1f} s")
    assert (visitor.name, authority.orders()) == ("new", 1)
    # A certificate that is ordered late would cost far more. The usual figure is in BENCHMARKS.md.
    assert visitor.lost < 15
    assert "has the ports 80 and 443" in proxy.ctl("https switch")


@pytest.mark.slow
def test_a_failed_switch_gives_the_ports_back(bed: Bed) -> None:
    proxy = Proxy(bed).start()
    write_old_files(proxy.manager)
    # This signal only makes nginx reopen its logs, so its task has the ports for longer than the switch waits.
    deploy_old_proxy(proxy, ports=HOST_PORTS, stop_signal="SIGUSR1", stop_grace_period="75s")
    [old] = proxy.tasks("edge_nginx")
    proxy.ctl(f"https enable --no-acme --image {IMAGE}")
    with pytest.raises(ChildProcessError, match="edge_nginx has port 80 and 443 again"):
        proxy.manager.run("swarmctl https switch --force 2>&1", seconds=180)
    wait("the next task", lambda: proxy.tasks("edge_nginx")[0].id != old.id)
    assert wait("the old site", lambda: proxy.ask("shop").facts) == {"name": "old"}


@pytest.mark.parametrize("action", ["pause", pytest.param("rollback", marks=pytest.mark.slow)])
def test_the_ports_go_back_if_the_new_task_of_the_proxy_fails(bed: Bed, action: str) -> None:
    proxy = Proxy(bed).start()
    write_old_files(proxy.manager)
    deploy_old_proxy(proxy, ports=["80:80", "443:443"])
    proxy.ctl(f"https enable --no-acme --image {IMAGE}")
    proxy.manager.run("mkdir /run/gone")
    mount = "--mount-add type=bind,source=/run/gone,target=/gone"
    # A paused update keeps the ports in the spec of the proxy, like an update that exceeds the timeout.
    proxy.ctl(f"service update --quiet --update-failure-action {action} {mount} skep-https")
    proxy.manager.run("rmdir /run/gone")
    with pytest.raises(ChildProcessError, match="edge_nginx has port 80 and 443 again"):
        proxy.manager.run("swarmctl https switch --force 2>&1", seconds=180)
    assert wait("the old site", lambda: proxy.ask("shop").facts) == {"name": "old"}
