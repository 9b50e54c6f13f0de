"""Real programs with ordinary Compose files keep their data through good and bad releases, drains and reboots."""

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from compose.targets import Skep
from programs import recipes
from programs.projects import Blog, Etcd, Notes, Project
from servers import Bed
from waiting import Load, wait

pytestmark = pytest.mark.slow
KINDS = "oci"
ROLLOUT_FAILED = 4
MIGRATION = """from django.db import migrations
class Migration(migrations.Migration):
    dependencies = [("notes", "{}")]
    operations = [migrations.RunSQL("ALTER TABLE note ADD {}")]
"""


@dataclass
class Release:
    name: str = "good"
    # The texts that the release appends to files of the project.
    additions: dict[str, str] = field(default_factory=dict)
    # For a bad release, the state of each service in the last lines of the deploy.
    states: dict[str, str] = field(default_factory=dict)
    # Whether the user answers a bad release with a rollback, and not with the next release.
    is_undone: bool = False


def override(service: str, **settings: object) -> dict[str, str]:
    return {"compose.override.yaml": json.dumps({"services": {service: settings}})}


def ten(*releases: Release) -> list[object]:
    assert len(releases) == 10
    return [pytest.param(number, it, id=f"{number}-{it.name}") for number, it in enumerate(releases, 1)]


GOOD = Release()

NOTES_UP = {"db": "up", "migrate": "done", "redis": "up", "web": "up", "worker": "up"}
# All later releases have this migration too.
TITLE = {"notes/migrations/title.py": MIGRATION.format("initial", "title text")}
# This migration fails because the table has rows.
AUTHOR = {"notes/migrations/author.py": MIGRATION.format("title", "author text NOT NULL")}
# Without a health check, an update is watched for five seconds. On a busy machine, Celery takes longer to fail.
BROKEN_WORKER = override("worker", command="celery --app missing worker", deploy={"update_config": {"monitor": "1m"}})
NOTES = ten(
    GOOD,
    Release("web-exits", {"notes/wsgi.py": "import missing"}, NOTES_UP),
    Release("migration", TITLE),
    Release("never-healthy", TITLE | {"notes/urls.py": "urlpatterns.clear()"}, NOTES_UP),
    Release("migration-fails", TITLE | AUTHOR, NOTES_UP | {"migrate": "down"}),
    Release("good", TITLE),
    Release("worker-exits", TITLE | BROKEN_WORKER, NOTES_UP),
    Release("good", TITLE),
    Release("web-exits", TITLE | {"notes/wsgi.py": "import missing"}, NOTES_UP, is_undone=True),
    Release("good", TITLE),
)

BLOG_DOWN = {"db": "up", "wordpress": "down"}
WRONG_PASSWORD = override("wordpress", environment={"WORDPRESS_DB_PASSWORD": "wrong"})
BLOG = ten(
    GOOD,
    Release("exits", override("wordpress", command="apache2 -f /missing.conf"), BLOG_DOWN, is_undone=True),
    GOOD,
    Release("never-healthy", WRONG_PASSWORD, BLOG_DOWN),
    GOOD,
    Release("database", override("db", environment={"TZ": "UTC"})),
    Release("database-exits", override("db", command="mariadbd --missing"), {"db": "down", "wordpress": "(up|down)"}),
    GOOD,
    Release("never-healthy", WRONG_PASSWORD, BLOG_DOWN, is_undone=True),
    GOOD,
)

ETCD_UP = {"etcd1": "up", "etcd2": "up", "etcd3": "up"}
ETCD = ten(
    GOOD,
    Release("exits", override("etcd2", command="etcd --missing"), ETCD_UP | {"etcd2": "down"}, is_undone=True),
    GOOD,
    GOOD,
    Release("never-healthy", override("etcd3", healthcheck={"test": "false"}), ETCD_UP | {"etcd3": "down"}),
    GOOD,
    GOOD,
    Release("exits", override("etcd1", command="etcd --missing"), ETCD_UP | {"etcd1": "down"}),
    GOOD,
    GOOD,
)


