"""Updates with the stock client end as they do on Docker, or say what they wait for."""

from functools import partial

from cluster import PROBE_IMAGE, Cluster
from stacks import create_probe, wait_served
from waiting import Load, wait

KINDS = "oci"

# While /run/stall exists, this `nft` does not finish loading the rules of a new network.
STALLING_NFT = """#!/bin/sh
rules=$(cat)
case $rules in *"table bridge skep {"*) while [ -e /run/stall ]; do touch /run/stalled; sleep 0.2; done ;; esac
printf '%s\\n' "$rules" | /usr/sbin/nft.real "$@"
"""


def wait_update(cluster: Cluster, service: str, state: str) -> None:
    wait(
        f"{service} to be {state}",
        lambda: cluster.api(f"services/{service}").get("UpdateStatus", {}).get("State") == state,
    )


def update(cluster: Cluster, options: str) -> None:
    # The request fails if the manager changes the service at the same time.
    wait("the update", lambda: cluster.docker(f"service update -d {options}"))


def test_a_broken_release_that_also_changes_a_port_is_rolled_back(cluster: Cluster) -> None:
    names = {f"port{it}": 8080 + it for it in range(8)}
    for name, port in names.items():
        create_probe(cluster, name, f"-p {port}:81 --update-failure-action rollback --rollback-monitor 1s")
    for name, port in names.items():
        cluster.tasks(name)
        update(cluster, f"--publish-add {port + 10}:82 --args 'busybox false' {name}")
    for name in names:
        wait_update(cluster, name, "rollback_completed")
        cluster.tasks(name)
        cluster.docker(f"service rm {name}")


def test_updates_that_overtake_each_other_leave_no_extra_tasks(cluster: Cluster) -> None:
    create_probe(cluster, "quick", "--update-order start-first --update-monitor 60s")
    cluster.tasks("quick")
    for version in range(4):
        update(cluster, f"--env-add VERSION={version} quick")

        def is_beside_one_other(variable: str = f"VERSION={version}") -> bool:
            tasks = cluster.api('tasks?filters={"service":["quick"]}')
            running = [it["Spec"]["ContainerSpec"]["Env"] for it in tasks if it["Status"]["State"] == "running"]
            assert len(running) == 2
            return any(variable in it for it in running)

        wait("the new version", is_beside_one_other)


def test_an_update_of_tasks_that_wait_for_a_restart_completes(cluster: Cluster) -> None:
    options = "--replicas 3 --restart-delay 1h --update-failure-action continue --update-monitor 1s"
    cluster.docker(f"service create -d --name hourly {options} {PROBE_IMAGE} busybox true")
    wait("the first run", lambda: cluster.docker("service ps hourly").count("Complete") == 3)
    update(cluster, "--env-add A=1 hourly")
    wait_update(cluster, "hourly", "completed")


def test_an_update_without_room_names_the_command_that_ends_the_wait(cluster: Cluster) -> None:
    create_probe(
        cluster, "full", "--replicas 3 --replicas-max-per-node 1 --update-order start-first --update-monitor 1s"
    )
    cluster.tasks("full")
    update(cluster, "--force full")
    remedy = "service update --update-order stop-first full"
    wait("the reason", lambda: remedy in cluster.docker("service ps --no-trunc full"))
    cluster.docker(remedy)
    cluster.tasks("full")


def test_a_job_that_cannot_run_says_why(cluster: Cluster) -> None:
    cluster.docker(f"service create -d --name idle --mode replicated-job --replicas 0 {PROBE_IMAGE} busybox true")
    remedy = "swarmctl service update --max-concurrent 2 idle"
    assert remedy in cluster.docker("service scale -d idle=2 2>&1")
    assert cluster.findings(remedy)
    cluster.manager.run(remedy)
    wait("the completions", lambda: cluster.docker("service ps idle").count("Complete") >= 2)


def test_a_stack_that_returns_to_a_rotated_secret_gets_a_warning(cluster: Cluster) -> None:
    stack = f"{{version: '3.8', services: {{db: {{image: '{PROBE_IMAGE}', secrets: [pw]}}}}, secrets: {{pw: {{external: true}}}}}}"
    cluster.manager.path("/run/rotated.yaml").write_text(stack)
    cluster.manager.run("echo a | docker secret create pw - && docker stack deploy -c /run/rotated.yaml shop")
    cluster.manager.run("echo b | swarmctl secret rotate pw -")
    assert "name: pw-v2" in cluster.docker("stack deploy -c /run/rotated.yaml shop 2>&1")


def test_a_starved_node_withdraws_a_task_while_it_is_busy_with_another_network(cluster: Cluster) -> None:
    busy = cluster.nodes[1]
    create_probe(cluster, "site", "--replicas 2 -p 8070:7000 --constraint node.hostname==node1")
    ask = partial(cluster.client.ask, busy.address, 8070)
    wait_served(ask, cluster.tasks("site"))
    busy.path("/usr/sbin/nft.new").write_text(STALLING_NFT)
    busy.run("cd /usr/sbin; cp nft nft.real; chmod +x nft.new; mv nft.new nft; touch /run/stall")
    cluster.docker("network create -d overlay slow")
    create_probe(cluster, "newcomer", f"--network slow --constraint node.hostname=={busy.name}")
    wait("the stall", busy.path("/run/stalled").exists)
    with busy.starved(0.2), Load(ask) as load:
        update(cluster, "--replicas 1 site")
        cluster.tasks("site")
        load.advance(30)
    busy.run("rm /run/stall")
    cluster.tasks("newcomer")
