"""The check of new JavaScript files, with the real tools."""

import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
GOOD = f"""// @ts-check
import {{ h }} from "{ROOT}/client/web/assets/dom.js";
/** @param {{string}} text */
export function title(text) {{ return h("h1", null, text.trim()); }}
"""


@pytest.mark.parametrize(
    ("source", "error"),
    [
        (GOOD, ""),
        (GOOD + "debugger;", "no-debugger"),
        (GOOD + "title(1);", "not assignable"),
        (GOOD.replace("@ts-check", ""), "must begin with"),
    ],
    ids=["good", "lint", "type", "unchecked"],
)
def test_a_new_file_is_checked(tmp_path: Path, source: str, error: str) -> None:
    (tmp_path / "new.js").write_text(source)
    command = [ROOT / ".ci/check/javascript", tmp_path / "new.js"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    assert bool(done.returncode) == bool(error) and error in done.stdout, done
