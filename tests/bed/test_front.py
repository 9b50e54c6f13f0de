"""The proxy behind a CDN or a load balancer. nginx on the switch stands for the CDN."""

import http.client
import json
import socket
from typing import Any

from proxy import Proxy, mirror
from servers import SWITCH, Bed
from waiting import wait

CDN = """
events {}
pid /run/cdn.pid;
http {
    access_log off;
    proxy_set_header Host $host;
    proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
    proxy_set_header X-Forwarded-Proto https;
    server { listen 7080; location / { proxy_pass http://NODE:80; } }
    server { listen 7443; location / { proxy_pass https://NODE:443; } }
}
"""
FAR = "192.0.2.77"


def get(connection: socket.socket, name: str, headers: dict[str, str] | None = None) -> tuple[int, Any]:
    """Returns the status, and the client's address that has reached the site."""
    with connection:
        client = http.client.HTTPConnection(f"{name}.example")
        client.sock = connection
        client.request("GET", "/", headers=headers or {})
        response = client.getresponse()
        body = response.read()
    return response.status, json.loads(body)["client"].split(",")[0] if response.status == 200 else None


def test_only_a_trusted_proxy_tells_the_address_of_the_client_and_skips_the_redirect(bed: Bed) -> None:
    proxy = Proxy(bed).start()
    proxy.enable()
    node, visitor = proxy.manager.address, bed.client.address
    allow = f"skep.domain.allow={visitor} for office.example; {FAR} for far.example"
    proxy.release("site", {"web": mirror("skep.domain=open.example, office.example, far.example", allow)})
    bed.switch.path("/run/cdn.conf").write_text(CDN.replace("NODE", node))
    bed.switch.run("mkdir -p /var/lib/nginx; nginx -e stderr -c /run/cdn.conf 2>/dev/null")
    claims = {"X-Forwarded-For": FAR, "X-Forwarded-Proto": "https"}

    def through_cdn(port: int, name: str, headers: dict[str, str] | None = None) -> tuple[int, Any]:
        return get(bed.client.connect(SWITCH, port), name, headers)

    def with_proxy_protocol(sender: Any, name: str) -> tuple[int, Any]:
        connection = sender.connect(node, 443)
        connection.sendall(f"PROXY TCP4 {FAR} {node} 50000 443\r\n".encode())
        return get(proxy.context.wrap_socket(connection, server_hostname=f"{name}.example"), name)

    wait("the site", lambda: through_cdn(7443, "open") == (200, SWITCH))
    assert through_cdn(7080, "open")[0] == 301

    proxy.ctl(f"https enable --trusted-proxies {SWITCH}")
    assert f"Trusted proxies: {SWITCH}." in proxy.ctl("https status")
    for port in 7080, 7443:
        assert through_cdn(port, "open") == through_cdn(port, "office") == (200, visitor)
        assert through_cdn(port, "far", claims)[0] == 403
    assert with_proxy_protocol(bed.switch, "far") == (200, FAR)
    assert with_proxy_protocol(bed.switch, "office")[0] == 403

    # The visitor is not trusted, and can still come directly.
    assert proxy.ask("office", claims).facts["client"] == visitor
    assert proxy.get("far", claims) == 403
    assert with_proxy_protocol(bed.client, "far")[0] == 403
    assert get(bed.client.connect(node, 80), "open", claims)[0] == 301

    proxy.ctl("https enable --trusted-proxies none")
    assert through_cdn(7080, "open")[0] == 301 and through_cdn(7443, "office")[0] == 403
