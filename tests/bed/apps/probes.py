"""Probes of tasks, names and ports. Each one yields the reasons for which it fails."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from host import execute
from servers import Bed

from apps.model import Project, Service
from apps.stack import Stack
from apps.stand_ins import PROGRAM

LOOPBACK = "127.0.0.1"
ALL_ADDRESSES = "0.0.0.0"


def tasks(stack: Stack) -> Iterator[str]:
    active_nodes = sum(node["Spec"]["Availability"] == "active" for node in stack.cluster.api("nodes"))
    for service in stack.project.services.values():
        history = stack.history(service)
        states = [f"{task['Status']['State']} {task['Status'].get('Err', '')}".strip() for task in history]
        is_global = service.settings.get("deploy", {}).get("mode") == "global"
        wanted = active_nodes if is_global else service.replicas
        if service.is_one_shot:
            if states != ["complete"] * wanted:
                yield f"{service.name} should have completed once, but its tasks are {states}"
        elif len(stack.running(service)) != wanted:
            yield f"{service.name} should run {wanted} tasks, but they are {states}"


def _strangers(project: Project, service: Service) -> dict[str, Service]:
    """Returns the services that this one must not find, because they have no network in common."""
    # A stand-in for a resolver never answers, so each unknown name would cost a timeout.
    if "dns" in service.settings:
        return {}
    own = project.networks(service).keys()
    others = (other for other in project.services.values() if other is not service)
    return {other.name: other for other in others if own.isdisjoint(project.networks(other))}


def names(stack: Stack) -> Iterator[str]:
    project = stack.project
    for service, task in stack.all_running():
        peers = project.peers(service)
        asked = _strangers(project, service) | peers
        arguments = [word for name, peer in asked.items() for word in (name, str(peer.own_port))]
        answers = execute([*task.enter(), PROGRAM, "ask", *arguments], check=False).splitlines()
        if len(answers) != len(asked):
            yield f"{task.name} cannot ask for names: {answers}"
        for name, answer in zip(asked, answers, strict=False):
            expected = peers[name].name if name in peers else "no address"
            if answer != expected:
                yield f"{task.name} asks {name} and gets '{answer}' instead of '{expected}'"


class Call(NamedTuple):
    client: str
    address: str
    port: int
    protocol: str

    def answer(self, bed: Bed) -> str | None:
        [client] = (server for server in bed.servers if server.name == self.client)
        try:
            with client.connect(self.address, self.port, self.protocol, timeout=1) as connection:
                if self.protocol == "udp":
                    connection.send(b"?")
                return connection.recv(256).decode()
        except OSError:
            return None


def _bound_address(project: Project, service: Service, port: dict[str, Any]) -> str | None:
    """Returns the address on which Compose publishes a port. It publishes none through an internal network."""
    for name in project.networks(service):
        network = project.settings["networks"][name]
        if not network.get("internal"):
            default = network.get("driver_opts", {}).get("com.docker.network.bridge.host_binding_ipv4", ALL_ADDRESSES)
            return str(port.get("host_ip", default))
    return None


def _expected_answers(stack: Stack) -> dict[Call, str | None]:
    closed: dict[Call, str | None] = {}
    opened: dict[Call, str | None] = {}
    client = stack.cluster.client.name
    for service, task in stack.all_running():
        if service.settings.get("network_mode") == "host":
            opened[Call(client, task.node.address, service.own_port, "tcp")] = service.name
        for node in stack.cluster.nodes:
            closed[Call(client, node.address, service.own_port, "tcp")] = None
            for port in service.ports():
                closed[Call(client, node.address, port["target"], port["protocol"])] = None
                # Without a single published port, the cluster chooses one.
                if not port.get("published", "").isdigit() or (port["mode"] == "host" and node is not task.node):
                    continue
                outside = Call(client, node.address, int(port["published"]), port["protocol"])
                closed[outside] = None
                address = _bound_address(stack.project, service, port)
                if address in (ALL_ADDRESSES, node.address):
                    opened[outside] = service.name
                if address in (ALL_ADDRESSES, LOOPBACK):
                    opened[outside._replace(client=node.name, address=LOOPBACK)] = service.name
    return closed | opened


def ports(stack: Stack) -> Iterator[str]:
    expected = _expected_answers(stack)
    with ThreadPoolExecutor(16) as pool:
        answers = pool.map(lambda call: call.answer(stack.cluster.bed), expected)
        for call, answer in zip(expected, answers, strict=True):
            if answer != expected[call]:
                called = f"{call.client} calls {call.address}:{call.port}/{call.protocol}"
                yield f"{called} and reaches {answer or 'nothing'} instead of {expected[call] or 'nothing'}"


def leftovers(stack: Stack) -> Iterator[str]:
    for service in stack.cluster.api("services"):
        yield f"the service {service['Spec']['Name']} remains"
    for node in stack.cluster.nodes:
        volumes = {volume["Name"] for volume in node.api("volumes")["Volumes"] or []}
        externals = set(stack.project.externals("volumes"))
        yield from (f"the volume {name} remains on {node}" for name in sorted(volumes - externals))
        if node is stack.cluster.manager:
            yield from (f"the external volume {name} is gone" for name in sorted(externals - volumes))
