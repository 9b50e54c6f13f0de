"""The check of the Rust interfaces, on a small crate with the real rustdoc."""

from pathlib import Path

import pytest
from rust_api import ROOT, Facts, Interface, replaced_libraries, violations, write_json

RELEASE = """
mod inner { #[derive(Clone)] pub struct Record { pub name: String, /*field*/ } }
pub use inner::Record;
pub struct Client { secret: u8, /*private*/ }
impl Client { pub async fn get(&self, id: &str) -> Option<Record> { None } /*method*/ }
pub enum State { Up, Down { since: u64, /*detail*/ }, /*variant*/ }
#[non_exhaustive] pub enum Call { Ping, /*call*/ }
pub trait Service { fn list(&self); /*rpc*/ }
/*item*/
"""


def facts(source: str, directory: Path) -> Facts:
    (directory / "api.rs").write_text(source)
    write_json([str(directory / "api.rs"), "--edition=2024"], directory)
    return Interface(directory).facts


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> Facts:
    return facts(RELEASE, tmp_path_factory.mktemp("release"))


@pytest.mark.parametrize(
    ("old", "new", "broken"),
    [
        ("/*field*/", "pub size: u64", "Record"),
        ("/*field*/", "size: u64", "Record"),
        ("name: String", "name: Vec<u8>", "Record"),
        ("#[derive(Clone)]", "", "Record"),
        ("pub struct Record", "#[non_exhaustive] pub struct Record", "Record"),
        ("pub use", "use", "Record"),
        ("/*variant*/", "Lost", "State"),
        ("/*detail*/", "why: u8", "State"),
        ("/*rpc*/", "fn watch(&self);", "Service"),
        ("id: &str", "id: &str, all: bool", "Client"),
        ("get(&self", "get(&mut self", "Client"),
        ("/*private*/", "shared: std::rc::Rc<u8>", "Client"),
        ("/*item*/", "pub struct New { pub size: u8 }", "New"),
        ("/*item*/", "#[non_exhaustive] pub struct New { pub size: u8 }", None),
        ("/*private*/", "more: u8", None),
        ("/*method*/", "pub fn close(self) {}", None),
        ("/*call*/", "Pong", None),
        ("/*rpc*/", "fn watch(&self) {}", None),
        ("id: &str", "name: &str", None),
        ("inner", "moved", None),
    ],
)
def test_only_breaking_changes_fail(released: Facts, tmp_path: Path, old: str, new: str, broken: str | None) -> None:
    assert old in RELEASE
    found = violations(released, facts(RELEASE.replace(old, new), tmp_path))
    assert [line.split()[0] for line in found] == ([f"api::{broken}"] if broken else [])


def test_a_library_of_the_released_items_keeps_its_version() -> None:
    manifest = (ROOT / "Cargo.toml").read_text()
    assert not list(replaced_libraries(manifest.replace('bytes = "1"', 'bytes = "1.12"')))
    [found] = replaced_libraries(manifest.replace('tonic = { version = "0.14"', 'tonic = { version = "0.15"'))
    assert "tonic 0.14" in found
