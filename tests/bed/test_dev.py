"""The shop on one machine, with `swarmd dev`."""

from cluster import Node, request
from servers import REGISTRY, Bed
from stacks import Shop
from waiting import DEADLINE, wait


def test_the_shop_runs_on_a_laptop_and_leaves_nothing_behind(bed: Bed) -> None:
    laptop = Node(bed, 1, "oci").boot()
    laptop.start("dev", f"env SWARM_INSECURE_REGISTRY={REGISTRY} swarmd dev --bare --state-dir /var/lib/dev")
    laptop.environment["DOCKER_HOST"] = "unix:///var/lib/dev/manager-1/docker.sock"
    wait("the cluster", lambda: "Ctrl-C" in (laptop.directory / "dev.log").read_text())
    wait("the label", lambda: laptop.run("docker node update --label-add shop=data worker-1"))
    laptop.run(f"echo beeswax | docker secret create shop_db_password -; docker stack deploy -c '{Shop.file}' shop")

    def order() -> list[str]:
        return [request(laptop.connect("127.0.0.1", 8080), "/orders", "honey")["item"] for _ in range(10)]

    assert wait("orders", order, 2 * DEADLINE, pause=0.5) == ["honey"] * 10
    laptop.kill("dev", "TERM")
    assert not laptop.namespaces()
    assert "skep" not in laptop.run("ip link; nft list tables")


def test_an_ordinary_user_gets_no_errors_after_root_has_run_containers(bed: Bed) -> None:
    laptop = Node(bed, 1, "oci").boot()
    laptop.run("mkdir -m 700 /run/skep; install -d -o nobody /run/home; install $(command -v swarmd) /opt")
    as_nobody = "setpriv --reuid nobody --regid nogroup --clear-groups env -C /run/home HOME=/run/home TMPDIR=/run/home"
    laptop.start("dev", f"{as_nobody} /opt/swarmd dev --bare")
    log = laptop.directory / "dev.log"
    wait("the cluster", lambda: "Ctrl-C" in log.read_text())
    laptop.kill("dev", "TERM")
    assert "ERROR" not in log.read_text()
