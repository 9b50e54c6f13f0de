"""The labels `skep.domain.*` with the real Traefik, and Traefik's own labels compared with a stock Traefik."""

import json
import re
from base64 import b64encode
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from cluster import lines_with
from proxy import LOGIN, PASSWORD, STOCK_PORT, Proxy, mirror, router
from registry import HERE
from servers import REGISTRY, Bed
from waiting import Load, wait

OPTIONS = HERE.parents[1] / "common/model/src/routes/options.txt"
GRPC = """
pid /run/nginx.pid;
events {}
http {
    access_log off;
    server { listen 8000; return 204; }
    # With ssi, the answer has no length, as in gRPC.
    server { listen 9000 http2; ssi on; ssi_types *; add_trailer grpc-status 7; return 200 $$server_protocol; }
}
"""


@pytest.fixture(scope="module")
def proxy(programs: Path) -> Iterator[Proxy]:
    with Bed(programs) as bed:
        proxy = Proxy(bed).start()
        proxy.enable("10.77.0.0/24")
        yield proxy


def login(text: str) -> dict[str, str]:
    return {"Authorization": "Basic " + b64encode(text.encode()).decode()}


def test_one_label_for_each_need(proxy: Proxy) -> None:
    web = [
        "skep.domain=https://shop.example/, B\u00fccher.example, office.example, far.example",
        "skep.domain.redirect=www.example",
        "skep.domain.password=staff for /admin; none for /admin/hook",
        f"skep.domain.allow={proxy.client.address} for office.example; 192.0.2.0/24 for far.example",
    ]
    proxy.manager.path("/run/staff.txt").write_text("bee:honey\r\n")
    services = {
        "web": mirror(*web, environment=["NAME=web"]),
        "api": mirror("skep.domain=shop.example/api", environment=["NAME=api"]),
    }
    key = proxy.key("add shop-ci --role deployer --stack shop")
    release = partial(proxy.release, "shop", services, key=key, secrets={"staff": {"file": "staff.txt"}})
    assert "shop_api is at https://shop.example/api" in release()
    pages = {"shop": 200, "xn--bcher-kva": 200, "office": 200, "far": 403, "shop/admin/hook": 200, "www": 301}
    proxy.expect(pages | {"shop/admin": 401, "office/admin/a": 401})
    assert [proxy.ask(page).facts["name"] for page in ("shop/api/a", "shop/apiary")] == ["api", "web"]
    assert proxy.ask("www/a?b=c").headers["Location"] == "https://shop.example/a?b=c"
    assert "Authorization" not in proxy.ask("shop/admin", LOGIN).facts["headers"]
    for path in "ADMIN", "/admin", "%61dmin", "%2fadmin", "a/../admin", "a%2F..%2Fadmin", "admin;a", "%5Cadmin":
        assert proxy.get(f"shop/{path}") in (401, 404), path
    assert proxy.get("shop/admin/hook%2F..%2F") == 404

    status = proxy.ctl("https status")
    assert lines_with(status, "shop.example/admin +shop_web:8000", "password", "served")
    assert lines_with(status, "www.example", "redirect to shop.example")
    [far] = [json.loads(line) for line in lines_with(proxy.ctl("https status --format json"), "far.example")]
    assert far["routes"][-1]["protection"] == ["allow-list"]
    assert "shop is up to date" in release()

    # A new password replaces no task, and the old one ends.
    task = proxy.ask("shop").facts["task"]
    proxy.manager.path("/run/staff.txt").write_text("bee:wax\n")
    release()
    proxy.expect({"shop/admin": 200}, login("bee:wax"))
    assert proxy.get("shop/admin", LOGIN) == 401
    proxy.manager.run("echo ant:sugar | swarmctl secret rotate shop_staff -")
    proxy.expect({"shop/admin": 200}, login("ant:sugar"))
    with pytest.raises(ChildProcessError, match="in use as the password"):
        proxy.ctl("secret rm shop_staff-v3")
    with pytest.raises(ChildProcessError, match="may open pages or accept old passwords"):
        proxy.ctl("stack rollback shop")
    assert proxy.get("shop/admin", LOGIN) == 401
    proxy.ctl("stack rollback --allow-old-protection shop")
    proxy.expect({"shop/admin": 200}, LOGIN)
    assert proxy.ask("shop").facts["task"] == task
    proxy.ctl("stack rm shop")
    assert "staff" not in proxy.ctl("secret ls")


