"""The package on a server with systemd, control groups of version 2 and AppArmor."""

import json
import os
import signal
import time

import pytest
from cluster import PROBE_IMAGE, Cluster
from host import PROBE, exchange
from servers import Bed
from stacks import create_probe
from test_task_socket import call
from waiting import DEADLINE, wait

pytestmark = pytest.mark.packaged


@pytest.fixture
def server(bed: Bed) -> Cluster:
    return Cluster(bed, "package", 1).start()


def test_tasks_outlive_a_restart_of_the_unit(server: Cluster) -> None:
    node = server.manager
    create_probe(server, "web", "--limit-memory 64m --init")
    node.run("swarmctl service create --detach --name clock -- sleep 100000")
    [web], [clock] = server.tasks("web"), server.tasks("clock")
    assert node.run("cat /var/lib/swarmd/runtime") == "crun"
    assert (web.proc / "attr/current").read_text() == "skep-default (enforce)\n"
    assert web.run("cat /sys/fs/cgroup/memory.max") == str(64 << 20)
    assert [(it.proc / "oom_score_adj").read_text() for it in (web, clock)] == ["0\n", "0\n"]
    assert node.run("cat /proc/$(systemctl show --value -p MainPID swarmd)/oom_score_adj") == "-500"
    assert node.run("systemctl show --value -p TasksMax swarmd") == "infinity"

    node.run("systemctl daemon-reload; systemctl restart swarmd")
    server.wait_ready()
    assert server.tasks("web") == [web]
    assert web.run("cat /sys/fs/cgroup/memory.max") == str(64 << 20)
    wait("the program", lambda: web.ask("127.0.0.1"))


@pytest.mark.parametrize("runtime", ["builtin", "crun"])
def test_a_service_can_forbid_swap(bed: Bed, runtime: str) -> None:
    server = Cluster(bed, "package", 1)
    server.manager.settings["SWARM_RUNTIME"] = runtime
    options = "--env TASK=web --limit-memory 64m --memory-swap 0 --memory-swappiness 1"
    server.start().manager.run(f"swarmctl service create --detach --name web {options} {PROBE_IMAGE}")
    assert server.tasks("web")[0].run("cat /sys/fs/cgroup/memory.swap.max") == "0"


@pytest.mark.parametrize("runtime", ["builtin", "crun"])
def test_a_task_is_entered_and_measured_and_keeps_its_socket(bed: Bed, runtime: str) -> None:
    server = Cluster(bed, "package", 1)
    node = server.manager
    node.settings["SWARM_RUNTIME"] = runtime
    create_probe(server.start(), "web", "--limit-memory 64m --mount type=bind,src=/var/run/docker.sock,dst=/api.sock")
    [web] = server.tasks("web")
    node.run("systemctl restart swarmd")
    server.wait_ready()
    wait("the socket", lambda: isinstance(call(web, "/services"), list))

    facts = "cat /proc/self/attr/current /proc/self/oom_score_adj /sys/fs/cgroup/memory.max /proc/self/cgroup"
    inherited = wait("a command", lambda: node.run(f"swarmctl exec web -- {facts}"))
    assert inherited.splitlines() == ["skep-default (enforce)", "0", str(64 << 20), "0::/"]
    node.run("echo honey >/run/in; swarmctl cp /run/in web:/order; swarmctl cp web:/order /run/out")
    assert node.run("cat /run/out") == "honey"
    node.start("forward", f"swarmctl port-forward web 7000:{PROBE}")
    with wait("the port", lambda: node.connect("127.0.0.1", 7000)) as connection:
        assert exchange(connection, 1000) == (web.id, "127.0.0.1")

    used = json.loads(node.run("swarmctl stats --format json web"))
    assert used["memoryLimit"] == 64 << 20
    assert 1 << 20 < used["memory"] < 64 << 20


@pytest.mark.parametrize("runtime", ["builtin", "crun"])
def test_a_task_is_frozen_for_an_export_and_thaws_without_its_daemon(bed: Bed, runtime: str) -> None:
    server = Cluster(bed, "package", 1)
    node = server.manager
    node.settings["SWARM_RUNTIME"] = runtime
    # A round reads a file that changes while its task is frozen. This one takes long enough to see that.
    writer = "head -c 200000000 /dev/zero >/data/rows; while sleep 1; do touch /data/rows /data/ready; done"
    server.start().docker(f"service create -d --name db --mount src=orders,dst=/data {PROBE_IMAGE} sh -c '{writer}'")
    [db] = server.tasks("db")
    wait("the file", db.path("/data/ready").exists)
    [events] = node.path("/sys/fs/cgroup").glob(f"**/*{db.id}*/cgroup.events")
    daemon = os.open(node.path(f"/proc/{node.run('systemctl show --value -p MainPID swarmd')}"), os.O_RDONLY)
    export = "swarmctl volume export --frozen --pause 20s orders"
    node.start("export", f"{export} /run/first.tar")
    deadline = time.monotonic() + DEADLINE
    # `wait` looks too rarely in the emulated machine.
    while "frozen 1" not in events.read_text():
        assert time.monotonic() < deadline, "the task was not frozen"
        time.sleep(0.01)
    signal.pidfd_send_signal(daemon, signal.SIGSTOP)
    assert "frozen 1" in events.read_text()
    node.run("systemctl kill --kill-whom main --signal KILL swarmd; systemctl stop swarmd")
    os.close(daemon)
    wait("the thaw", lambda: "frozen 0" in events.read_text())
    node.run("systemctl start swarmd")
    server.wait_ready()
    assert "rows" in wait("an export", lambda: node.run(f"{export} | tar -t"))
    assert server.tasks("db") == [db]


def test_a_volume_can_be_on_a_server_for_nfs(server: Cluster) -> None:
    storage = server.bed.client
    storage.run("mkdir /var/lib/orders; mount -t tmpfs orders /var/lib/orders; mkdir /var/lib/orders/part")
    storage.run(
        "mkdir -p /var/lib/nfs; touch /var/lib/nfs/etab; modprobe -a nfsd nfsv3; mount -t nfsd nfsd /proc/fs/nfsd"
    )
    storage.start("rpcbind", "rpcbind -f")
    wait("rpcbind", lambda: storage.reaches("127.0.0.1", 111))
    storage.run("exportfs -o rw,no_root_squash,fsid=1 '*:/var/lib/orders'; rpc.mountd; rpc.nfsd --no-nfs-version 4")
    try:
        server.manager.run(f"echo {storage.address} nas >>/etc/hosts")
        options = 'volume-opt=type=nfs,volume-opt=device=:/var/lib/orders,"volume-opt=o=addr=nas,vers=3,nolock"'
        create_probe(server, "db", f"--mount 'src=orders,dst=/m,volume-subpath=part,{options}'")
        server.tasks("db")[0].run("echo honey >/m/order")
        server.docker("service rm db")
        wait("the unmount", lambda: "orders" not in (server.manager.proc / "mounts").read_text())
        assert storage.run("cat /var/lib/orders/part/order") == "honey"
    finally:
        server.manager.halt()
        storage.run("rpc.nfsd 0")
