"""An image's `VOLUME` inside a named volume, with the data that earlier versions have stored there."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import PROBE_IMAGE, Cluster, Node, Task
from doctor import Doctor
from servers import Bed
from test_upgrades import install, upgrade
from waiting import wait

IMAGE = "localhost/nested:1"
VOLUMES = "/var/lib/swarmd/worker/volumes"


def load_image(node: Node) -> None:
    node.use_buildah()
    node.run(f"""
        new=$(buildah from -q {PROBE_IMAGE})
        mkdir -p $(buildah mount $new)/srv/data
        chown 70 $(buildah mount $new)/srv/data
        buildah config --volume /srv/data $new
        buildah commit -q $new docker-archive:/run/nested.tar:{IMAGE}
        swarmd image load --state-dir /var/lib/swarmd /run/nested.tar
    """)


@pytest.fixture(scope="module")
def cluster(programs: Path) -> Iterator[Cluster]:
    with Bed(programs) as bed:
        cluster = Cluster(bed, "oci", size=1).start()
        load_image(cluster.manager)
        yield cluster


@pytest.fixture
def doctor(cluster: Cluster) -> Iterator[Doctor]:
    doctor = Doctor(cluster)
    yield doctor
    doctor.clear()


def create(doctor: Doctor, name: str, options: str = "") -> Task:
    quick = "--stop-signal KILL --restart-delay 100ms --update-monitor 1s"
    mount = f"--mount src={name},dst=/srv"
    doctor.ctl(f"service create -d --name {name} {quick} {options} {mount} --image {IMAGE} -- sleep 9999")
    return doctor.cluster.tasks(name)[0]


def cover(task: Task) -> None:
    """Lays out an anonymous volume as the version that had them did, and upgrades from that version."""
    own = f"/var/lib/swarmd/worker/tasks/{task.id}/volumes"
    task.node.kill("swarmd", "TERM")
    task.node.run(f"rm -rf {own}; mkdir -p {own}/image-0; echo new >{own}/image-0/order")
    task.node.start_swarmd()
    wait("the task", lambda: task.node.api("tasks"))


def test_a_named_volume_keeps_what_is_in_the_volume_of_the_image(cluster: Cluster, doctor: Doctor) -> None:
    cluster.manager.run(f"mkdir -p {VOLUMES}/earlier/data; echo old >{VOLUMES}/earlier/data/order")
    create(doctor, "earlier").run("test $(cat /srv/data/order) = old; echo more >>/srv/data/order")
    cluster.update("earlier")
    assert cluster.tasks("earlier")[0].run("cat /srv/data/order").split() == ["old", "more"]


def test_a_volume_with_other_files_gets_the_directory_of_the_image(cluster: Cluster, doctor: Doctor) -> None:
    cluster.manager.run(f"mkdir -p {VOLUMES}/other/logs")
    assert create(doctor, "other").path("/srv/data").stat().st_uid == 70


@pytest.mark.parametrize("order", ["stop-first", "start-first"])
def test_the_data_of_an_anonymous_volume_moves_into_the_named_one(cluster: Cluster, doctor: Doctor, order: str) -> None:
    cover(create(doctor, order, f"--update-order {order}"))
    cluster.update(order)
    assert cluster.tasks(order)[0].run("cat /srv/data/order") == "new"
    assert cluster.manager.run(f"cat {VOLUMES}/{order}/data/order") == "new"
    assert "hidden" not in doctor.ctl("volume ls")


def test_both_copies_are_kept_after_a_power_cut(cluster: Cluster, doctor: Doctor) -> None:
    task = create(doctor, "both")
    task.run("echo old >/srv/data/order")
    cover(task)
    cluster.power_cycle()
    [replacement] = wait("a new task", lambda: [it for it in cluster.tasks("both") if it.id != task.id])
    assert replacement.run("cat /srv/data/order") == "new"
    finding = doctor.find(r"the volume both\.hidden\S+ on node1 has data that tasks no longer see")
    doctor.follow(finding, "swarmctl volume export", FILE="/run/other.tar")
    assert cluster.manager.run("tar -xOf /run/other.tar --wildcards '*order'") == "old"
    doctor.cure(finding, "swarmctl volume rm", "--yes")


@pytest.mark.releases
@pytest.mark.parametrize("has_second_disk", [False, True])
def test_tasks_of_the_release_with_anonymous_volumes_keep_their_data(bed: Bed, has_second_disk: bool) -> None:
    cluster = Cluster(bed, "oci", size=1)
    node, doctor = cluster.manager, Doctor(cluster)
    if has_second_disk:
        node.run(f"mount --mkdir -t tmpfs disk {VOLUMES}")
    install(node, "d850572a")
    cluster.start()
    load_image(node)
    orders = {"db": "stop-first"} | ({} if has_second_disk else {"web": "start-first"})
    for name, order in orders.items():
        node.run(f"mkdir -p {VOLUMES}/{name}/data; echo first >{VOLUMES}/{name}/data/order")
        create(doctor, name, f"--update-order {order}").run("echo second >/srv/data/order")
        cluster.update(name)
        cluster.tasks(name)[0].run("echo third >/srv/data/order")
    upgrade(node)
    cluster.wait_ready()
    for name in [*orders, *orders]:
        assert cluster.tasks(name)[0].run("cat /srv/data/order") == "third"
        cluster.update(name)
    for name in orders:
        assert cluster.tasks(name)[0].run("cat /srv/data/order") == "third"
        assert sorted(node.run(f"cat {VOLUMES}/{name}.hidden*/order").split()) == ["first", "second"]
        doctor.find(f"the volume {name}.hidden")
