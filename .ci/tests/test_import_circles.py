"""Small crates with and without a circle of imports."""

from pathlib import Path

import import_circles
import pytest


def report(workspace: Path, files: dict[str, str]) -> list[str]:
    (workspace / "Cargo.toml").write_text('[workspace]\nmembers = ["one"]')
    for name, text in files.items():
        file = workspace / "one/src" / f"{name}.rs"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    return import_circles.report(workspace)


def report_with_b(workspace: Path, text: str) -> list[str]:
    """Checks a crate in which a.rs imports b.rs, and b.rs has this text."""
    root = "mod a; mod b; pub use a::A as Exported; pub use self::a::*; pub struct Root;"
    return report(workspace, {"lib": root, "a": "use crate::b::B; pub struct A; pub fn run() {}", "b": text})


@pytest.mark.parametrize(
    "text",
    [
        "use crate::a::A;",
        "use super::a::*;",
        "use crate::{Root, a::{self, A as Other}};",
        "use crate::Exported;",
        "use crate::run;",
        "use super::*; fn f() { a::run() }",
        "fn f<'a>(text: &'a str) { ('\"', crate::a::run(), \"\") }",
        "mod inner { fn f() { super::super::a::run() } }",
        "#[cfg(test)] mod tests; use crate::a::A;",
        "struct B { #[cfg(test)] count: u8, a: crate::a::A }",
    ],
)
def test_an_import_closes_the_circle(tmp_path: Path, text: str) -> None:
    assert len(report_with_b(tmp_path, text)) == 1


@pytest.mark.parametrize(
    "text",
    [
        "use crate::Root;",
        "use other::a::A;",
        "use log::log; fn f() { log::log() }",
        "/// [crate::a::A]\n/* use crate::a::A; */",
        'const TEXTS: [&str; 2] = ["\\" crate::a::A", r#"" crate::a::A"#];',
        "#[cfg(test)] mod tests { use crate::a::A; }",
        "#[cfg(test)] use crate::{Root, a::A};",
        "#[cfg(test)] #[inline] fn f<T, U>() { crate::a::run() }",
    ],
)
def test_other_mentions_do_not(tmp_path: Path, text: str) -> None:
    assert report_with_b(tmp_path, text) == []


def test_a_child_may_use_its_parent(tmp_path: Path) -> None:
    files = {"lib": "mod a;", "a": "mod child; use child::Child; struct A;", "a/child": "use super::A;"}
    assert report(tmp_path, files) == []


def test_the_report_names_the_ties(tmp_path: Path) -> None:
    expected = "a circle in one/src:\n  a.rs -> b.rs: B\n  b.rs -> a.rs: A, run"
    assert report_with_b(tmp_path, "use crate::a::{A, run};") == [expected]
