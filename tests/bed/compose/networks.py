"""Cases about names, addresses and ports."""

from .case import Case, Json, check
from .probes import NUMBERS, Stage, everywhere, port, reaches, sees

# Answers each question with the address 203.0.113.7.
RESOLVER = """
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", 53))
while True:
    query, client = server.recvfrom(512)
    question = query[12 : query.index(0, 12) + 5]
    header, record = bytes.fromhex("81800001000100000000"), bytes.fromhex("c00c00010001000000000004cb007107")
    server.sendto(query[:2] + header + question + record, client)
"""
OPEN = {"loopback": NUMBERS, "address": NUMBERS, "outside": NUMBERS}


def publishes(*ports: str | Json, **keys: object) -> Json:
    return {"image": "${PROBE_IMAGE}", "stop_signal": "SIGKILL", "ports": list(ports), **keys}


def waits_for(*hosts: str) -> Json:
    return {"healthcheck": check(" && ".join(f"timeout 3 wget -qO- http://{host}/" for host in hosts))}


NAMES = {
    "names": Case(
        {
            "web": {"networks": ["front", "back"], "links": ["db:linked"]},
            "db": {"networks": {"back": {"aliases": ["store"]}}, "container_name": "the-db", "expose": ["80"]},
            "guest": {"networks": ["front"]},
        },
        [
            *(reaches("web", name, "db") for name in ("db", "store", "linked", "the-db")),
            reaches("guest", "web", "web"),
            reaches("guest", "db", "nothing"),
            sees("web", "timeout 3 nc outside.example 5000 </dev/null && echo connected", "connected"),
        ],
        {"networks": {"front": {"driver": "bridge", "attachable": True, "labels": {"a": "b"}}, "back": {}}},
    ),
    "dots-in-names": Case(
        {"shop.db": {"networks": ["shop.net"]}, "web": {"networks": ["shop.net"]}},
        [reaches("web", "shop.db", "shop.db")],
        {"networks": {"shop.net": {}}},
        last=Stage.START,
    ),
    "own-name": Case(
        {"app": waits_for("app")},
        [sees("app", "ip -o address | grep -c \" $(nslookup -type=a app. | awk '/^Address: /{print $2}')/\"", "1")],
    ),
    "members-need-each-other": Case(
        {"one": waits_for("two", "three"), "two": waits_for("one", "three"), "three": waits_for("one", "two")}
    ),
    "same-name-in-two-stacks": Case(
        {"web": {"networks": ["default", "proxy"]}, "db": {}},
        [sees("web", "wget -qO- http://db/", "blog/db")],
        {"networks": {"proxy": {"external": True, "name": "a-proxy"}}},
        last=Stage.START,
        before={"blog": Case({"db": {"networks": ["proxy"]}}, top={"networks": {"proxy": {"name": "a-proxy"}}})},
    ),
    "shared-namespace": Case(
        {
            "vpn": {"ports": ["8101:7000"], "networks": ["default"]},
            "app": publishes(network_mode="service:vpn"),
            "client": {},
        },
        [
            sees("app", "wget -qO- http://127.0.0.1/ | /usr/bin/busybox cut -d/ -f2", "vpn"),
            sees("client", "timeout 3 nc vpn 7000 -e echo && echo connected", "connected"),
            port(8101, "tcp", **OPEN, ipv6=NUMBERS),
        ],
        # Under Compose, `app` keeps the old namespace when `vpn` restarts.
        crashes=["app"],
    ),
    "fixed-addresses": Case(
        {
            "resolver": publishes(
                command=["python3", "-Sc", RESOLVER], networks={"net": {"ipv4_address": "10.77.0.53"}}
            ),
            "db": {"networks": {"net": {"ipv4_address": "10.77.0.10"}}},
            "app": {"networks": ["net"], "dns": ["10.77.0.53"]},
        },
        [
            reaches("app", "10.77.0.10", "db"),
            reaches("app", "db", "db"),
            sees("app", "nslookup -type=a any.example. | grep -o 203.0.113.7", "203.0.113.7"),
        ],
        {"networks": {"net": {"ipam": {"config": [{"subnet": "10.77.0.0/24", "ip_range": "10.77.0.128/25"}]}}}},
    ),
    "subnet": Case(
        {"app": {}},
        [sees("app", "ip -o address | grep -c ' 10.78.0.1[2-9][0-9]/24'", "1")],
        {
            "networks": {
                "default": {
                    "enable_ipv4": True,
                    "ipam": {
                        "driver": "default",
                        "config": [
                            {
                                "subnet": "10.78.0.0/24",
                                "ip_range": "10.78.0.128/26",
                                "gateway": "10.78.0.254",
                                "aux_addresses": {"printer": "10.78.0.5"},
                            }
                        ],
                    },
                }
            }
        },
        last=Stage.START,
    ),
    # A service has an address even without tasks, so these are too many for a subnet of 256.
    "many-services": Case(
        {f"idle{number}": {"scale": 0} for number in range(260)} | {"web": {}, "worker": {}},
        [reaches("worker", "web", "web")],
        last=Stage.START,
    ),
    "proxy-with-labels": Case(
        {
            "proxy": {
                "command": ["sh", "-c", "exec sleep 100000", "traefik", "--providers.docker=true"],
                "volumes": ["/var/run/docker.sock:/var/run/docker.sock:ro"],
            },
            "web": {"labels": {"traefik.enable": "true", "traefik.http.routers.web.rule": "Host(`web.example`)"}},
        },
        last=Stage.PLAN,
    ),
}

