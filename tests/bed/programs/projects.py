"""The Compose projects, each with a client that remembers which writes were acknowledged."""

import http.client
import json
import re
import shutil
import subprocess
import uuid
import xmlrpc.client
from abc import ABC, abstractmethod
from base64 import b64decode, b64encode
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from cluster import Cluster
from compose.targets import PROJECTS
from waiting import DEADLINE, wait

HERE = Path(__file__).resolve().parent


class Project(ABC):
    # The directory of the project, and so the name of its stack.
    name: str

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.entrances = cluster, cycle(cluster.nodes)
        self.acknowledged: list[str] = []
        # The last release that has succeeded, and its revision in the history of the stack.
        self.release, self.revision = 0, ""
        self.deploy(0, {})

    def swarmctl(self, arguments: str, code: int = 0) -> str:
        # Only this command has the mount. So no node has the files at the path that the command sees.
        script = f"mount --bind {PROJECTS} /opt/projects; cd /opt/projects/{self.name}; exec swarmctl {arguments} 2>&1"
        command = [*self.cluster.manager.enter(), "unshare", "--mount", "sh", "-ec", script]
        done = subprocess.run(command, input="", capture_output=True, text=True, timeout=4 * DEADLINE, check=False)
        print(f"$ swarmctl {arguments}\n{done.stdout}{done.stderr}")
        assert done.returncode == code, done.stdout
        return done.stdout

    def deploy(self, release: int, additions: dict[str, str], code: int = 0) -> str:
        """Deploys a fresh copy of the project, after it has appended these texts to its files."""
        directory = self.cluster.manager.path(f"{PROJECTS}/{self.name}")
        shutil.rmtree(directory, ignore_errors=True)
        shutil.copytree(HERE / self.name, directory)
        for name, text in {".env": f"RELEASE={release}\n", **additions}.items():
            with (directory / name).open("a") as file:
                file.write(text)
        # A task with data that is never healthy is not killed. So only the time limit ends its deploy.
        output = self.swarmctl(f"deploy --timeout {DEADLINE / 2:.0f}s" if code else "deploy", code)
        if code == 0:
            self.release, self.revision = release, re.findall(r"runs (revision \d+)", output)[-1]
        return output

    def call(self, port: int, path: str, body: str | None = None, content_type: str = "text/plain") -> str:
        """Sends a request from the client to the next node, on a new connection."""
        with self.cluster.client.connect(next(self.entrances).address, port, timeout=30) as connection:
            client = http.client.HTTPConnection("site.example")
            client.sock = connection
            try:
                client.request("GET" if body is None else "POST", path, body, {"Content-Type": content_type})
                response = client.getresponse()
                content = response.read().decode()
            except http.client.HTTPException as error:
                raise ConnectionError(f"{path}: {error!r}") from None
        assert response.status < 300, f"{path}: {response.status} {content[-300:]}"
        return content

    def write(self) -> None:
        text = uuid.uuid4().hex
        self.store(text)
        self.acknowledged.append(text)

    def try_write(self) -> None:
        with suppress(OSError, AssertionError):
            self.write()

    def check(self) -> None:
        """Waits until the project accepts a write, and then demands all acknowledged ones."""

        def missing() -> list[set[str]]:
            self.write()
            expected = set(self.acknowledged)
            return [expected - found for found in self.copies()]

        lost = wait(f"the data of {self.name}", missing, 2 * DEADLINE, pause=1)
        assert not any(lost), f"{self.name} has lost {[len(it) for it in lost]} of {len(self.acknowledged)} writes"

    @abstractmethod
    def store(self, text: str) -> None: ...

    @abstractmethod
    def copies(self) -> list[set[str]]:
        """Returns the stored texts of each place that must have all of them."""


class Blog(Project):
    """WordPress and MariaDB. Each write is an upload, which has a file and a row."""

    name = "blog"

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        form = "weblog_title=Bees&user_name=admin&admin_password=wax&admin_password2=wax&admin_email=a@site.example"
        page = self.call(8080, "/wp-admin/install.php?step=2", form, "application/x-www-form-urlencoded")
        assert "Success!" in page, page

    def _rpc(self, method: str, argument: dict[str, object]) -> Any:
        answer = self.call(8080, "/xmlrpc.php", xmlrpc.client.dumps((1, "admin", "wax", argument), method))
        assert "<params>" in answer, answer
        return xmlrpc.client.loads(answer)[0][0]

    def store(self, text: str) -> None:
        self._rpc("wp.uploadFile", {"name": f"{text}.txt", "type": "text/plain", "bits": text.encode()})

    def copies(self) -> list[set[str]]:
        paths = [urlsplit(row["link"]).path for row in self._rpc("wp.getMediaLibrary", {})]
        files = set()
        for path in paths:
            with suppress(AssertionError):
                files.add(self.call(8080, path))
        return [{Path(path).stem for path in paths}, files]


class Notes(Project):
    """Django, Celery, Redis and PostgreSQL. Each write is a row, which the worker marks later."""

    name = "notes"

    def store(self, text: str) -> None:
        self.call(8000, "/notes", text)

    def rows(self) -> dict[str, bool]:
        return dict(json.loads(self.call(8000, "/notes")))

    def copies(self) -> list[set[str]]:
        return [set(self.rows())]

    def wait_for_worker(self) -> None:
        def is_done() -> bool:
            waiting = [text for text, is_indexed in self.rows().items() if not is_indexed]
            assert not waiting, f"{len(waiting)} of {len(self.acknowledged)} rows are not marked"
            return True

        wait("the worker", is_done, pause=1)


class Etcd(Project):
    """Three members of etcd. Each write is a key."""

    name = "etcd"

    def store(self, text: str) -> None:
        self.call(
            23791 + len(self.acknowledged) % 3, "/v3/kv/put", json.dumps({"key": b64encode(text.encode()).decode()})
        )

    def copies(self) -> list[set[str]]:
        everything = json.dumps({"key": "AA==", "range_end": "AA=="})
        answers = [json.loads(self.call(port, "/v3/kv/range", everything)) for port in (23791, 23792, 23793)]
        return [{b64decode(pair["key"]).decode() for pair in answer.get("kvs", [])} for answer in answers]