@pytest.fixture(scope="module")
def skep(programs: Path, kind: str) -> Iterator[Skep]:
    recipes.build()
    with Bed(programs) as bed:
        yield Skep(bed, kind)


@pytest.fixture(scope="module")
def blog(skep: Skep) -> Blog:
    return Blog(skep.cluster)


@pytest.fixture(scope="module")
def notes(skep: Skep) -> Notes:
    return Notes(skep.cluster)


@pytest.fixture(scope="module")
def etcd(skep: Skep) -> Etcd:
    return Etcd(skep.cluster)


@pytest.fixture
def projects(blog: Blog, notes: Notes, etcd: Etcd) -> Iterator[list[Project]]:
    """All projects, while their clients try to write."""
    with Load(blog.try_write, notes.try_write, etcd.try_write, pause=1):
        yield [blog, notes, etcd]


def roll_out(project: Project, number: int, release: Release) -> str:
    """Deploys a release, and checks the exit code and the last lines. Returns the output."""
    output = project.deploy(number, release.additions, ROLLOUT_FAILED if release.states else 0)
    for line, (service, state) in zip(reversed(output.splitlines()), reversed(release.states.items()), strict=False):
        assert re.match(rf" +{project.name}_{service} +{state}, .*revision \d+", line), output
    if release.is_undone:
        project.swarmctl("stack rollback")
    return output


def roll_out_with_data(project: Project, number: int, release: Release) -> None:
    with Load(project.try_write, pause=1):
        output = roll_out(project, number, release)
    if release.states:
        assert "stack rollback" in output
    # After a bad release without a rollback, the next release has the check.
    if release.is_undone or not release.states:
        project.check()


def test_mariadb_finishes_a_first_start_that_outlasts_its_health_check(blog: Blog) -> None:
    assert "Access denied" in blog.swarmctl("exec -n db -- mariadb -e 'DO 1'", code=1)
    blog.swarmctl("exec -n db -- mariadb --password=nectar -e 'DO 1'")
    blog.check()


@pytest.mark.parametrize(("number", "release"), BLOG)
def test_wordpress_keeps_its_uploads(blog: Blog, number: int, release: Release) -> None:
    roll_out_with_data(blog, number, release)


@pytest.mark.parametrize(("number", "release"), NOTES)
def test_django_answers_each_request_and_keeps_its_rows(notes: Notes, number: int, release: Release) -> None:
    with Load(notes.write, pause=0.2) as load:
        load.advance(5)
        output = roll_out(notes, number, release)
        load.advance(5)
    # A worker that fails does not undo the update of the web service.
    if release.name != "worker-exits":
        assert json.loads(notes.call(8000, "/health")) == {"release": notes.release}
    if release.states:
        restored = "worker" if release.name == "worker-exits" else "web"
        assert re.search(rf"notes_{restored} +up, 1 of 1 tasks, {notes.revision} ", output), output
    notes.check()
    notes.wait_for_worker()


@pytest.mark.parametrize(("number", "release"), ETCD)
def test_etcd_keeps_its_keys(etcd: Etcd, number: int, release: Release) -> None:
    roll_out_with_data(etcd, number, release)


def test_a_drain_of_each_node_loses_nothing(skep: Skep, projects: list[Project]) -> None:
    for _ in skep.drains():
        for project in projects:
            project.check()
    for project in projects:
        project.check()


@pytest.mark.parametrize("number", [3, 2, 1])
def test_a_reboot_loses_nothing(skep: Skep, projects: list[Project], number: int) -> None:
    cluster, node = skep.cluster, skep.nodes[number - 1]
    node.cut_power()
    if node is not cluster.manager:
        # Only now could the manager start the tasks on another node, without their data.
        wait("the lost node", lambda: cluster.api(f"nodes/{node.name}")["Status"]["State"] == "down")
    node.boot().start_swarmd()
    cluster.wait_ready()
    for project in projects:
        project.check()
        print(f"{project.name} has all {len(project.acknowledged)} acknowledged writes")
