"""The driver for the Compose files of applications, with a small project."""

import subprocess
import sys
from pathlib import Path

import pytest
from registry import HERE

pytestmark = pytest.mark.slow

COMPOSE_FILE = """
services:
  web:
    build: .
    cap_add: [SYS_ADMIN]
    ports: ["8080:80", "5353:53/udp"]
    volumes: [uploads:/uploads, ./web.conf:/etc/web.conf:ro]
    healthcheck: {test: "curl http://db/", interval: 1s}
    depends_on: {setup: {condition: service_completed_successfully}}
  setup:
    image: setup:1
    volumes: [uploads:/uploads]
  db:
    image: postgres:17
    volumes: [rows:/var/lib/postgresql/data]
volumes: {uploads: , rows: }
"""


def test_a_small_project_passes_all_probes(programs: Path, tmp_path: Path) -> None:
    project = tmp_path / "projects/blog"
    project.mkdir(parents=True)
    (project / "compose.yaml").write_text(COMPOSE_FILE)
    (project / "Dockerfile").write_text("FROM scratch\n")
    (project / "web.conf").write_text("listen 80\n")
    project.with_suffix(".toml").write_text('volumes = {postgres = ["/var/lib/postgresql/data"]}\n')
    command = [sys.executable, "-B", "-m", "apps", str(programs), str(project.parent), f"--logs={tmp_path}"]
    done = subprocess.run(command, cwd=HERE, check=False)
    assert done.returncode == 0, (tmp_path / "blog.log").read_text()
