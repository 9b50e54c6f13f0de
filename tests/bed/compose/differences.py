"""The deliberate differences between Skep and Compose."""

from typing import NamedTuple

from .data import LINES
from .probes import Probe, Stage, deploys, keeps, port, refuses, running, sees
from .runs import COUNT, FIRST_STOP
from .settings import NOATIME


class Difference(NamedTuple):
    # The manual has these two texts.
    subject: str
    text: str
    # The probes that replace those of a case on Skep.
    cases: dict[str, list[Probe]]


DIFFERENCES = [
    Difference(
        "an anonymous volume, or `VOLUME` of an image",
        "It also survives `stack rm` and a new deploy. Compose starts with an empty one, which looks like lost data.",
        {name: [keeps(LINES, "app")] for name in ("anonymous-volume", "image-volume")},
    ),
    Difference(
        "a volume that a renamed service or project still writes to",
        "The second writer does not start, because two databases on one volume destroy it.",
        {
            "renamed-project": [refuses("fixed-one"), running("db", 0)],
            "renamed-service": [refuses("fixed-two"), running("db", 0)],
        },
    ),
    Difference(
        "a service that has exited with 0",
        "A later deploy runs it again only if it has changed, because an unchanged file changes nothing.",
        {"unchanged-one-shot": [sees("app", COUNT, {Stage.START: "1", Stage.REDEPLOY: "2"})]},
    ),
    Difference(
        "no `restart`",
        "A task returns after a crash or a reboot, because nobody watches a server to start it by hand.",
        {name: [running("app")] for name in ("crash-without-restart", "reboot-without-restart")},
    ),
    Difference(
        "`healthcheck`",
        "A task that was healthy and turns unhealthy is replaced, so that the service recovers by itself.",
        {"turns-unhealthy": [running("app"), sees("app", COUNT, "2")]},
    ),
    Difference(
        "`pre_stop`",
        "It also runs before an update. Compose runs it for `stop` and `down`, but not when it recreates a container.",
        {"hooks": [sees("app", FIRST_STOP, {Stage.START: "", Stage.CHANGE: "stopping-0-tmp"})]},
    ),
    Difference(
        "a name that two stacks have in the `networks` of a service",
        "It resolves to the service in the same stack, and the deploy warns. Under Compose, the network names decide.",
        {
            "same-name-in-two-stacks": [
                deploys(r"\bdb\b"),
                sees("web", "wget -qO- http://db/", "same-name-in-two-stacks/db"),
            ]
        },
    ),
    Difference(
        "one number in the `ports` of two services, on different addresses",
        "It is refused, because the routing mesh finds a service by the number alone.",
        {"one-port-on-two-addresses": [refuses("8041"), running("one", 0), running("two", 0), port(8041)]},
    ),
    Difference(
        "`ports` in an `internal` network, an unknown option of a mount, `noatime` on a `tmpfs`",
        "They have no effect, and get a warning. Compose applies only the last, and is silent.",
        {
            "port-of-an-internal-network": [deploys("internal")],
            "host-files-of-each-node": [deploys("roz")],
            "memory-mounts": [deploys("noatime"), sees("app", NOATIME, "")],
        },
    ),
    Difference(
        "a secret with a `driver`",
        "It is accepted, as by `docker stack deploy`. Compose has no plugins for secrets.",
        {"secret-of-a-plugin": [deploys()]},
    ),
    Difference(
        "`labels` with rules for your own Traefik",
        "The deploy says what to change, because the socket of a node shows only the containers of that node.",
        {"proxy-with-labels": [deploys("(?i)traefik")]},
    ),
    Difference(
        "`deploy.placement` that spreads tasks with shared data",
        "The deploy warns, because a volume is on one node. Compose ignores the key.",
        {"spread-replicas-share-volume": [deploys("data")]},
    ),
    Difference(
        "`deploy.placement.preferences`",
        "A `spread` that names no label of a node gets a warning, because it has no effect. Compose ignores the key.",
        {"spread-without-label": [deploys("zone")]},
    ),
]
