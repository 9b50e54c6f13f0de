"""What programs expect inside of a container. `--kinds stock` shows that Docker does the same."""

from cluster import PROBE_IMAGE, Cluster, Task
from stacks import create_probe
from waiting import wait


def start(cluster: Cluster, name: str, options: str) -> Task:
    create_probe(cluster, name, options)
    return cluster.tasks(name)[0]


def test_a_parent_mount_does_not_cover_a_volume(cluster: Cluster) -> None:
    mounts = "--constraint node.hostname==node1 --mount src=orders,dst=/m/db --mount type=tmpfs,dst=/m"
    start(cluster, "nested", mounts).run("mkdir -p /m/db; echo honey >/m/db/order")
    cluster.update("nested")
    assert cluster.tasks("nested")[0].run("cat /m/db/order") == "honey"


def test_a_user_without_capabilities_binds_port_80(cluster: Cluster) -> None:
    options = "--user 65534 --cap-drop ALL --network own"
    cluster.docker("network create --driver overlay own")
    cluster.docker(f"service create -d --name low {options} {PROBE_IMAGE} python3 -S /probe.py 80")
    [task] = cluster.tasks("low")
    wait("the program", lambda: task.ask("127.0.0.1", 80))
    assert task.run("cat /proc/sys/net/ipv4/ping_group_range").split() == ["0", "2147483647"]


def test_a_service_can_reserve_low_ports_again(cluster: Cluster) -> None:
    task = start(cluster, "strict", "--sysctl net.ipv4.ip_unprivileged_port_start=1024")
    assert task.run("cat /proc/sys/net/ipv4/ip_unprivileged_port_start") == "1024"
