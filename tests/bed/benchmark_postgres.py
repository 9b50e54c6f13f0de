"""Measures the PostgreSQL recipe beside the same programs directly on the same servers, and the size of a backup.

The direct candidate has the files and the settings of the recipe, but uses the servers' own network and no container.
The candidates take turns in each round, so that other load on the machine affects them equally.
"""

import argparse
import re
import shlex
import statistics
from pathlib import Path

import postgres_image
from cluster import Cluster, Node
from postgres import DATABASE, PASSWORD, USER, Project, Storage
from servers import Bed
from waiting import DEADLINE, wait

LIMIT = 20 * DEADLINE
ROOT = "/var/lib/direct"
HAPROXY = f"{ROOT}/etc/haproxy/haproxy.cfg"
# PostgreSQL has the usual port of the server.
DIRECT_PORT = 6432


def start_directly(cluster: Cluster, shop: Project) -> None:
    """Runs etcd, Patroni and HAProxy on each server, in a copy of the root directory of a member."""
    for node, task in zip(cluster.nodes, cluster.tasks("shop_postgres-member"), strict=True):
        entries = [entry.split("=", 1) for entry in (task.proc / "environ").read_text().split("\0") if entry]
        variables = dict(entries) | {"POSTGRES_S3_URL": f"https://{shop.storage.address}/backups/direct"}
        source = f"/proc/{task.proc.name}/root"
        node.run(f"cp -ax {source}/ {ROOT}; cp -rL {source}/run/secrets {ROOT}/run; chmod 1777 {ROOT}/tmp")
        node.run(f"mount --rbind /dev {ROOT}/dev; mount -t proc proc {ROOT}/proc; mount -t tmpfs tmpfs {ROOT}/dev/shm")
        node.run(f"sed -i 's/bind :5432/bind :{DIRECT_PORT}/; s/init-addr none//; s/resolvers skep res/res/' {HAPROXY}")
        hosts = [f"{peer.address} postgres-member-{peer.number} postgres-etcd-{peer.number}" for peer in cluster.nodes]
        node.path(f"{ROOT}/etc/hosts").write_text("\n".join([*hosts, "127.0.0.1 localhost postgres-etcd\n"]))
        for name in "etcd", "member", "proxy":
            start(node, name, variables)


def start(node: Node, name: str, variables: dict[str, str]) -> None:
    command = ["chroot", "--userspec=postgres:postgres", ROOT, "env", *map("=".join, variables.items()), "recipe", name]
    node.path(f"/run/{name}.sh").write_text(f"hostname postgres-{name}-{node.number}\nexec {shlex.join(command)}\n")
    node.start(f"direct-{name}", f"unshare --uts sh /run/{name}.sh")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--scale", type=int, default=70, help="the size in units of 15 MiB")
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--seconds", type=int, default=30)
    options = parser.parse_args()
    postgres_image.build()
    with Bed(options.programs.resolve()) as bed:
        cluster = Cluster(bed, "oci").start()
        shop = Project(cluster.manager, cluster.nodes, Storage(bed))
        del shop.overrides["postgres-primary"]["ports"]
        shop.deploy()
        start_directly(cluster, shop)

        def directly(command: list[str], seconds: float) -> str:
            # The virtual IP of the recipe spreads the clients over all proxies too.
            hosts = ",".join(node.address for node in cluster.nodes)
            login = [f"PGHOST={hosts}", f"PGPORT={DIRECT_PORT}", "PGLOADBALANCEHOSTS=random", f"PGUSER={USER}"]
            login += [f"PGDATABASE={DATABASE}", f"PGPASSWORD={PASSWORD}", "PATH=/usr/lib/postgresql/17/bin"]
            return cluster.manager.run(shlex.join(["chroot", ROOT, "env", *login, *command]), seconds=seconds)

        replicas = ["psql", "-XAtc", "SELECT count(*) FROM pg_stat_replication"]
        wait("the direct replicas", lambda: directly(replicas, DEADLINE) == "2", pause=1)
        candidates = {"recipe": shop.client, "direct": directly}
        for client in candidates.values():
            client(["pgbench", "--initialize", "--init-steps=dtGvp", f"--scale={options.scale}"], LIMIT)

        primary = f"swarmctl exec -n postgres-member.{shop.primary()} --"
        shop.run(f"{primary} recipe backup", seconds=LIMIT)
        shop.run(f"{primary} pgbackrest --stanza=shop --type=full backup", seconds=LIMIT)
        full = shop.backups()[-1]["info"]["repository"]["delta"]
        shop.sql(f"UPDATE pgbench_accounts SET abalance = 1 + aid WHERE aid <= {options.scale * 1000}")
        shop.run("swarmctl service run shop_postgres-backup", seconds=LIMIT)
        incremental = shop.backups()[-1]["info"]["repository"]["delta"]

        rates: dict[str, list[float]] = {name: [] for name in candidates}
        for number in range(options.rounds):
            for name in sorted(candidates, reverse=number % 2 == 1):
                report = candidates[name](["pgbench", "--client=8", f"--time={options.seconds}"], LIMIT)
                rates[name].append(float(re.findall(r"tps = (\S+)", report)[0]))
    for name, values in rates.items():
        print(f"{name}: {statistics.median(values):.0f} transactions a second ({min(values):.0f} to {max(values):.0f})")
    print(f"ratio: {statistics.median(rates['recipe']) / statistics.median(rates['direct']):.2f}; the target is 0.9")
    share = f"{incremental} of {full} bytes, {incremental / full:.1%}"
    print(f"backup after a change of 1% of the rows: {share}; the target is 5%")


if __name__ == "__main__":
    main()
