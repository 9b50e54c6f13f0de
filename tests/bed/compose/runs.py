"""Cases about health, restarts, and how often a command runs."""

from .case import Case, Json, check, mounts, serves_after, shell, volumes
from .probes import Stage, ended, running, sees

FIRST_STOP = "grep -m1 stopping /store/hooks"
COUNT = "wc -l </store/runs"
RECORD = "echo >>/store/runs"
# The health check leaves a line for each of its runs.
CHECKS = "$(cat /dev/shm/checks 2>/dev/null | wc -l)"


def one_shot(**keys: object) -> Json:
    return mounts("data:/store", command=shell(RECORD), restart=None) | keys


def counted(job: Json, shows: dict[Stage, str], **keys: object) -> Case:
    services = {"job": job, "app": mounts("data:/store", **keys)}
    return Case(services, [ended("job"), sees("app", COUNT, shows)], volumes("data"))


def hook(event: str) -> Json:
    command = shell("echo $EVENT-$(id -u)-$(basename $PWD) >>/store/hooks")
    return {
        "command": command,
        "environment": {"EVENT": event},
        "user": "0",
        "working_dir": "/tmp",
        "privileged": False,
    }


WITH_EACH_DEPLOY = {Stage.START: "1", Stage.CHANGE: "2", Stage.REDEPLOY: "3"}

CASES = {
    "changed-one-shot": counted(one_shot(), WITH_EACH_DEPLOY),
    "unchanged-one-shot": counted(one_shot(environment={"RELEASE": "1"}), WITH_EACH_DEPLOY),
    "one-shot-on-failure": counted(one_shot(restart="on-failure"), WITH_EACH_DEPLOY),
    "awaited-one-shot": counted(
        one_shot(), WITH_EACH_DEPLOY, depends_on={"job": {"condition": "service_completed_successfully"}}
    ),
    "retried-one-shot": Case(
        {
            "job": one_shot(command=shell(f"{RECORD}; test $({COUNT}) = 2"), restart="on-failure:5"),
            "app": mounts("data:/store"),
        },
        [ended("job"), sees("app", COUNT, "2")],
        volumes("data"),
        last=Stage.START,
    ),
    "crash-without-restart": Case({"app": {"restart": None}}, [running("app", until=Stage.START)], last=Stage.CRASH),
    "reboot-without-restart": Case(
        {"app": {"restart": None}, "other": {"restart": "unless-stopped"}},
        [running("app", until=Stage.CHANGE)],
        last=Stage.REBOOT,
        crashes=["other"],
    ),
    "slow-first-start": Case(
        {
            "db": mounts(
                "data:/store",
                command=serves_after(f"{RECORD}; until [ {CHECKS} -gt 4 ]; do sleep 1; done; touch /store/ready"),
                healthcheck=check("echo >>/dev/shm/checks; test -e /store/ready", retries=1),
            )
        },
        [sees("db", COUNT, "1")],
        volumes("data"),
        last=Stage.START,
    ),
    "turns-unhealthy": Case(
        {
            "app": mounts(
                "data:/store",
                command=serves_after(RECORD),
                healthcheck=check(f"echo >>/dev/shm/checks; [ {CHECKS} -lt 9 ] || [ $({COUNT}) -gt 1 ]", retries=1),
            )
        },
        [running("app", state="unhealthy"), sees("app", COUNT, "1")],
        volumes("data"),
        last=Stage.START,
    ),
    "hooks": Case(
        {"app": mounts("data:/store", post_start=[hook("started")], pre_stop=[hook("stopping")])},
        [
            sees("app", "head -n1 /store/hooks", "started-0-tmp"),
            sees("app", FIRST_STOP, {Stage.START: "", Stage.REDEPLOY: "stopping-0-tmp"}),
        ],
        volumes("data"),
    ),
    "order-of-the-start": Case(
        {
            "db": mounts(
                "data:/store",
                healthcheck=check(f"echo >>/dev/shm/checks; [ {CHECKS} -gt 1 ] && touch /store/healthy")
                | {"timeout": "20s", "start_period": "1m", "start_interval": "1s"},
            ),
            "app": mounts(
                "data:/store",
                command=serves_after("ls /store >/dev/shm/found"),
                depends_on={
                    "db": {"condition": "service_healthy"},
                    "optional": {"condition": "service_started", "required": False},
                },
                pre_start=[
                    {
                        "command": shell("touch /store/$STEP-$(id -u)-$(basename $PWD)"),
                        "image": "${IMAGE}",
                        "environment": {"STEP": "step"},
                        "user": "0",
                        "working_dir": "/tmp",
                        "privileged": False,
                    }
                ],
            ),
            "optional": {"profiles": ["other"]},
            "unchecked": {"image": "${IMAGE_WITH_FAILING_CHECK}", "healthcheck": {"disable": True}},
        },
        [sees("app", "cat /dev/shm/found", "healthy step-0-tmp"), ended("optional")],
        volumes("data"),
        last=Stage.START,
    ),
}
