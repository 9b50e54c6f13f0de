"""A small repository with live and dead links."""

from pathlib import Path

import pytest
from links import Repository

GUIDE = "# Guide\n## The `doctor`, and [more](guide.md)\n## Guide\n```sh\n# comment\n```\n"


def dead_links(root: Path, name: str, text: str) -> list[str]:
    files = {Path("docs/guide.md"): GUIDE, Path("one/src/part/file.rs"): "", Path(name): text}
    for path, content in files.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(content)
    return list(Repository(root, list(files)).dead_links())


@pytest.mark.parametrize(
    "text",
    [
        "[a](guide.md) [b](../one/src/) [c](https://example.org/missing)",
        "[a](guide.md#the-doctor-and-more) [b](guide.md#guide-1)",
        "# Own\n[a](#own)",
        "`one/src/part/file.rs` `part/file.rs` `library/nginx` `/etc/one/missing` `one/{a,b}`",
        "`[a](missing.md)`\n```\n[a](missing.md)\n```",
    ],
)
def test_live_links_pass(tmp_path: Path, text: str) -> None:
    assert dead_links(tmp_path, "docs/page.md", text) == []


@pytest.mark.parametrize(
    ("text", "target"),
    [
        ("[a](missing.md)", "missing.md"),
        ("[a]: missing.md", "missing.md"),
        ("[a](guide.md#comment)", "guide.md#comment"),
        ("[a](#guide)", "#guide"),
        ("`run one/missing now`", "one/missing"),
        ("`moved/src/file.rs`", "moved/src/file.rs"),
    ],
)
def test_dead_links_fail(tmp_path: Path, text: str, target: str) -> None:
    assert dead_links(tmp_path, "docs/page.md", text) == [f"docs/page.md:1: {target}"]


def test_source_files_name_pages_and_scripts(tmp_path: Path) -> None:
    text = "// See docs/guide.md#guide.\n// See docs/guide.md#gone.\n// Run .ci/gone."
    assert dead_links(tmp_path, "main.rs", text) == ["main.rs:2: docs/guide.md#gone", "main.rs:3: .ci/gone"]