def test_a_label_that_would_not_protect_is_refused(proxy: Proxy) -> None:
    proxy.manager.run("echo honey >/run/bare.txt; echo bee:honey | swarmctl secret create foreign -")
    secrets = {"bare": {"file": "bare.txt"}, "foreign": {"external": True}}
    proxy.release("vault", {"web": mirror(deploy={"replicas": 0})})
    key = proxy.key("add vault-ci --role deployer --stack vault")
    for label, refusal in [
        ("skep.domain.pasword=bare", "would protect nothing"),
        ("skep.domain.password=bee:honey", "not the name of a secret"),
        ("skep.domain.password=other", "does not name a secret"),
        ("skep.domain.password=bare", "USER:PASSWORD"),
        ("skep.domain.password=foreign for valut.example", "not among the addresses"),
        ("skep.domain.allow=office", "not an IP address"),
        ("skep.domain.allow=::1", "vault_api serves vault.example/api without the label"),
    ]:
        services = {"web": mirror("skep.domain=vault.example", label), "api": mirror("skep.domain=vault.example/api")}
        with pytest.raises(ChildProcessError, match=refusal):
            proxy.release("vault", services, secrets=secrets)
    update = "service update --detach --label-add skep.domain=vault.example --label-add skep.domain.port=8000 vault_web"
    for flag, user, refusal in [
        ("--label-add skep.domain.password=foreign", key, "does not belong to the stack"),
        ("--label-add skep.domain.password=absent", "", "does not exist"),
        ("--container-label-add skep.domain.password=foreign", "", "no effect on a container"),
    ]:
        with pytest.raises(ChildProcessError, match=refusal):
            proxy.ctl(f"{update} {flag}", user)
    proxy.ctl("stack rm vault")


def test_no_request_fails_while_labels_tasks_and_names_change(proxy: Proxy) -> None:
    def release(services: dict[str, Any]) -> None:
        proxy.release("busy", services, "--prune", secrets={"staff": {"file": "bee.txt"}})

    def post(page: str) -> Any:
        return proxy.ask(page, LOGIN, "order").facts

    proxy.manager.path("/run/bee.txt").write_text("bee:honey")
    domain, password = "skep.domain=busy.example", "skep.domain.password=staff for /admin"
    release({"web": mirror(domain)})
    wait("a reused connection", lambda: len({post("busy")["connection"] for _ in range(5)}) == 1)
    with Load(*[partial(post, f"busy/{path}") for path in ("", "api", "admin")], pause=0.01) as load:
        api = mirror("skep.domain=busy.example/api", environment=["NAME=api"])
        release({"web": mirror(domain, password), "api": api})
        proxy.expect({"busy/admin": 401})
        assert post("busy/api")["name"] == "api"
        moved = mirror(domain, password, environment=["PORT=9000"], expose=["9000"], deploy={"replicas": 2})
        release({"web": moved, "api": api})
        wait("both new tasks", lambda: len({post("busy")["task"] for _ in range(8)}) == 2, pause=1)
        assert post("busy")["port"] == "9000"
        proxy.ctl("service scale busy_web=1")
        release({"site": mirror(domain, password, environment=["NAME=site"])})
        assert post("busy/api")["name"] == "site"
        load.advance(5)
    print(f"0 of {load.count} requests failed")
    proxy.ctl("stack rm busy")


def test_grpc_gets_http_2_with_its_trailers_on_a_port_of_its_own(proxy: Proxy) -> None:
    labels = [
        "skep.domain=rpc.example, plain.example",
        "skep.domain.port=9000 for rpc.example",
        "skep.domain.protocol=grpc for rpc.example",
    ]
    command = ["nginx", "-e", "stderr", "-g", "daemon off;", "-c", "/nginx.conf"]
    nginx = mirror(*labels, image=f"{REGISTRY}/nginx:1.28-alpine", command=command, configs=["nginx.conf"])
    nginx["healthcheck"] = {"disable": True}
    proxy.release("rpc", {"web": nginx}, configs={"nginx.conf": {"content": GRPC}})
    proxy.expect({"plain": 204})
    curl = f"curl -ski --http2 -H 'TE: trailers' --resolve rpc.example:443:{proxy.manager.address} https://rpc.example"
    wait("the answer", lambda: re.search(r"HTTP/2\.0.*grpc-status: 7", proxy.client.run(curl), re.DOTALL))
    proxy.ctl("stack rm rpc")


