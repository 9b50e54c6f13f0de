"""The keys and values that Compose accepts, and that Skep refuses or warns about."""

from dataclasses import dataclass, field

from .case import Case, Json, mounts, volumes
from .probes import Probe, Stage, deploys, refuses

GPU = {"capabilities": ["gpu"], "count": 1, "options": {"a": "b"}}


@dataclass
class Notice:
    # The text of the manual.
    text: str
    service: Json
    # The keys, relative to a service, that get the message with any value. The default is all keys of `service`.
    keys: str = ""
    # If only a value gets a message: the value as the manual names it, and a pattern of the message.
    value: tuple[str, str] | None = None
    top: Json = field(default_factory=dict)

    def paths(self) -> list[str]:
        return self.keys.split() or ([] if self.value else list(self.service))

    def patterns(self, verdict: str) -> list[str]:
        return [self.value[1]] if self.value else [f"`{path.split('.')[-1]}` {verdict}" for path in self.paths()]


WARNED = {
    "development": Notice(
        "They are for `docker compose` on one machine.",
        {"develop": {"watch": [{"path": ".", "action": "restart"}]}, "attach": True},
    ),
    "pulls": Notice(
        "A node checks the tag at each start of a task.", {"pull_policy": "always", "pull_refresh_after": "1h"}
    ),
    "namespaces": Notice(
        "A task shares no namespace or control group.",
        {"ipc": "host", "pid": "host", "uts": "host", "userns_mode": "host", "cgroup": "host", "cgroup_parent": "a"},
    ),
    "addresses": Notice(
        "The cluster assigns these addresses.",
        {
            "mac_address": "02:00:00:00:00:01",
            "networks": {
                "default": {
                    "ipv6_address": "fd00::5",
                    "link_local_ips": ["169.254.7.7"],
                    "mac_address": "02:00:00:00:00:01",
                }
            },
        },
        "mac_address networks.*.ipv6_address networks.*.link_local_ips networks.*.mac_address",
    ),
    "processors": Notice(
        "Use `cpus`.",
        {"cpu_count": 1, "cpu_percent": 50, "cpu_period": 1000, "cpu_quota": 1000, "cpu_shares": 2, "cpuset": "0"},
    ),
    "external-links": Notice("Put both services into an external network.", {"external_links": ["db"]}),
    "restart-of-dependents": Notice(
        "Tasks reach a replaced dependency by the same name.",
        {"depends_on": {"other": {"condition": "service_started", "restart": True}}},
        "depends_on.*.restart",
    ),
    "container": Notice(
        "A task has no such setting.",
        {
            "annotations": {"a": "b"},
            "blkio_config": {"weight": 100},
            "cpu_rt_period": 1000,
            "cpu_rt_runtime": 100,
            "device_cgroup_rules": ["c 1:3 r"],
            "domainname": "example",
            "oom_kill_disable": True,
            "storage_opt": {"size": "1G"},
        },
    ),
    "interfaces": Notice(
        "The node names and orders the interfaces.",
        {"networks": {"default": {"interface_name": "lan", "priority": 1, "gw_priority": 1}}},
        "networks.*.interface_name networks.*.priority networks.*.gw_priority",
    ),
    "options": Notice(
        "A task has no such setting.",
        mounts(
            {"type": "volume", "source": "data", "target": "/store", "volume": {"labels": {"a": "b"}}},
            credential_spec={"config": "spec"},
            gpus=[GPU],
            deploy={"resources": {"reservations": {"devices": [GPU]}}},
        ),
        "volumes.volume.labels credential_spec.config gpus.options deploy.resources.reservations.devices.options",
        top=volumes("data"),
    ),
    "builds": Notice(
        "Not all builders have them.",
        {
            "image": None,
            "build": {
                "dockerfile_inline": "FROM scratch",
                "ulimits": {"nofile": 100},
                "privileged": True,
                "entitlements": ["network.host"],
                "isolation": "default",
                "provenance": "true",
                "sbom": "true",
                "no_cache_filter": ["a"],
                "secrets": [{"source": "token", "uid": "7", "gid": "8", "mode": "0400"}],
            },
        },
        "build.ulimits build.privileged build.entitlements build.isolation build.provenance build.sbom "
        "build.no_cache_filter build.secrets.uid build.secrets.gid build.secrets.mode",
        top={"secrets": {"token": {"environment": "PROJECT"}}},
    ),
    "range-of-ports": Notice(
        "The service gets the first port.",
        {"ports": ["8200-8209:80"]},
        value=("a range of published `ports` for one target", "first port of this range"),
    ),
}

REFUSED = {
    "volumes-from": Notice("Name the same volumes in both services.", {"volumes_from": ["other"]}),
    "privileged-hook": Notice(
        "A hook has the privileges of its container. Give it `user: root`, or the service `cap_add`.",
        {"post_start": [{"command": ["true"], "privileged": True}]},
        value=("`post_start` or `pre_stop` with `privileged: true`", "privileges of its container"),
    ),
    "runtime": Notice("Each node chooses its runtime. Only `runc` is accepted.", {"runtime": "nvidia"}),
    "providers": Notice(
        "Run it as a service with an image.",
        {"provider": {"type": "cloud"}, "models": ["model"]},
        top={"models": {"model": {"model": "ai/small"}}},
    ),
    "api-socket": Notice("Mount `/var/run/docker.sock` instead.", {"use_api_socket": True}),
    "step-per-replica": Notice(
        "A step runs once for all replicas.",
        {"pre_start": [{"command": ["true"], "per_replica": True}]},
        value=("`pre_start.per_replica: true`", "once for all replicas"),
    ),
    "mounted-image": Notice(
        "Copy the files into the image of the service.",
        mounts({"type": "image", "source": "${IMAGE}", "target": "/other", "image": {"subpath": "data"}}),
        "volumes.image",
        value=("`volumes` with `type: image`", "cannot mount an image"),
    ),
    "no-network": Notice(
        "Use a network with `internal: true`.",
        {"network_mode": "none"},
        value=("`network_mode: none`", "always has a network"),
    ),
    "network-of-a-container": Notice(
        "Use `service:NAME`.",
        {"network_mode": "container:other"},
        value=("`network_mode: container:NAME`", r"compose\.yaml:\d+: .*network"),
    ),
    "no-ipv4": Notice(
        "A network of a cluster needs IPv4.",
        {},
        value=("`enable_ipv4: false`", "needs IPv4"),
        top={"networks": {"default": {"enable_ipv4": False, "enable_ipv6": True}}},
    ),
}

NOTICES = {f"warns-{name}": it for name, it in WARNED.items()} | {f"refuses-{name}": it for name, it in REFUSED.items()}
CASES = {name: Case({"app": it.service, "other": {}}, top=it.top, last=Stage.PLAN) for name, it in NOTICES.items()}
# The result of each case on Skep.
PROBES: dict[str, list[Probe]] = {
    **{f"warns-{name}": [deploys(*it.patterns("has no effect"))] for name, it in WARNED.items()},
    **{f"refuses-{name}": [refuses(*it.patterns("is not supported"))] for name, it in REFUSED.items()},
}
