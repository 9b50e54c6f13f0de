"""A warm cache gives the result of a clean clone. The tests build a small crate with the real Cargo."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

SCRIPT = Path(".ci/with/cache.py")
FILES = {
    ".gitignore": "target/\nignored\n",
    "Cargo.toml": '[package]\nname = "small"\nedition = "2021"\n',
    "src/lib.rs": "",
    "src/bin/check/main.rs": "mod code; fn main() { std::process::exit(code::CODE) }",
    "src/bin/check/code.rs": "pub const CODE: i32 = 0;",
}
FAILING = "pub const CODE: i32 = 7;"


class Project:
    def __init__(self, directory: Path) -> None:
        self.clone, self.cache = directory / "clone", directory / "cache"
        self.code, self.target = self.clone / "src/bin/check/code.rs", self.cache / "checkout/target"
        for name, text in (FILES | {str(SCRIPT): (Path(__file__).parents[2] / SCRIPT).read_text()}).items():
            (self.clone / name).parent.mkdir(parents=True, exist_ok=True)
            (self.clone / name).write_text(text)
        subprocess.run(f"chmod +x {SCRIPT}; git init --quiet; git add .", shell=True, cwd=self.clone, check=True)

    def run(self, script: str = "cargo build --offline && target/debug/check") -> subprocess.CompletedProcess[str]:
        environment = os.environ | {"SKEP_CACHE": str(self.cache)}
        command = [str(self.clone / SCRIPT), "sh", "-c", script]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300, check=False)


@pytest.fixture
def project(tmp_path: Path) -> Project:
    return Project(tmp_path)


@pytest.fixture
def warm(project: Project) -> Project:
    first = project.run()
    assert first.returncode == 0 and "Compiling" in first.stderr, first
    return project


def test_a_fresh_clone_compiles_nothing(warm: Project) -> None:
    warm.clone = shutil.copytree(warm.clone, warm.clone.with_name("fresh"), copy_function=shutil.copy)
    second = warm.run()
    assert second.returncode == 0 and "Compiling" not in second.stderr, second


def test_a_run_in_ci_uses_the_build_of_a_developer(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("CI", raising=False)
    monkeypatch.delenv("CARGO_INCREMENTAL", raising=False)
    assert "Compiling" in project.run().stderr
    monkeypatch.setenv("CI", "true")
    assert "Compiling" not in project.run().stderr


def test_a_changed_file_with_an_old_date_and_the_same_size_is_compiled(warm: Project) -> None:
    warm.code.write_text(FAILING)
    os.utime(warm.code, (1, 1))
    assert warm.run().returncode == 7


def test_a_deleted_module_fails_the_build(warm: Project) -> None:
    warm.code.unlink()
    assert "file not found for module" in warm.run().stderr


def test_the_binary_of_a_deleted_source_is_gone(warm: Project) -> None:
    shutil.rmtree(warm.code.parent)
    assert warm.run().returncode == 127


@pytest.mark.parametrize("manifest", [None, "", "[1]", '{"debug": {"a": [1]}}'])
def test_a_damaged_binary_is_built_again(project: Project, manifest: str | None) -> None:
    project.code.write_text(FAILING)
    assert project.run().returncode == 7
    binary = project.target / "debug/check"
    before = binary.stat()
    binary.write_bytes(b"#!/bin/true\n".ljust(before.st_size))
    os.utime(binary, ns=(before.st_atime_ns, before.st_mtime_ns))
    if manifest is not None:
        (project.cache / "manifest.json").write_text(manifest)
    assert project.run().returncode == 7


def test_a_build_from_the_future_hides_no_change(warm: Project) -> None:
    assert warm.run("find target -exec touch --date tomorrow {} +").returncode == 0
    warm.code.write_text(FAILING)
    assert warm.run().returncode == 7


def test_a_command_sees_only_the_files_of_the_clone(project: Project) -> None:
    (project.clone / "ignored").touch()
    assert project.run("mkdir left; touch left/over; echo changed >src/lib.rs").returncode == 0
    assert project.run("ls; cat src/lib.rs").stdout.split() == ["Cargo.toml", "src", "target"]


def test_tools_stay_until_an_install_script_changes(project: Project) -> None:
    project.run("touch target/tool")
    assert project.run("ls target").stdout == "tool\n"
    (project.clone / ".ci/install").mkdir()
    (project.clone / ".ci/install/all").touch()
    assert project.run("test -e target/tool").returncode == 1


def test_a_directory_of_others_is_refused(project: Project) -> None:
    (project.cache / "checkout").mkdir(parents=True)
    project.cache.chmod(0o777)
    assert "Other users can change" in project.run().stderr
    project.cache.chmod(0o755)
    assert "other files than a cache" in project.run().stderr
