"""Networks that Skep's own nodes share with a Docker engine in the swarm."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from cluster import PROBE_IMAGE, Cluster, Task, lines_with
from host import PROBE, exchange
from servers import Bed
from stacks import ECHO, create_probe, probe, wait_served
from waiting import FULL, Load, wait

protocols = pytest.mark.parametrize("protocol", ["tcp", "udp"])


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with Bed(programs) as bed:
        cluster = Cluster(bed, "oci+docker+oci+stock").start(managers=3)
        cluster.deploy("mix", {"echo": probe(port=ECHO, networks={"front": {"aliases": ["mirror"]}})}, {"front": {}})
        yield cluster


def wait_connected(cluster: Cluster) -> list[Task]:
    """Returns the tasks of `echo` when the last one, which is on the engine, knows exactly these."""
    tasks = cluster.tasks("mix_echo")
    addresses = {it.addresses["mix_front"] for it in tasks}
    wait("the names", lambda: all(it.dig("tasks.echo") == addresses for it in tasks))
    for address in addresses:
        wait("the task", partial(tasks[-1].ask, address, timeout=1))
    return tasks


@pytest.fixture
def tasks(cluster: Cluster) -> list[Task]:
    return wait_connected(cluster)


@protocols
def test_all_tasks_reach_each_other(tasks: list[Task], protocol: str) -> None:
    for caller in tasks:
        for task in tasks:
            assert caller.ask(task.addresses["mix_front"], PROBE, protocol) == (task.id, caller.addresses["mix_front"])
    with tasks[-1].connect(tasks[0].addresses["mix_front"]) as connection:
        exchange(connection, 1_000_000)


def test_an_engine_resolves_a_service_that_it_does_not_run(cluster: Cluster, tasks: list[Task]) -> None:
    create_probe(cluster, "native", "--constraint node.hostname==node2 --network name=mix_front,alias=other")
    [task], engine = cluster.tasks("native"), tasks[-1]
    virtual_ip = cluster.virtual_ip("native", "mix_front")
    wait("the name", lambda: engine.dig("native") == engine.dig("other") == {virtual_ip})
    assert engine.dig(task.name) == engine.dig("tasks.native") == {task.addresses["mix_front"]}
    cluster.docker("service rm native")
    wait("the end of the name", lambda: not engine.dig("native") and not engine.dig(task.name))


@protocols
def test_virtual_ips_and_ports_of_skep_lead_to_the_engine(cluster: Cluster, tasks: list[Task], protocol: str) -> None:
    wait_served(partial(tasks[0].ask, cluster.virtual_ip("mix_echo", "mix_front"), PROBE, protocol), tasks)
    for address in cluster.nodes[1].address, cluster.nodes[1].address6:
        wait_served(partial(cluster.client.ask, address, ECHO, protocol), tasks)


@pytest.mark.emulated
def test_virtual_ips_and_ports_of_the_engine_lead_to_skep(bed: Bed) -> None:
    # The emulated machine is too slow for a larger cluster.
    cluster = Cluster(bed, "oci+stock").start()
    cluster.deploy("mix", {"echo": probe(port=ECHO, networks=["front"])}, {"front": {}})
    _, caller = tasks = wait_connected(cluster)
    for protocol in "tcp", "udp":
        wait_served(partial(caller.ask, cluster.virtual_ip("mix_echo", "mix_front"), PROBE, protocol), tasks)
        wait_served(partial(cluster.client.ask, caller.node.address, ECHO, protocol), tasks)


def test_docker_run_on_the_engine_reaches_a_native_task(cluster: Cluster) -> None:
    cluster.docker("network create --driver overlay --attachable open")
    create_probe(cluster, "host", "--constraint node.hostname==node3 --network open --endpoint-mode dnsrr")
    [task] = cluster.tasks("host")
    wait("the program", lambda: task.ask("127.0.0.1"))
    script = f"import socket; print(socket.create_connection((b'host', {PROBE})).getpeername()[0])"
    output = cluster.nodes[3].run(f'docker run --rm --network open {PROBE_IMAGE} python3 -Sc "{script}"')
    assert output == task.addresses["open"]


@pytest.mark.parametrize("port", [4789, 7947] if FULL else [4789])
def test_doctor_finds_a_blocked_port(cluster: Cluster, tasks: list[Task], port: int) -> None:
    wait("no finding", lambda: not cluster.findings("node4", str(port)), pause=1)
    rule = f"iifname node4 meta l4proto {{ tcp, udp }} th dport {port} drop"
    switch = cluster.bed.switch
    switch.run(f"nft 'table bridge fault {{ chain path {{ type filter hook forward priority 0; {rule}; }}; }}'")
    try:
        wait("the finding", lambda: cluster.findings("node4", str(port)), pause=1)
    finally:
        switch.run("nft delete table bridge fault")
    wait("the end of the finding", lambda: not cluster.findings("node4", str(port)), pause=1)


def test_the_ports_of_the_gossip_are_not_published(cluster: Cluster, tasks: list[Task]) -> None:
    output = create_probe(cluster, "gossip", "-p 7947:7000 -p 7946:7000/udp -p 7948:7000")
    # Only one manager listens on port 7947, but any other may have to take over.
    other = next(it for it in cluster.nodes[:3] if not it.reaches(it.address, 7947))
    wait_served(partial(cluster.client.ask, other.address, 7948), cluster.tasks("gossip"))
    is_published = cluster.client.reaches(other.address, 7947)
    cluster.docker("service rm gossip")
    assert not is_published
    assert lines_with(output, "7947/tcp", "cluster") and lines_with(output, "7946/udp", "cluster")


def test_another_manager_takes_over_before_the_engine_forgets(cluster: Cluster, tasks: list[Task]) -> None:
    [leader] = (it for it in cluster.nodes if it.reaches(it.address, 7947))
    addresses = {it.addresses["mix_front"] for it in tasks}

    def resolves() -> None:
        assert tasks[-1].dig("tasks.echo") == addresses

    # The tasks of a lost node would be replaced.
    wait("the setting", lambda: cluster.docker("swarm update --dispatcher-heartbeat 1m"))
    log = cluster.nodes[3].directory / "dockerd.log"
    failures = log.read_text().count("added to failed nodes list")
    with Load(resolves, *(partial(tasks[-1].ask, it) for it in addresses), pause=0.1) as load:
        leader.kill("swarmd")
        wait("the engine's verdict", lambda: log.read_text().count("added to failed nodes list") > failures)
        load.advance(10)
    leader.start_swarmd()
    cluster.wait_ready()


def test_the_engine_learns_everything_again_after_all_managers_were_down(cluster: Cluster, tasks: list[Task]) -> None:
    for node in cluster.nodes[:3]:
        node.kill("swarmd")
    wait("the engine to forget", lambda: len(tasks[-1].dig("tasks.echo")) == 1)
    assert tasks[0].ask(tasks[1].addresses["mix_front"]).task == tasks[1].id
    for node in cluster.nodes[:3]:
        node.start_swarmd()
    cluster.wait_ready()
    wait_connected(cluster)


def test_networks_that_are_not_mixed_stay_on_their_kind_of_node(cluster: Cluster) -> None:
    cluster.remove("mix")
    cluster.manager.run("swarmctl cluster update --mix-networks=false")
    cluster.deploy("apart", {"each": probe()})
    assert [it.node.kind for it in cluster.tasks("apart_each", 1)] == ["stock"]
    cluster.manager.run("swarmctl cluster update --mix-networks")
    tasks = cluster.tasks("apart_each")
    wait("the connection", lambda: tasks[-1].ask(tasks[0].addresses["apart_default"], timeout=1))


def test_networks_follow_changes_while_an_engine_leads(bed: Bed) -> None:
    cluster = Cluster(bed, "oci+stock+stock").start(managers=3)
    cluster.deploy("led", {"native": probe("node1"), "other": probe("node2")})
    [native], _ = cluster.tasks("led_native"), cluster.tasks("led_other")

    def leader() -> str:
        nodes = cluster.nodes[1].api("nodes")
        return "".join(it["Description"]["Hostname"] for it in nodes if it["ManagerStatus"].get("Leader"))

    cluster.manager.kill("swarmd", "TERM")
    wait("another leader", lambda: leader() in ("node2", "node3"))
    cluster.manager.start_swarmd()
    wait("the update", lambda: cluster.nodes[1].run("docker service update --detach --replicas 2 led_other"))
    others = wait("the tasks", lambda: cluster.tasks("led_other", 2))
    wait("the new name", lambda: native.dig("tasks.other") == {it.addresses["led_default"] for it in others})
    for task in others:
        wait("the connection", partial(task.ask, native.addresses["led_default"], timeout=1))
    assert leader() != "node1"


def test_an_engine_with_another_data_path_needs_a_label(bed: Bed) -> None:
    cluster, second = Cluster(bed, "oci+stock"), "198.51.100.52"
    cluster.nodes[1].run(f"ip address add {second}/24 dev eth0")
    cluster.start(join_options=f"--data-path-addr {second}")
    cluster.deploy("mix", {"echo": probe(networks=["front"])}, {"front": {}})
    wait("the finding", lambda: cluster.findings(second), pause=1)
    wait("the label", lambda: cluster.docker(f"node update --label-add skep.data-path-addr={second} node2"))
    wait_connected(cluster)
    wait("the end of the finding", lambda: not cluster.findings(second), pause=1)
