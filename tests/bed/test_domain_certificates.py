"""Renewal by ARI, private domains, added certificates, and the causes of failed orders, on one server."""

import json
import ssl
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from acme_front import ORIGIN, Answer, Front, problem
from authority import Authority, point, start_names
from cluster import PROBE_IMAGE, Cluster, lines_with
from servers import SWITCH, Bed
from waiting import DEADLINE, wait

pytestmark = pytest.mark.slow


class Sites(Cluster):
    """One server with the proxy, and a service whose domains a test chooses."""

    def __init__(self, bed: Bed) -> None:
        super().__init__(bed, "oci", 1)
        self.start()
        start_names(bed, self.manager.address)
        self.authority = Authority(bed)
        self.front = Front(self.authority)
        self.ctl(f"https enable --detach {self.authority.flags}")
        self.ctl("network create own")
        self.ctl(f"service create --detach --name web --network own --image {PROBE_IMAGE} --label skep.domain.port=80")
        self.tasks("skep-https")

    def ctl(self, arguments: str, check: bool = True) -> str:
        return self.manager.run(f"swarmctl {arguments} 2>&1", check)

    def enable(self, flags: str, check: bool = True) -> str:
        return self.ctl(f"https enable --detach {flags}", check)

    def serve(self, *domains: str) -> None:
        self.ctl(f"service update --detach --label-add skep.domain={','.join(domains)} web")

    def status(self, domain: str) -> Any:
        rows = map(json.loads, self.manager.run("swarmctl https status --format json").splitlines())
        return next(row for row in rows if row["domain"] == domain)

    def serial(self, domain: str, root: str = "") -> object:
        """Returns the serial number of the certificate, if a visitor with this root accepts it."""
        context = ssl.create_default_context(cadata=root or self.authority.root)
        context.verify_flags |= ssl.VERIFY_X509_STRICT if root else 0
        with context.wrap_socket(self.client.connect(self.manager.address, 443), server_hostname=domain) as connection:
            return (connection.getpeercert() or {})["serialNumber"]

    def restart(self) -> None:
        self.manager.kill("swarmd")
        self.manager.start_swarmd()
        self.wait_ready()


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Sites]:
    with Bed(programs) as bed:
        sites = Sites(bed)
        with closing(sites.front):
            yield sites


@pytest.fixture
def sites(cluster: Sites) -> Iterator[Sites]:
    cluster.enable(f"--acme-server {cluster.front.url} --email bee@shop.example")
    yield cluster
    cluster.ctl("service update --detach --label-rm skep.domain web")


def test_a_private_domain_gets_a_certificate_from_the_root_of_the_cluster(sites: Sites) -> None:
    assert "--private-domain" in sites.ctl("https root", check=False)
    point(sites.bed, "wiki.corp.example", None)
    sites.serve("wiki.corp.example")
    wait("the finding", lambda: sites.findings("private-domain wiki.corp.example"), pause=1)

    orders = sites.authority.orders()
    sites.enable("--private-domain '*.Corp.example'")
    root = sites.manager.run("swarmctl https root")
    first = wait("the certificate", lambda: sites.serial("wiki.corp.example", root))
    wait("the status", lambda: sites.status("wiki.corp.example")["status"] == "ok")
    assert not sites.findings("wiki.corp.example")
    assert lines_with(sites.ctl("https status"), "corp.example", "https root")
    assert "PRIVATE KEY" not in root + sites.ctl("secret ls --format json")

    # A new leader has the same key. The root that visitors have stays valid, but only for its own domains.
    sites.restart()
    sites.enable("--private-domain office")
    sites.serve("wiki.corp.example", "new.corp.example", "files.office")
    wider = sites.manager.run("swarmctl https root")
    wait("the certificates", lambda: sites.serial("files.office", wider) and sites.serial("new.corp.example", root))
    assert sites.serial("wiki.corp.example", wider) == first
    with pytest.raises(ssl.SSLCertVerificationError, match="permitted subtree violation"):
        sites.serial("files.office", root)
    assert sites.authority.orders() == orders

    assert "is not a private domain" in sites.enable("--private-domain-rm other.example", check=False)
    sites.enable("--private-domain-rm office")
    wait("a public certificate", lambda: sites.serial("files.office"))
    assert sites.authority.orders() == orders + 1

    [key] = lines_with(sites.ctl("secret ls"), "skep-https-root")
    sites.ctl(f"secret rm {key.split()[0]}")
    rotated = sites.manager.run("swarmctl https root")
    assert wait("a certificate from the new key", lambda: sites.serial("wiki.corp.example", rotated)) != first


