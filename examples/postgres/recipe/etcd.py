"""A member of etcd, and the keys that the recipe stores beside those of Patroni."""

import base64
import json
from pathlib import Path
from typing import Any

from common import NAME, Problem, call, retry, succeeds

# This virtual IP leads only to members that have joined, on nodes that answer.
SERVICE = "postgres-etcd"
HOSTS = [f"postgres-etcd-{slot}" for slot in (1, 2, 3)]
DATA = Path("/var/lib/etcd/data")


def _request(path: str, body: object) -> Any:
    return call(SERVICE, 2379, f"/v3/{path}", body)


def _encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def get(key: str) -> Any:
    found = _request("kv/range", {"key": _encode(f"/recipe/{key}")}).get("kvs")
    return json.loads(base64.b64decode(found[0]["value"])) if found else None


def put(key: str, value: object) -> None:
    _request("kv/put", {"key": _encode(f"/recipe/{key}"), "value": _encode(json.dumps(value))})


def replace(key: str, old: object, new: object) -> bool:
    """Writes a key if it has the value `old`. None stands for a missing key."""
    name = _encode(f"/recipe/{key}")
    test = (
        {"target": "VERSION", "version": 0} if old is None else {"target": "VALUE", "value": _encode(json.dumps(old))}
    )
    write = {"request_put": {"key": name, "value": _encode(json.dumps(new))}}
    return bool(_request("kv/txn", {"compare": [{"key": name, **test}], "success": [write]}).get("succeeded"))


def _bootstrap_lock(generation: str) -> str:
    return _encode(f"/service/postgres-{generation}/initialize")


def bootstrap_revision(generation: str) -> str:
    """Returns the revision at which Patroni has taken its lock for the first copy of a generation."""
    return str(_request("kv/range", {"key": _bootstrap_lock(generation)})["kvs"][0]["mod_revision"])


def release_bootstrap(generation: str, revision: str) -> None:
    """Deletes that lock, unless it has changed since. It never expires, so all members would wait forever."""
    key = _bootstrap_lock(generation)
    test = {"key": key, "target": "MOD", "mod_revision": revision}
    _request("kv/txn", {"compare": [test], "success": [{"request_delete_range": {"key": key}}]})


def has_quorum(host: str) -> bool:
    return succeeds(call, host, 2379, "/health")


def _enrol() -> str:
    """Prepares the start with an empty volume, and returns the initial state of the cluster."""
    own_url = f"http://{NAME}:2380"
    silent = []
    for host in (host for host in HOSTS if host != NAME):
        try:
            members = call(host, 2380, "/members")
        except Problem as problem:
            # A peer that is waiting here too refuses the connection. Any other may have the data of a cluster.
            if not isinstance(problem.__cause__, ConnectionRefusedError):
                silent.append(str(problem))
            continue
        own = next((member for member in json.loads(members) if member["peerURLs"] == [own_url]), None)
        if own and not own.get("clientURLs"):
            # A member that was added later has no name until its first start.
            return "new" if own.get("name") else "existing"
        if not has_quorum(host):
            raise Problem("the other members have no quorum. If two volumes of etcd are lost, empty the third too.")
        # A member that has lost its log would break its promises to the others, so it needs a new identity.
        if own:
            call(host, 2379, "/v3/cluster/member/remove", {"ID": str(own["id"])})
        call(host, 2379, "/v3/cluster/member/add", {"peerURLs": [own_url]})
        return "existing"
    if silent:
        raise Problem("; ".join(silent))
    return "new"


def command() -> list[str]:
    is_empty = not any(DATA.glob("member/wal/*.wal"))
    options = {
        "name": NAME,
        "data-dir": DATA,
        "listen-peer-urls": "http://0.0.0.0:2380",
        "listen-client-urls": "http://0.0.0.0:2379",
        "initial-advertise-peer-urls": f"http://{NAME}:2380",
        "advertise-client-urls": f"http://{NAME}:2379",
        "initial-cluster": ",".join(f"{host}=http://{host}:2380" for host in HOSTS),
        "initial-cluster-state": retry("the other members of etcd", _enrol) if is_empty else "existing",
        # Patroni writes every second. Without these limits, the history would fill the memory and then the database.
        "auto-compaction-retention": "1h",
        "snapshot-count": 10000,
        "log-level": "warn",
    }
    return ["etcd", *(f"--{name}={value}" for name, value in options.items())]
