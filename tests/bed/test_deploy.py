"""`swarmctl deploy` and `swarmctl stack` with real containers."""

import json
import signal
import subprocess
import textwrap
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from cluster import PROBE_IMAGE, Cluster, lines_with
from engines import require_newer_engine
from relay import SOCKET, Relay
from stacks import Shop, responders
from waiting import DEADLINE, Load, wait

KINDS = "oci"

# A deploy waits for this period after each change.
QUICK = "x-quick: &quick {update_config: {monitor: 500ms}, restart_policy: {delay: 100ms}}\n"


class Project:
    """A directory on the manager. IMAGE in its Compose file is an image with a shell."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster, self.name, self.directory = cluster, name, f"/run/projects/{name}"

    def write(self, path: str, text: str) -> Path:
        file = self.cluster.manager.path(f"{self.directory}/{path}")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def compose(self, text: str) -> None:
        self.write("compose.yaml", QUICK + textwrap.dedent(text).replace("IMAGE", PROBE_IMAGE))

    def run(self, arguments: str, code: int = 0) -> str:
        script = f"cd {self.directory}; swarmctl {arguments} 2>&1 && echo exit 0 || echo exit $?"
        output = self.cluster.manager.run(script)
        assert output.endswith(f"exit {code}"), output
        return output

    def start(self, arguments: str) -> tuple[Any, Callable[[int], str]]:
        """Starts a command in the background. Returns the process and a function that sends it a signal."""
        script = f"cd {self.directory}; echo $$; exec swarmctl {arguments} 2>&1"
        process = subprocess.Popen(
            [*self.cluster.manager.enter(), "sh", "-c", script], stdout=subprocess.PIPE, text=True
        )
        assert process.stdout
        pid = process.stdout.readline().strip()
        return process, lambda it: self.cluster.manager.run(f"kill -{int(it)} {pid}")

    def shell(self, service: str, script: str) -> str:
        return self.cluster.manager.run(f"swarmctl exec -n {self.name}_{service} -- sh -c '{script}'")

    def objects(self, kind: str) -> dict[str, Any]:
        found = self.cluster.api(f'{kind}?filters={{"label":["com.docker.stack.namespace={self.name}"]}}')
        return {it["Spec"]["Name"]: it for it in found}

    def tasks(self) -> set[str]:
        found = self.cluster.api(f'tasks?filters={{"label":["com.docker.stack.namespace={self.name}"]}}')
        return {it["ID"] for it in found}

    def versions(self) -> dict[str, Any]:
        return {
            name: it["Version"]
            for kind in ("services", "secrets", "configs")
            for name, it in self.objects(kind).items()
        }


@pytest.fixture
def project(cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[Project]:
    project = Project(cluster, request.node.originalname.split("_")[-1])
    yield project
    cluster.manager.run(f"swarmctl stack rm {project.name}", check=False)


def test_the_shop_of_docker_is_adopted_without_a_restart_and_then_updated_without_a_failed_request(
    cluster: Cluster,
) -> None:
    shop, project = Shop(cluster), Project(cluster, "shop")
    cluster.manager.run(f"mkdir -p /run/projects; cp -r {Shop.file.parent} {project.directory}")
    cluster.manager.run(f"rm {project.directory}/compose.override.yaml")
    shop.call(cluster.manager, "/orders", "honey")
    tasks, versions = project.tasks(), project.versions()
    assert len(lines_with(project.run("deploy"), "keep +service")) == 4
    assert "shop is up to date" in project.run("deploy")
    assert (project.tasks(), project.versions()) == (tasks, versions)

    project.write("app.py", (Shop.file.parent / "app.py").read_text() + "# changed\n")
    plan = project.run("deploy --dry-run")
    assert lines_with(plan, "create", "shop_app-v2") and lines_with(plan, "update", "shop_app", "configs"), plan
    assert project.versions() == versions
    with Load(lambda: shop.call(cluster.manager, "/orders")):
        assert "shop runs revision 2" in project.run("deploy")
    assert len(project.tasks() - tasks) == 2
    assert lines_with(cluster.docker("stack ls"), "shop", "4")
    assert lines_with(project.run("stack ls"), "shop", "4", "6/6", "2", "done")
    assert lines_with(project.run("stack ps shop"), "shop_db.1", "Running")
    assert lines_with(project.run("stack logs shop"), "shop_db.1", "ready to accept")

    assert "These volumes stay: shop_orders" in project.run("stack rm shop")
    # Docker has created this config, so it looks like an external one.
    assert set(project.versions()) == {"shop_nginx"}
    assert "shop_" not in cluster.docker("network ls")
    project.run("deploy")
    assert "honey" in json.dumps(wait("the orders", lambda: shop.call(cluster.manager, "/orders")))
    project.run("stack rm shop")


def test_an_adopted_service_keeps_its_directory_and_gets_ignored_settings_when_forced(project: Project) -> None:
    if project.cluster.manager.has_engine:
        require_newer_engine("the creation of a mount's source")
    project.write("data/kept", "honey")
    file = """
        version: "3.8"
        services:
          app:
            image: IMAGE
            container_name: other-name
            tmpfs: /scratch
            restart: "no"
            environment: {B: 1.0, A: ""}
            extra_hosts: ["b:192.0.2.2", "a:192.0.2.1"]
            ports: [8101:1/udp, 8100:2]
            ulimits: {nofile: 1000}
            cap_drop: [net_raw]
            stop_grace_period: 1s
            logging: {options: {max-size: 1m}}
            volumes: [./data:/data, "named:/named/", /anonymous, {type: tmpfs, target: /memory}]
            secrets: [key]
            deploy:
              update_config: {monitor: 500ms, order: start-first}
              resources: {limits: {cpus: "0.5", memory: 200M}}
              placement: {constraints: [node.hostname == node1]}
        volumes: {named: }
        secrets: {key: {file: data/kept}}
    """
    project.compose(file)
    project.cluster.docker(f"stack deploy -c {project.directory}/compose.yaml {project.name}")
    [task] = project.cluster.tasks(f"{project.name}_app")
    for _ in range(2):
        assert "keeps running without the settings" in project.run("deploy")
        assert project.tasks() == {task.id}
    project.run("deploy --force")
    assert "/scratch" in project.shell("app", "cat /proc/mounts")
    project.shell("app", "echo more >>/data/kept")
    assert project.cluster.manager.path(f"{project.directory}/data/kept").read_text() == "honeymore\n"


def test_conditions_and_steps_give_the_start_its_order(project: Project) -> None:
    if project.cluster.manager.has_engine:
        require_newer_engine("start_interval")
    file = """
        x-log: &log {image: IMAGE, volumes: [log:/log], stop_grace_period: 0s, deploy: *quick}
        services:
          db:
            <<: *log
            command: sh -c 'sleep 1; echo db >>/log/order; exec sleep 1000'
            healthcheck: {test: grep db /log/order, interval: 200ms, start_period: 1m, start_interval: 200ms}
          seed:
            <<: *log
            deploy: {}
            command: sh -c 'sleep 0.5; echo seed >>/log/order'
            depends_on: {db: {condition: service_healthy}}
          app:
            <<: *log
            environment: {VERSION: "1"}
            command: sh -c 'echo app$$VERSION >>/log/order; exec sleep 1000'
            depends_on: {seed: {condition: service_completed_successfully}}
            pre_start:
              - command: sh -c 'sleep 0.5; echo migrate$$VERSION >>/log/order; test ! -e /log/broken'
              - {command: sh -c 'echo $$STEP >>/log/order', environment: {STEP: second}}
        volumes: {log: }
    """

    def log() -> list[str]:
        return project.shell("db", "cat /log/order; echo db >/log/order").split()[1:]

    project.compose(file)
    project.run("deploy")
    assert log() == ["seed", "migrate1", "second", "app1"]
    project.run("deploy")
    assert log() == []

    project.shell("db", "echo >/log/broken")
    project.compose(file.replace('"1"', '"2"'))
    assert lines_with(project.run("deploy", 4), "Not changed", "order_app")
    assert log() == ["migrate2"]
    project.shell("db", "rm /log/broken")
    project.run("deploy")
    assert log() == ["migrate2", "second", "app2"]

    assert "does not undo migrations" in project.run("stack rollback order")
    assert log() == ["app1"]


def test_the_log_is_printed_and_the_exit_code_fails_also_after_a_rollback(project: Project) -> None:
    file = """
        services:
          app:
            image: IMAGE
            command: sh -c 'exec sleep 1000'
            stop_grace_period: 0s
            deploy: {update_config: {monitor: 2s, failure_action: rollback}, rollback_config: {monitor: 500ms}}
    """
    project.compose(file)
    project.run("deploy")
    project.compose(file.replace("exec sleep 1000", "echo no hive found >&2; exit 3"))
    output = project.run("deploy", 4)
    assert "  no hive found" in output and "rolled back" in output, output
    assert lines_with(project.run("stack history rollback"), "2", "failed")
    project.compose(file)
    assert lines_with(project.run("deploy"), "keep +service")

    project.compose(
        "services: {app: {image: IMAGE, stop_grace_period: 0s}, new: {image: IMAGE-missing, deploy: *quick}}"
    )
    assert "No service was changed" in project.run("deploy", 4)
    assert "fail repeatedly" in project.run("deploy --no-preflight", 4)


def test_the_service_sees_only_the_files_of_the_user_as_uploads(project: Project) -> None:
    project.write("site/index.html", "honey")
    project.write("site/deep/empty", "")
    project.write("site/run.sh", "#!/bin/sh\necho ran").chmod(0o755)
    project.write("key.pem", "private").chmod(0o600)
    project.compose("""
        services:
          app:
            image: IMAGE
            volumes: [./site:/usr/share:ro, ./site:/etc:ro, ./key.pem:/key.pem:ro]
            ports: ["127.0.0.1:8102:7000"]
            deploy: *quick
    """)
    assert "warning" not in project.run("deploy")
    assert lines_with(project.run("service ls"), "uploads_app", "127.0.0.1:8102->7000/tcp")
    script = "cat /etc/index.html /key.pem /etc/deep/empty; /etc/run.sh; test ! -e /etc/passwd"
    assert project.shell("app", script) == "honeyprivateran"
    assert list(project.objects("secrets")) == ["uploads_key.pem"]


def test_the_history_keeps_what_it_needs_of_the_versions(project: Project) -> None:
    project.cluster.manager.run(
        "echo own | docker secret create --label com.docker.stack.namespace=versions versions_own -"
    )
    project.compose("""
        services: {app: {image: IMAGE, secrets: [key], configs: [text], stop_grace_period: 0s, deploy: *quick}}
        secrets: {key: {file: value}}
        configs: {text: {file: value}}
    """)
    for number in range(1, 13):
        project.write("value", f"{number} ")
        project.run("deploy --detach")
    assert set(project.objects("secrets")) == {"versions_own", *(f"versions_key-v{it}" for it in range(3, 13))}
    assert set(project.objects("configs")) == {f"versions_text-v{it}" for it in range(3, 13)}
    assert "has no revision 2" in project.run("stack rollback versions --to 2", 1)
    project.run("stack rollback versions --to 3")
    assert project.shell("app", "cat /run/secrets/key /text") == "3 3"
    project.write("value", "7 ")
    assert not lines_with(project.run("deploy"), "create")
    assert project.shell("app", "cat /run/secrets/key /text") == "7 7"


def test_the_removal_of_a_stack_keeps_a_secret_that_is_external(project: Project) -> None:
    project.cluster.manager.run(
        "printf honey | swarmctl secret create --label com.docker.stack.namespace=external external_password -"
    )
    project.write("value", "wax")
    project.compose("""
        services: {app: {image: IMAGE, secrets: [key, password], stop_grace_period: 0s, deploy: *quick}}
        secrets: {key: {file: value}, password: {external: true, name: external_password}}
    """)
    project.run("deploy")
    for command in "stack rm", "stack rm --volumes --yes":
        output = project.run(command)
        assert set(project.objects("secrets")) == {"external_password"}
        assert "swarmctl secret rm external_password" in output
    project.run("deploy")
    assert project.shell("app", "cat /run/secrets/password") == "honey"
    project.run("stack rm")
    project.run("secret rm external_password")
    assert not project.objects("secrets")


def test_a_missing_service_goes_only_with_prune(project: Project) -> None:
    service = "{image: IMAGE, volumes: [data:/data], stop_grace_period: 0s, deploy: *quick}"
    project.compose(f"services: {{old: {service}, tool: {{image: IMAGE, profiles: [tools]}}}}\nvolumes: {{data: }}")
    project.run("deploy --profile tools --detach")
    project.cluster.tasks("prune_old")
    project.shell("old", "echo honey >/data/file")
    project.compose(f"services: {{new: {service}, tool: {{image: IMAGE, profiles: [tools]}}}}\nvolumes: {{data: }}")
    # Two databases on one volume would destroy it.
    assert lines_with(project.run("deploy", 1), "prune_new", "prune_old", "prune_data", "prune")
    assert set(project.objects("services")) == {"prune_old", "prune_tool"}
    project.run("deploy --prune")
    assert set(project.objects("services")) == {"prune_new", "prune_tool"}
    assert project.shell("new", "cat /data/file") == "honey"
    assert "both write to the volume" in project.run("stack rollback prune", 1)

    project.compose(f"services: {{reader: {service.replace(':/data', ':/data:ro')}}}\nvolumes: {{data: }}")
    assert "--prune removes it" in project.run("deploy")
    assert set(project.objects("services")) == {"prune_new", "prune_reader", "prune_tool"}


def test_the_plan_warns_before_a_service_starts_without_its_data(project: Project) -> None:
    file = """
        services:
          db: {image: IMAGE, volumes: [rows:/data], secrets: [key], deploy: {<<: *quick, replicas: 1}}
        volumes: {rows: }
        secrets: {key: {file: compose.yaml}}
    """
    project.compose(file)
    project.run("deploy")
    project.compose(file.replace("rows", "other"))
    assert lines_with(project.run("deploy --dry-run"), "warning", "data_other", "data_rows")
    project.compose(file.replace("replicas: 1", "replicas: 3"))
    assert "warning" not in project.run("deploy --dry-run")
    project.compose(file.replace("replicas: 1", "replicas: 3, placement: {max_replicas_per_node: 1}"))
    assert lines_with(project.run("deploy --dry-run"), "warning", "data_db", "its own copy of data_rows")


def test_a_deploy_after_a_rejection_does_not_wait_for_the_next_restart(project: Project) -> None:
    project.compose("""
        services:
          app:
            image: IMAGE
            volumes: [{type: bind, source: /run/later, target: /later, bind: {create_host_path: false}}]
            deploy:
              update_config: {monitor: 500ms}
              restart_policy: {delay: 1h}
              placement: {constraints: [node.role == manager]}
    """)
    assert "stack rollback" not in project.run("deploy --no-preflight --timeout 3s", 4)
    project.cluster.manager.run("mkdir /run/later")
    assert lines_with(project.run("deploy --timeout 30s"), "another attempt")


def test_nothing_changes_if_the_cluster_has_conflicts(project: Project) -> None:
    project.cluster.docker(f"service create -d --replicas 0 --name conflicts_b -p 8103:1 {PROBE_IMAGE}")
    project.compose("""
        services:
          a: {image: IMAGE, ports: [8103:1], networks: [outer, inner], secrets: [key]}
          b: {image: IMAGE}
          c: {image: IMAGE, ports: [8103:1]}
        networks: {outer: {external: true}, inner: }
        secrets: {key: {external: true}}
    """)
    output = project.run("deploy", 1)
    for words in ["network create outer"], ["secret create key"], ["conflicts_b", "outside"], ["8103"]:
        assert lines_with(output, *words), output
    assert not project.versions() and "conflicts_" not in project.cluster.docker("network ls")


def test_a_port_goes_from_one_service_to_another_in_one_move(project: Project) -> None:
    def deploy(owner: str, version: int) -> None:
        settings = {name: f"environment: [V={version}], stop_grace_period: 0s" for name in "ab"}
        settings[owner] += ", ports: [8109:7000]"
        services = ", ".join(f"{name}: {{image: IMAGE, deploy: *quick, {settings[name]}}}" for name in settings)
        project.compose(f"services: {{{services}}}")
        project.run("deploy")
        stored = project.objects("services")
        assert [name for name in stored if stored[name]["Endpoint"].get("Ports")] == [f"move_{owner}"]
        wait("the port", lambda: project.cluster.client.reaches(project.cluster.manager.address, 8109))

    for version, owner in enumerate("bab"):
        deploy(owner, version)


def test_two_deploys_do_not_interleave_and_a_stopped_one_loses_its_lock(project: Project) -> None:
    file = """
        services:
          first: {image: IMAGE, healthcheck: {test: test -e /go, interval: 200ms, retries: 10000}, deploy: *quick}
          second: {image: IMAGE, depends_on: {first: {condition: service_healthy}}, labels: [by=one], deploy: *quick}
    """
    project.compose(file)
    interrupted, kill = project.start("deploy")
    wait("the first service", lambda: project.objects("services"))
    assert "is changing the stack lock" in project.run("deploy", 1)
    kill(signal.SIGINT)
    assert "repeat the command" in interrupted.communicate(timeout=DEADLINE)[0]

    stopped, kill = project.start("deploy")
    assert "has locked" not in next(it for it in stopped.stdout if "0 out of 1" in it or "has locked" in it)
    kill(signal.SIGSTOP)
    try:
        wait("the file", lambda: project.shell("first", "echo >/go; echo done"))
        project.compose(file.replace("by=one", "by=two"))
        assert "lock runs revision 2" in project.run("deploy")
    finally:
        kill(signal.SIGCONT)
        # nsenter stops together with its child.
        stopped.send_signal(signal.SIGCONT)
    assert "has taken over" in stopped.communicate(timeout=DEADLINE)[0]
    assert project.objects("services")["lock_second"]["Spec"]["TaskTemplate"]["ContainerSpec"]["Labels"]["by"] == "two"


def test_no_deploy_starts_a_scheduled_job_and_a_rollback_restores_its_schedule(project: Project) -> None:
    def deploy(schedule: str, flags: str = "") -> None:
        project.compose(f"""
            services:
              backup:
                image: IMAGE
                command: sleep 0
                deploy: {{mode: replicated-job, labels: {{skep.schedule: "{schedule}"}}}}
        """)
        project.run(f"deploy {flags}")

    deploy("@every 1000h")
    deploy("@every 1000h", "--force")
    deploy("@every 2000h")
    project.run(f"stack rollback {project.name}")
    assert project.objects("services")[f"{project.name}_backup"]["Spec"]["Labels"]["skep.schedule"] == "@every 1000h"
    assert not project.tasks()


def test_a_release_that_crashes_has_had_traffic_only_on_the_canary(project: Project) -> None:
    def release(name: str, monitor: str, check: str = "nc 127.0.0.1 7000 </dev/null", interval: str = "1s") -> None:
        project.compose(f"""
            services:
              web:
                image: IMAGE
                command: [sh, -c, "TASK={name}-$$(hostname) exec python3 -S /probe.py"]
                ports: ["8070:7000"]
                healthcheck: {{test: "busybox {check}", interval: {interval}, start_period: 1m}}
                deploy: {{replicas: 4, rollback_config: {{monitor: 500ms}}, update_config: {{monitor: {monitor}}}}}
        """)

    cluster = project.cluster
    ask = partial(cluster.client.ask, cluster.manager.address, 8070)
    release("first", "500ms")
    project.run("deploy")
    old = project.tasks()

    release("bad", "1h")
    deploy, _ = project.start("deploy")
    try:
        tasks = 'tasks?filters={"service":["canary_web"]}'
        wait("a parked task", lambda: any("canary" in task["Status"]["Message"] for task in cluster.api(tasks)))
        wait("the canary", lambda: ask().task.startswith("bad"), pause=0)
        [canary] = {task for task in responders(ask) | responders(ask) if task.startswith("bad")}
        assert len(project.tasks() - old) == 2
        [victim] = [task for task in cluster.tasks("canary_web", 5) if canary.endswith(task.id)]
        victim.node.run(f"kill -KILL {victim.proc.name}")
        assert "rolled back" in deploy.communicate(timeout=DEADLINE)[0]
    finally:
        deploy.kill()
    assert {task.id for task in cluster.tasks("canary_web")} == old

    # This check passes once.
    release("brief", "1h", check="mkdir /once", interval="10s")
    assert "passed an early health check" in project.run("deploy", code=4)
    assert {task.id for task in cluster.tasks("canary_web")} == old

    release("good", "1s")
    with Load(ask):
        project.run("deploy")
    assert all(task.startswith("good") for task in responders(ask))


def test_a_deploy_makes_no_more_calls(project: Project) -> None:
    """The limits are a tenth above the present numbers. With `--detach`, these do not depend on the speed of tasks."""
    project.write("password", "beeswax")
    project.compose("""
        services:
          web: {image: IMAGE, environment: [ROUND=$ROUND], deploy: *quick}
          db: {image: IMAGE, volumes: ["data:/data"], secrets: [password], deploy: *quick}
        volumes: {data: }
        secrets: {password: {file: password}}
    """)

    def calls(round_: int, flags: str = "") -> int:
        project.write(".env", f"ROUND={round_}")
        with Relay(project.cluster.manager) as relay:
            start = time.monotonic()
            project.run(f"--socket {SOCKET} deploy {flags}")
            # A deploy renews its lock every two seconds.
            return relay.calls - int(time.monotonic() - start) // 2

    calls(1)
    changed = calls(2, "--detach")
    calls(2)
    unchanged = calls(2, "--detach")
    print(f"calls of a changed deploy: {changed}; of an unchanged one: {unchanged}")
    assert changed <= 58 * 1.1 and unchanged <= 17 * 1.1
