"""Passwords and allow-lists in Traefik's labels, and what the key of one stack cannot reach."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import PROBE_IMAGE, lines_with
from proxy import LOGIN, PASSWORD, Proxy, admin, mirror, router
from registry import HERE
from servers import REGISTRY, Bed
from waiting import Load, wait


@pytest.fixture(scope="module")
def proxy(programs: Path) -> Iterator[Proxy]:
    with Bed(programs) as bed:
        proxy = Proxy(bed).start()
        proxy.enable()
        yield proxy


def test_a_path_from_docker_stack_deploy_inherits_its_password(proxy: Proxy) -> None:
    proxy.manager.run("echo bee:honey | swarmctl secret create blog_staff --label com.docker.stack.namespace=blog -")

    def service(*labels: str) -> dict[str, object]:
        common = {"image": PROBE_IMAGE, "networks": ["skep-https"]}
        return common | {"deploy": {"labels": [*labels, "skep.domain.port=7000", "skep.check=off"]}}

    services = {
        "web": service("skep.domain=blog.example", "skep.domain.password=blog_staff"),
        "api": service("skep.domain=blog.example/api"),
    }
    proxy.deploy("blog", services, {"skep-https": {"external": True}})
    proxy.tasks("blog_api")
    wait("the route", lambda: lines_with(proxy.ctl("https status"), "blog.example/api", "password"))
    proxy.expect({"blog": 401, "blog/api": 401})
    assert proxy.findings("blog_api serves blog.example/api without the label")
    proxy.remove("blog")


def test_a_protected_page_never_falls_through_to_an_open_route(proxy: Proxy) -> None:
    labels = [
        "middlewares.office.ipallowlist.sourcerange=192.0.2.0/24",
        *router("whole", "Host(`whole.example`)", "password"),
        *router("public", "Host(`whole.example`) && PathPrefix(`/public`)"),
        *router("listed", "Host(`listed.example`)", "office"),
        *router("client", "Host(`client.example`) && ClientIP(`192.0.2.1`)"),
        *router("denied", admin("denied") + " && !ClientIP(`::1`) && !(ClientIP(`0.0.0.0/0`) || Method(`PUT`))"),
        *router("path", admin("path"), "password"),
        *router("low", admin("low"), "password", priority=1),
        *router("typo", admin("typo"), "pasword"),
        *router("old", "Host(`old.example`, `older.example`)", "password"),
        *router("odd", "Host(`odd.example`) && PathRegexp(`^/admin|{{`) && !Method(`PUT`)", "password"),
        *router("plain", "Host(`plain.example`)"),
        *router("plain-admin", admin("plain"), "password"),
    ]
    locked = ["whole", "path/admin", "low/admin", "odd/admin", "plain/admin", "old", "older"]
    refused = {"listed": 403, "client": 404, "denied/admin": 404, "typo/admin": 503}
    public = dict.fromkeys(["whole/public", "denied", "path", "low", "typo", "odd", "plain"], 200)

    def visit() -> None:
        for page in [*locked, *refused]:
            assert proxy.get(page) != 200, page

    proxy.expect({"whole": 404})
    with Load(visit, pause=0.1) as load:
        # The middleware does not exist yet, and the service has no task.
        proxy.site("wiki", "whole listed client denied path low typo old odd", labels, replicas=0)
        proxy.expect(dict.fromkeys(locked, 503))
        proxy.ctl("service scale --detach wiki_web=1")
        proxy.expect(public)
        visit()
        proxy.site("login", "login", [PASSWORD])
        proxy.expect(dict.fromkeys(locked, 401) | refused | public)
        proxy.expect(dict.fromkeys(locked, 200), LOGIN)
        proxy.ctl("service scale --detach login_web=0")
        proxy.expect(dict.fromkeys(locked, 200), LOGIN)
        # Only Traefik finds this mistake. It drops the routers.
        proxy.site("login", "login", ["middlewares.password.basicauth.users=nobody"], replicas=0)
        proxy.expect(dict.fromkeys(locked, 503) | public)
        proxy.ctl("service update --detach --label-rm traefik.enable wiki_web")
        proxy.expect({"listed": 503, "plain": 404, "path": 200})
        load.advance(2)
    assert proxy.findings("router whole of wiki_web cannot protect its route")
    proxy.ctl("stack rm wiki login")


def test_the_rollback_of_a_release_that_crashes_keeps_its_password(proxy: Proxy) -> None:
    def release(*labels: str, password: str = "wax", **more: object) -> None:
        web = mirror("skep.domain=club.example", *labels, **more)
        proxy.release("club", {"web": web}, key=f"STAFF=bee:{password}", secrets={"staff": {"environment": "STAFF"}})

    release()
    # The first failed release adds a password, and the second one changes it.
    for password, status in ("wax", 401), ("honey", 200):
        with pytest.raises(ChildProcessError, match="rolled back"):
            release("skep.domain.password=staff", password=password, command=["python3", "-c", "exit(1)"])
        proxy.expect({"club": 401})
        proxy.expect({"club": status}, LOGIN)
    release()
    proxy.expect({"club": 200})
    proxy.ctl("stack rm club")


def test_a_deploy_refuses_a_router_that_cannot_protect_its_route(proxy: Proxy) -> None:
    for labels in [
        router("a", "Host('a.example')", "password"),
        router("a", admin("a"), "password", entrypoints="web"),
        router("a", admin("a"), "password", priority=1) + router("b", admin("a")),
        router("a", admin("a"), "pasword"),
        router("a", admin("a"), middleware="password"),
    ]:
        with pytest.raises(ChildProcessError, match="cannot protect its route"):
            proxy.site("broken", "a", [PASSWORD, *labels])


def test_a_published_port_bypasses_a_password_only_with_consent(proxy: Proxy) -> None:
    key = proxy.key("add forum-ci --role deployer --stack forum")
    proxy.site("forum", "forum", [PASSWORD, *router("forum", admin("forum"), "password")], key)
    proxy.manager.path("/run/ports.yaml").write_text("services: {web: {ports: ['8080:8000']}}")
    deploy = "deploy --detach --name forum -f /run/forum.yaml -f /run/ports.yaml"
    with pytest.raises(ChildProcessError, match="add --allow-bypass"):
        proxy.ctl(deploy, key)
    assert not proxy.findings("bypasses the password")
    proxy.ctl(f"{deploy} --allow-bypass")
    assert proxy.findings("bypasses the password")
    proxy.ctl(deploy)
    proxy.ctl("stack rm forum")


def test_a_deployer_gets_no_middleware_of_another_stack(proxy: Proxy) -> None:
    proxy.site("bank", "bank", ["middlewares.token.headers.customrequestheaders.X-Token=gold"])
    key = proxy.key("add blog-ci --role deployer --stack blog")
    borrowing = router("blog", "Host(`blog.example`)", "token")
    for labels in [
        borrowing,
        router("blog", "Host(`blog.example`)", "own, token@swarm"),
        ["middlewares.own.chain.middlewares=token"],
    ]:
        with pytest.raises(ChildProcessError, match="another stack has the middleware token"):
            proxy.site("blog", "blog", labels, key)

    # An admin may share it. The demotion leaves the state that an earlier release has accepted from a deployer.
    proxy.ctl("user update blog-ci --role admin --whole-cluster")
    proxy.site("blog", "blog", borrowing, key)
    proxy.expect({"blog": 200})
    proxy.ctl("user update blog-ci --role deployer --stack blog")
    proxy.expect({"blog": 503, "bank": 200})
    assert proxy.findings("blog_web uses another stack's middleware token")
    with pytest.raises(ChildProcessError, match="another stack has the middleware token"):
        proxy.ctl("service update --detach --force blog_web", key)
    proxy.site("blog", "news", [*router("blog", "Host(`news.example`)", "own"), "middlewares.own.compress=true"], key)
    proxy.expect({"news": 200})
    proxy.ctl("stack rm bank blog")


def test_stacks_have_their_own_names_and_never_get_each_others(proxy: Proxy) -> None:
    keys = {stack: proxy.key(f"add {stack}-ci --role deployer --stack {stack}") for stack in ("live", "trial")}
    definitions = {"live": PASSWORD, "trial": "middlewares.password.headers.customresponseheaders.X-Trial=yes"}
    routers = {stack: router("web", f"Host(`{stack}.example`)", "password") for stack in keys}
    for stack, key in keys.items():
        proxy.site(stack, stack, [definitions[stack], *routers[stack]], key)
    proxy.expect({"live": 401, "trial": 200})
    assert "X-Trial" in proxy.ask("trial").headers and "X-Trial" not in proxy.ask("live", LOGIN).headers
    assert "no label defines the middleware" in proxy.site("live", "live", routers["live"], keys["live"])
    proxy.expect({"live": 503, "trial": 200})
    with pytest.raises(ChildProcessError, match="another stack has the middleware password"):
        proxy.ctl("service update --detach --label-rm skep.traefik.own-names live_web", keys["live"])
    proxy.ctl("stack rm live trial")


def test_a_deployer_runs_no_image_of_another_stack_by_its_id(proxy: Proxy) -> None:
    owner, other = (proxy.key(f"add {stack}-ci --role deployer --stack {stack}") for stack in ("vault", "guest"))
    proxy.manager.use_buildah()
    proxy.manager.run(
        "mkdir /run/app; cd /run/app; printf 'FROM scratch\\nCOPY . /' >Dockerfile; buildah build -t app:1"
    )
    proxy.ctl("image push app:1", owner)
    digits = re.findall("sha256:([0-9a-f]{64})", proxy.ctl("image ls --format json"))[0]
    create = "service create --detach --replicas 0 --name"
    for image in f"sha256:{digits}", f"sha256:{digits[:6]}", digits[:12], digits[:4], f"{REGISTRY}/a@sha256:{digits}":
        with pytest.raises(ChildProcessError, match="does not belong to the stack guest"):
            proxy.ctl(f"{create} guest_app {image}", other)
    proxy.ctl(f"{create} vault_app sha256:{digits}", owner)

    proxy.ctl(f"{create} guest_app --label com.docker.stack.namespace=guest sha256:{digits}")
    assert proxy.findings("guest_app runs another stack's image")
    with pytest.raises(ChildProcessError, match="does not belong to the stack guest"):
        proxy.ctl("service scale --detach guest_app=1", other)
    proxy.ctl(f"service update --detach --image {PROBE_IMAGE} guest_app", other)
    assert not proxy.findings("another stack's image")


@pytest.mark.parametrize("change", ["rm", "update --role viewer", "update --invite"])
def test_the_keys_that_an_admin_has_added_are_named_and_revoked_at_any_depth(proxy: Proxy, change: str) -> None:
    team = change.split()[-1].strip("-")
    keys = [""]
    for number in range(1, 6):
        keys.append(proxy.key(f"add {team}{number} --role admin --stack {team}", keys[-1]))
    bystander = proxy.key(f"add {team}-ci --role deployer --stack {team}")
    # None of these changes hides where a key comes from.
    proxy.ctl(f"user update {team}2 --expires 30d")
    proxy.ctl(f"user rm {team}3", keys[4])
    proxy.ctl(f"user update {team}5 --expires 9d", keys[4])
    assert lines_with(proxy.ctl(f"user {change} {team}1"), "added through", f"{team}2", f"{team}4", f"{team}5")
    with pytest.raises(ChildProcessError, match="another admin must replace"):
        proxy.key(f"update {team}2", keys[4])

    proxy.ctl(f"user {change} {team}1 --revoke-added")
    for key in keys[2:]:
        with pytest.raises(ChildProcessError, match="revoked"):
            proxy.ctl("stack ls", key)
    proxy.ctl("stack ls", bystander)


def test_the_workflows_close_a_preview_without_an_admin(proxy: Proxy) -> None:
    key = proxy.key("add previews --role deployer --stack 'shop-pr-*'")
    for name in "github.yml", "gitlab-ci.yml":
        proxy.site("shop-pr-7", "preview", [], key)
        proxy.ctl("stack rm shop-pr-7")
        proxy.ctl("deploy --expires 7d --name shop-pr-7 -f /run/shop-pr-7.yaml", key)
        proxy.expect({"preview": 200})
        close = re.findall("(?:run|script): swarmctl (.*)", (HERE / "../../examples/pipelines" / name).read_text())[-1]
        proxy.ctl(close.replace("$PREVIEW", "shop-pr-7"), key)
        wait("the end of the site", lambda: proxy.get("preview") != 200)
        assert "shop-pr-7" not in proxy.ctl("stack ls")


def test_the_remedy_for_a_full_proxy_network_keeps_domains_and_isolation(proxy: Proxy) -> None:
    proxy.site("left", "left west", [])
    proxy.site("right", "right", [PASSWORD, *router("right", admin("right"), "password")])
    pages = {"left": 200, "west": 200, "right": 200, "right/admin": 401}
    proxy.expect(pages)
    [left], [right] = proxy.tasks("left_web"), proxy.tasks("right_web")
    waiting = "--replicas 30 --constraint node.labels.none==1 --update-parallelism 0"
    proxy.ctl(f"service create --detach --name waiting --network skep-https {waiting} {PROBE_IMAGE}")
    [remedy] = wait("the finding", lambda: proxy.findings("swarmctl", "subnet"))

    def visit() -> None:
        assert {page: proxy.get(page) for page in pages} == pages

    with Load(visit) as load:
        proxy.manager.run(remedy[remedy.index("swarmctl ") :])
        proxy.site("late", "late", [])
        proxy.expect({"late": 200})
        load.advance(5)
    [late] = proxy.tasks("late_web")
    assert late.addresses["skep-https"].startswith("10.200.")
    assert [task.id for task in proxy.tasks("left_web")] == [left.id]
    for caller, callee in (left, right), (left, late), (late, left):
        assert not any(caller.reaches(address, 8000) for address in callee.addresses.values())
    assert not proxy.findings("network skep-https uses")
    assert lines_with(proxy.ctl("deploy --detach --name left -f /run/left.yaml"), "keep", "left_web")
    with pytest.raises(ChildProcessError, match="only the network skep-https isolates"):
        proxy.ctl("network create skep-https-2")
