"""The choice of the parts that a change needs."""

import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]


def shell(script: str, directory: Path) -> str:
    return subprocess.check_output(["bash", "-ec", script], cwd=directory, text=True, timeout=120)


def test_each_part_has_a_function_and_its_sources_exist() -> None:
    script = """
        source .ci/parts.bash; set -f
        for name in "${parts[@]}"; do
            declare -F "part_$name" >/dev/null || echo "$name"
            for pathspec in ${sources[$name]}; do [ -n "$(git ls-files -- "$pathspec")" ] || echo "$pathspec"; done
        done
    """
    assert not shell(script, ROOT)


def test_a_change_needs_the_parts_that_have_its_files(tmp_path: Path) -> None:
    def needed_after(change: str) -> list[str]:
        return [line.split()[0] for line in shell(f"{change}; .ci/run --needed base", tmp_path).splitlines()]

    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    commit = "git add .; git -c user.name=test -c user.email=test@example.com commit --quiet --message change"
    assert not needed_after(f"git init --quiet; {commit}; git tag base; mkdir deploy; touch deploy/README.md")
    for change in "touch deploy/unit", commit:
        assert needed_after(change) == ["package", "release", "emulated-package"]