PORTS = {
    "open-ports": Case(
        {
            "app": publishes(
                "8001:7000",
                "0.0.0.0:8002:7000/udp",
                {"name": "a", "target": 7000, "published": "8003", "protocol": "tcp", "app_protocol": "http"},
            )
        },
        [
            port(8001, "tcp", **OPEN, ipv6=NUMBERS),
            port(8002, "udp", **OPEN),
            port(8003, "tcp", **OPEN, ipv6=NUMBERS),
            port(7000),
        ],
    ),
    "port-for-ipv4": Case({"app": publishes("0.0.0.0:8011:7000")}, [port(8011, "tcp", **OPEN)], last=Stage.START),
    "loopback-ports": Case(
        {"app": publishes("127.0.0.1:8021:7000", "127.0.0.1:8022:7000/udp")},
        [port(8021, loopback=NUMBERS), port(8022, "udp", loopback=NUMBERS)],
    ),
    "ports-on-one-address": Case(
        {"app": publishes("198.51.100.1:53:7000/udp", {"host_ip": "198.51.100.2", "published": 8031, "target": 7000})},
        [port(53, "udp", address=(1,), outside=(1,)), port(8031, address=(2,), outside=(2,))],
    ),
    # systemd-resolved has the port 53 in this way.
    "port-beside-a-program": Case(
        {"app": publishes("198.51.100.1:8081:7000")},
        [port(8081, address=(1,), outside=(1,))],
        host="busybox httpd -p 127.0.0.53:8081 -h /opt",
        last=Stage.START,
    ),
    "one-port-on-two-addresses": Case(
        {"one": publishes("127.0.0.1:8041:7000"), "two": publishes("198.51.100.3:8041:7000")},
        [port(8041, loopback=NUMBERS, address=(3,), outside=(3,))],
        last=Stage.START,
    ),
    "port-of-an-internal-network": Case(
        {"app": publishes("8051:7000"), "client": {}},
        [
            sees("client", "timeout 3 nc app 7000 -e echo && echo connected", "connected"),
            sees("client", "timeout 3 nc 198.51.100.254 5000 -e echo 2>/dev/null || echo closed", "closed"),
            port(8051),
        ],
        {"networks": {"default": {"internal": True}}},
        last=Stage.START,
    ),
    "binding-of-a-network": Case(
        {"app": publishes("8061:7000")},
        [port(8061, loopback=NUMBERS)],
        {"networks": {"default": {"driver_opts": {"com.docker.network.bridge.host_binding_ipv4": "127.0.0.1"}}}},
        last=Stage.START,
    ),
    "ports-in-host-mode": Case(
        {
            "app": publishes(
                {"target": 7000, "published": 8071, "mode": "host"},
                {"target": 7000, "published": 8072, "mode": "host", "host_ip": "127.0.0.1"},
                deploy={"mode": "global"},
            )
        },
        [everywhere("app"), port(8071, "tcp", **OPEN, ipv6=NUMBERS), port(8072, loopback=NUMBERS)],
        last=Stage.START,
    ),
    "network-of-the-host": Case(
        {"app": {"network_mode": "host", "command": ["sleep", "100000"]}},
        [sees("app", "ip -o address | grep -c -m1 ' 198.51.100.[123]/'", "1")],
        last=Stage.START,
    ),
}

CASES = NAMES | PORTS
