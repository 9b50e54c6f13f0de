"""Measures what stays in a cluster after many deploys and previews, beside a cluster that has had a tenth of them.

Each deploy builds an image with a new name and a new layer of 1 MiB. One node runs its tasks in Docker.
"""

import argparse
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import ENGINE, Cluster
from laptops import Checkout
from oracle.image import image
from servers import Bed

BASE = {"Cmd": ["sleep", "99999"], "StopSignal": "SIGKILL", "Env": ["PATH=/bin"]}
QUICK = {"update_config": {"monitor": "1ms", "parallelism": 0}}
PROJECT = {
    "services": {
        "app": {"build": ".", "image": "app:${SHA}", "deploy": QUICK | {"mode": "global"}},
        "db": {"image": image(BASE), "volumes": ["data:/store"], "deploy": QUICK},
    },
    "volumes": {"data": {}},
}
# An unused image goes after ten minutes, and its layers after ten more.
SETTLING = 22 * 60


def release(checkout: Checkout, number: int, flags: str = "") -> None:
    checkout.shell(f"head -c 1M /dev/urandom >noise; SHA={number} swarmctl deploy --quiet {flags}")


def measure(cluster: Cluster) -> dict[str, float]:
    def total(command: str) -> int:
        return sum(int(word) for node in cluster.nodes for word in re.findall(r"^\d+", node.run(command), re.MULTILINE))

    lists = ["service ls -q", "image ls", "volume ls -q", "network ls -q", "stack history shop"]
    memory = "awk '/RssAnon/ {print $2}' /proc/$(cat /run/swarmd.id)/status"
    engine_images = cluster.nodes[1].run(f"docker -H unix://{ENGINE} image ls -q")
    return {
        "images and data, MiB": total("du -skx /var/lib/swarmd/worker /var/lib/swarmd/images /var/lib/docker || :")
        / 1024,
        "all files, MiB": total("du -skx /var/lib/swarmd /var/lib/docker || :") / 1024,
        "memory, MiB": total(memory) / 1024,
        "objects": sum(len(cluster.manager.run(f"swarmctl {name}").splitlines()) for name in lists)
        + len(cluster.api("tasks")),
        "images in Docker": len(engine_images.splitlines()),
    }


def run(bed: Bed, deploys: int) -> dict[str, float]:
    cluster = Cluster(bed, "oci+docker").start()
    cluster.client.use_buildah()
    shop = Checkout(cluster, "shop", "ci", "admin")
    shop.write("compose.yaml", PROJECT)
    shop.write("Dockerfile", f"FROM {image(BASE)}\nCOPY noise /\n")
    for number in range(deploys):
        release(shop, number)
        if number % 4 == 0:
            release(shop, deploys + number, f"--name shop-pr-{number} --expires 10s")
    time.sleep(SETTLING)
    return measure(cluster)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--deploys", type=int, default=200)
    arguments = parser.parse_args()
    with Bed(arguments.programs) as one, Bed(arguments.programs) as other, ThreadPoolExecutor() as pool:
        few, many = pool.map(run, [one, other], [arguments.deploys // 10, arguments.deploys])
    for name in few:
        print(f"{name}: {few[name]:.0f} and {many[name]:.0f}, ratio {many[name] / few[name]:.2f}")


if __name__ == "__main__":
    main()