def sample_labels() -> dict[str, str]:
    """Returns a label for each option that Skep passes on. Each has an object of its own."""
    labels, section = [], ""
    samples = {
        "text": "a {{b}} \u0085\u2028 \U0001f41d",
        "bool": "T",
        "int": "+7",
        "section": "true",
        "duration": "1m.5s",
    }
    for number, line in enumerate(OPTIONS.read_text().splitlines()):
        if line.startswith("["):
            section = line.strip("[]")
        elif line and not line.startswith("#"):
            option, kind, *_ = line.replace("*", "Key").split()
            protocol, kinds = section.split(".")
            name, value = f"o{number}", samples.get(kind, "1")
            own = {"rule": f"Host{'SNI' * (protocol == 'tcp')}(`o{number}.example`)"} if protocol != "udp" else {}
            own["service"] = name if kinds == "services" else "main"
            own |= {"middlewares": name} if kinds == "middlewares" else {}
            labels += [f"{protocol}.routers.{name}.{key}={text}" for key, text in own.items()]
            labels += [f"{protocol}.services.{own['service']}.loadbalancer.server.port=8000"]
            labels += [f"{section}.{name}.{option}={value}"]
    return dict(label.split("=", 1) for label in labels)


def test_no_option_and_no_mistake_keeps_the_proxy_from_reading_its_routes(proxy: Proxy) -> None:
    mistakes = {
        "http.middlewares.a.ratelimit.period": "1d",
        "http.middlewares.b.nothing": "1",
        "http.middlewares.c.plugin.p.list[0]": "a",
        "http.middlewares.c.plugin.p.list[1].b": "c",
        "http.middlewares.d.plugin.p.a": "\u2551",
        "http.middlewares.e.compress": "no",
        "http.middlewares.f.headers.customrequestheaders.<<": "",
        "http.middlewares.g.basicauth.users": "",
    }
    for name in "abcdefg":
        mistakes |= {f"http.routers.{name}.rule": f"Host(`{name}.example`)", f"http.routers.{name}.middlewares": name}
        mistakes |= {f"http.routers.{name}.service": "main"}
    last = {"http.routers.last.rule": "Host(`last.example`)", "http.routers.last.service": "main"}
    labels = {f"traefik.{key}": value for key, value in (sample_labels() | mistakes | last).items()}
    # A deploy would refuse some of these labels, and the Docker API does not.
    proxy.release("odd", {"web": mirror("skep.domain=odd.example")})
    service = proxy.api("services/odd_web")
    service["Spec"]["Labels"] |= labels | {"traefik.enable": "true"}
    proxy.manager.api(f"services/odd_web/update?version={service['Version']['Index']}", body=service["Spec"])
    proxy.expect({"last": 200, "odd": 200, "a": 503, "b": 503, "c": 503, "d": 503, "f": 200, "g": 503})
    routes = json.loads(proxy.manager.path("/run/skep-https/routes.yml").read_text())
    assert len(routes["http"]["middlewares"]) > 150 and routes["tcp"]["services"] and routes["udp"]["services"]
    proxy.ctl("stack rm odd")


def host(name: str, more: str = "") -> str:
    return f"Host(`{name}.example`){more}"


IDLE = [*router("idle", host("idle")), "services.idle.loadbalancer.server.port=8000"]
COMPARED = [
    "serversTransports.left.insecureSkipVerify=true",
    PASSWORD,
    "middlewares.Strip.stripPrefix.prefixes=/app, /old",
    "middlewares.extra.headers.customRequestHeaders.X-Added=a {{b}} \u00e9",
    "middlewares.extra.headers.customRequestHeaders.X-Removed=",
    "middlewares.extra.headers.customResponseHeaders.X-Answer=1",
    "middlewares.extra.headers.stsSeconds=60",
    "middlewares.both.chain.middlewares=Strip,extra",
    "middlewares.move.redirectregex.regex=^https://move\\.example/(.*)",
    "middlewares.move.redirectregex.replacement=https://new.example/$${1}",
    "middlewares.office.ipallowlist.sourcerange=192.0.2.0/24,::1",
    "middlewares.office.ipallowlist.rejectstatuscode=410",
    "middlewares.page.errors.status=401-403",
    "middlewares.page.errors.service=main",
    "middlewares.page.errors.query=/{status}.html",
    "middlewares.small.buffering.maxrequestbodybytes=2",
    "services.main.loadbalancer.server.port=8000",
    "services.sticky.loadbalancer.server.port=8000",
    "services.sticky.loadbalancer.sticky.cookie.name=seat",
    *router("plain", host("plain"), service="main", **{"tls.certresolver": "le"}),
    *router("chain", host("plain", " && PathPrefix(`/app`)"), "both@swarm", service="main"),
    *router("low", host("plain", " && PathPrefix(`/low`)"), "office", service="main", priority=1),
    *router("query", host("plain", ' && Query("a", `b`) && !Method(`POST`)'), "password", service="main"),
    *router("move", host("move"), "move", service="noop@internal"),
    *router("office", host("office") + " || " + host("hq"), "office", service="main", entrypoints="websecure,x"),
    *router("page", host("page"), "page,password", service="main"),
    *router("small", host("small"), "small", service="main"),
    *router("sticky", host("sticky"), service="sticky"),
    *router("fallback", host("idle"), "extra", service="main", priority=1),
    *router("any", "HostRegexp(`^tenant-.+\\.example$$`)", "extra", service="main"),
    *router("old", "HostRegexp(`{a:v[0-9]}.example`) && Path(`/{id:[0-9]+}`)", service="main", rulesyntax="v2"),
]


