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


def test_monitors_share_their_memory_and_outlive_the_process_that_forks_them(cluster: Cluster) -> None:
    node, here = cluster.manager, "--constraint node.hostname==node1"
    first = start(cluster, "first", here)
    if node.kind == "oci":
        monitor = node.run(f"ps -o ppid= {first.proc.name}").strip()
        assert int(node.run(f"awk '/^Private_Dirty/ {{ print $2 }}' /proc/{monitor}/smaps_rollup")) < 1500
        node.run("pkill -KILL --parent $(cat /run/swarmd.id) --full 'swarmd monitor'")
    start(cluster, "second", here)
    assert cluster.tasks("first") == [first]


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


def test_a_volume_of_rclone_follows_its_task_to_another_node(cluster: Cluster) -> None:
    cluster.client.run("mkdir /var/lib/bucket")
    cluster.client.start("storage", "rclone serve webdav --addr :8000 /var/lib/bucket")
    for node in cluster.nodes[:2]:
        node.start("rclone", "rclone serve docker")
        node.wait_for_plugin("rclone")
    options = f"volume-driver=rclone,volume-opt=type=webdav,volume-opt=webdav-url=http://{cluster.client.address}:8000"
    wait("the storage", lambda: cluster.client.reaches("127.0.0.1", 8000))
    task = start(cluster, "remote", f"--constraint node.hostname==node1 --mount src=bucket,dst=/m,{options}")
    task.run("echo honey >/m/order")
    wait("the upload", lambda: cluster.client.run("cat /var/lib/bucket/order") == "honey")
    if cluster.kind != "stock":
        cluster.manager.kill("swarmd")
        cluster.manager.start_swarmd()

    move = "--constraint-rm node.hostname==node1 --constraint-add node.hostname==node2"
    wait("the update", lambda: cluster.docker(f"service update --detach {move} remote"))
    wait("the move", lambda: cluster.tasks("remote")[0].node == cluster.nodes[1])
    assert cluster.tasks("remote")[0].run("cat /m/order") == "honey"
    wait("the unmount", lambda: "bucket" not in (cluster.manager.proc / "mounts").read_text())