def test_a_reversed_chain_is_accepted_and_a_missing_intermediate_is_named(sites: Sites) -> None:
    create = "openssl req -x509 -days 30 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    issuing = "-addext keyUsage=keyCertSign"
    leaf = "-addext subjectAltName=DNS:own.example -addext basicConstraints=CA:FALSE"
    sites.manager.run(f"""
        cd /run
        {create} -subj /CN=Top -keyout top.key -out top.pem {issuing}
        {create} -subj /CN=Middle -keyout middle.key -out middle.pem {issuing} -CA top.pem -CAkey top.key
        {create} -subj /CN=Own -keyout own.key -out own.pem {leaf} -CA middle.pem -CAkey middle.key
        cat top.pem middle.pem own.pem >reversed.pem""")
    assert lines_with(sites.ctl("https add-certificate /run/own.pem /run/own.key"), "warning", "intermediate", "Middle")
    assert "warning" not in sites.ctl("https add-certificate /run/reversed.pem /run/own.key")
    wait("the chain", lambda: sites.serial("own.example", sites.manager.path("/run/top.pem").read_text()))


def test_an_order_goes_on_without_a_contact_that_the_ca_refuses(sites: Sites) -> None:
    sites.enable("--email you@example.com")
    sites.serve("contact.example")
    wait("the certificate", lambda: sites.serial("contact.example"))
    assert lines_with(sites.ctl("https status"), "you@example.com", "without a contact", "forbidden domain")
    sites.enable("--email bee@shop.example")
    wait("the end of the warning", lambda: "without a contact" not in sites.ctl("https status"))


@pytest.mark.parametrize("status", [503, 429])
def test_the_next_order_starts_when_the_ca_asks_for_it(sites: Sites, status: int) -> None:
    # After this check, the leader has no request left that could get the refusal.
    known = len(sites.front.certificates)
    sites.serve(f"before.{status}.example")
    wait("the check", lambda: [issued for issued in list(sites.front.certificates.values())[known:] if issued.checks])
    refusal = problem(429, "rateLimited", "too many") if status == 429 else Answer(503, b"<html>Busy</html>")
    refusal.headers["Retry-After"] = "5"
    # An unavailable CA gets no request for another domain either.
    domains = [f"{name}.{status}.example" for name in ("ab" if status == 503 else "a")]
    count, sites.front.refusals = len(sites.front.requests), [refusal]
    sites.serve(*domains)
    cause = wait("the cause", lambda: sites.status(domains[0])["problem"])
    assert ("rate limit" if status == 429 else "503 Service Unavailable") in cause
    wait("the certificates", lambda: all(sites.serial(domain) for domain in domains))
    refused, repeated = sites.front.requests[count : count + 2]
    assert 5 <= repeated - refused < 20


def test_a_url_that_is_no_directory_is_named(sites: Sites) -> None:
    sites.enable(f"--acme-server {ORIGIN}/welcome")
    sites.serve("lost.example")
    assert "/welcome is not an ACME directory" in wait("the cause", lambda: sites.status("lost.example")["problem"])


def test_a_stale_aaaa_record_is_named(sites: Sites) -> None:
    point(sites.bed, "stale.example", sites.manager.address)
    record = json.dumps({"host": "stale.example", "addresses": ["2001:db8::100"]})
    sites.bed.switch.run(f"curl -fsS -d '{record}' http://{SWITCH}:8055/add-aaaa")
    sites.serve("stale.example")
    assert "AAAA record 2001:db8::100" in wait("the cause", lambda: sites.status("stale.example")["problem"])


def test_a_new_leader_renews_in_the_window_that_the_ca_has_suggested(sites: Sites) -> None:
    front, usual = sites.front, sites.front.window
    # The leader orders for a domain at most once a minute.
    front.window, count = (70, 75), len(front.certificates)
    sites.serve("early.example")
    first = wait("the certificate", lambda: sites.serial("early.example"))
    [issued] = list(front.certificates.values())[count:]
    wait(
        "the stored window",
        lambda: issued.checks and lines_with(sites.ctl("secret ls --format json"), "early", "renew"),
    )
    front.window = (-20, -10)
    sites.restart()
    wait("the renewal", lambda: sites.serial("early.example") != first, 2 * DEADLINE, pause=1)
    assert issued.replaced_at and issued.window[0] <= issued.replaced_at < issued.window[1] + 15
    assert len(issued.checks) == 1

    # The second window is in the past, as before a revocation. The CA also refuses `replaces`.
    second, front.window, front.refuses_replacements = sites.serial("early.example"), usual, True
    sites.ctl("https retry")
    wait("the next renewal", lambda: sites.serial("early.example") != second, 2 * DEADLINE, pause=1)
    assert len(front.certificates) == count + 3