def test_labels_of_traefik_give_the_answers_of_a_stock_traefik(proxy: Proxy) -> None:
    networks = proxy.start_stock_traefik()
    labels = ["traefik.enable=true", *(f"traefik.http.{label}" for label in COMPARED)]
    idle = ["traefik.enable=true", *(f"traefik.http.{label}" for label in IDLE)]
    services = {
        "web": mirror(deploy={"labels": labels}, networks=list(networks)),
        "idle": mirror(deploy={"labels": idle, "replicas": 0}, networks=list(networks)),
    }
    proxy.release("same", services, networks=networks)

    def seen(page: str, headers: dict[str, str], body: str | None, port: int) -> object:
        answer = proxy.ask(page, {"X-Removed": "a", **headers}, body, port)
        shown = {key: value.split("=")[0] for key, value in answer.headers.items()}
        facts = json.loads(answer.body) if answer.body.startswith(b"{") else {"headers": "{}"}
        sent = {key: value for key, value in json.loads(facts["headers"]).items() if "Forwarded-Server" not in key}
        return answer.status, shown | {"Date": "", "Content-Length": ""}, facts.get("path"), sent

    pages = "plain plain/app/a plain/low plain/?a=b move/a?b office hq page small sticky tenant-a v1/7 v1/a idle no"
    wait("both proxies", lambda: all(proxy.ask("plain", port=port).facts for port in (443, STOCK_PORT)))
    statuses = set()
    for page in pages.split():
        for headers, body in ({}, None), (LOGIN, "order"):
            assert seen(page, headers, body, 443) == seen(page, headers, body, STOCK_PORT), page
            statuses.add(proxy.ask(page, headers, body).status)
    assert statuses == {200, 302, 307, 401, 404, 410, 413}
    proxy.ctl("stack rm same stock")


def test_labels_for_the_docker_provider_work_without_a_change(proxy: Proxy) -> None:
    labels = router("wiki", "Host(`wiki.example`, `old-wiki.example`)", "password", entrypoints="https")
    web = mirror("traefik.enable=true", *(f"traefik.http.{label}" for label in [PASSWORD, *labels]))
    assert "wiki_web is at https://old-wiki.example" in proxy.release("wiki", {"web": web})
    proxy.expect({"wiki": 401, "old-wiki": 401})
    proxy.expect({"wiki": 200}, LOGIN)
    assert "wiki is up to date" in proxy.release("wiki", {"web": web})
    proxy.ctl("stack rm wiki")


def test_a_proxy_of_an_earlier_release_loses_its_socket_without_a_failed_request(proxy: Proxy) -> None:
    proxy.site("kept", "kept", [PASSWORD, *router("kept", host("kept"), "password")])
    proxy.expect({"kept": 200}, LOGIN)

    def visit() -> None:
        assert (proxy.get("kept"), proxy.get("kept", LOGIN)) == (401, 200)

    def has_socket() -> bool:
        return proxy.tasks("skep-https")[0].path("/var/run/docker.sock").exists()

    old = "--env-add TRAEFIK_PROVIDERS_SWARM_EXPOSEDBYDEFAULT=false"
    old += " --env-add TRAEFIK_PROVIDERS_SWARM_NETWORK=skep-https"
    old += " --mount-add type=bind,source=/var/run/docker.sock,target=/var/run/docker.sock"
    with Load(visit):
        proxy.ctl(f"service update --detach {old} --constraint-rm engine.labels.skep.version!=0.2.0 skep-https")
        wait("the old proxy", has_socket)
        wait("the new proxy", lambda: not has_socket())
