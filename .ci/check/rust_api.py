#!/usr/bin/env python3
"""Fails if a change would break a program that uses a released Rust interface.

It derives facts about each public item from rustdoc's JSON. Each fact in tests/releases/rust-api.txt must still hold,
and a new struct or enum must be `non_exhaustive`. For a release, `--record` adds the new facts to that file.
"""

import json
import os
import subprocess
import sys
import tempfile
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
RELEASED = ROOT / "tests/releases/rust-api.txt"
EXECUTOR_ITEMS = ["Executor", "Controller", "Adopted", "Exit", "Failure", "TaskContext", "TaskRecord"]
OFFERED = [
    "skep_client",
    "skep_proto",
    *(f"skep_agent::{name}" for name in ["Agent", "Config", "OnStop", "Dependencies"]),
    *(f"skep_agent::executor::{name}" for name in EXECUTOR_ITEMS),
    *(f"skep_security::{name}" for name in ["join::join", "JoinToken", "TcpDial", "Tls"]),
]
# The offered crates export items of skep_keys and skep_model too.
CRATES = {"skep_keys", "skep_model", *(path.split("::")[0] for path in OFFERED)}
# Released items have types of these libraries, so programs depend on the same versions. Cargo.toml has these names.
LIBRARIES = {
    "bytes": "1",
    "futures-util": "0.3",
    "http": "1",
    "jiff02": "0.2",
    "prost": "0.14",
    "prost-types": "0.14",
    "tokio": "1",
    "tokio-rustls": "0.26",
    "tonic": "0.14",
}
# Programs cannot name these traits, and they differ between versions of Rust.
COMPILER_TRAITS = {"StructuralPartialEq", "TrivialClone"}
EXHAUSTIVE = "has exactly"
SEPARATOR = " | "

Facts = dict[str, set[str]]


def render(node: Any) -> str:
    """Returns a type, signature or bound as text, without the names of modules and parameters."""
    match node:
        case {"path": str(path)}:
            return path.split("::")[-1] + render(node.get("args"))
        case {"angle_bracketed": arguments}:
            return f"<{text}>" if (text := render(arguments)) else ""
        case {"inputs": inputs, "output": output, "is_c_variadic": _}:
            return f"({render([kind for _, kind in inputs])}) -> {render(output) or '()'}"
        case {"borrowed_ref": reference}:
            return f"&{render(reference)}"
        case {"tuple": members}:
            return f"({render(members)})"
        case {"slice": member} | {"array": member}:
            return f"[{render(member)}]"
        case {"is_synthetic": True} | None | False | "none":
            return ""
        case dict():
            return " ".join(filter(None, (key if value is True else render(value) for key, value in node.items())))
        case list():
            return ", ".join(map(render, node))
    return str(node)


class Item:
    def __init__(self, crate: Any, number: int | str) -> None:
        self.crate, self.json = crate, crate["index"][str(number)]
        self.name: str = self.json["name"]
        [(self.kind, self.inner)] = self.json["inner"].items()

    def others(self, numbers: list[int | None]) -> list["Item"]:
        return [Item(self.crate, str(number)) for number in numbers if str(number) in self.crate["index"]]

    def members(self) -> Iterator[str]:
        """Yields the facts about the fields of a struct or variant, or about the variants of an enum."""
        match self.inner.get("kind", self.inner):
            case {"variants": numbers, "has_stripped_variants": has_private}:
                pass
            case {"plain": shape} | {"struct": shape}:
                numbers, has_private = shape["fields"], shape["has_stripped_fields"]
            case {"tuple": numbers}:
                has_private = None in numbers
            case _:
                numbers, has_private = [], False
        members = self.others(numbers)
        if not has_private and "non_exhaustive" not in self.json["attrs"]:
            yield f"{EXHAUSTIVE} {len(members)}"
        for member in members:
            yield from member.named_facts()

    def named_facts(self) -> Iterator[str]:
        return (f"{self.name}: {fact}" for fact in self.facts())

    def facts(self) -> Iterator[str]:
        match self.kind:
            case "struct" | "enum":
                yield f"{self.kind} {render(self.inner['generics'])}".strip()
                yield from self.members()
                for block in self.others(self.inner["impls"]):
                    yield from block.facts()
            case "variant":
                yield f"variant {(self.inner['discriminant'] or {}).get('value', '')}".strip()
                yield from self.members()
            case "impl" if self.inner["trait"] is None:
                for method in self.others(self.inner["items"]):
                    yield from method.named_facts()
            case "impl":
                trait = render(self.inner["trait"])
                is_offered = trait in ("Send", "Sync") if self.inner["is_synthetic"] else trait not in COMPILER_TRAITS
                if is_offered and not self.inner["blanket_impl"] and not self.inner["is_negative"]:
                    yield f"impl {trait}"
            case "trait":
                members = self.others(self.inner["items"])
                required = sorted(member.name for member in members if not member.has_default())
                yield f"trait {render([self.inner['generics'], self.inner['bounds']])} requires ({render(required)})"
                if self.inner["is_dyn_compatible"]:
                    yield "dyn compatible"
                for member in members:
                    yield from member.named_facts()
            case "function":
                prefix = "async fn" if self.inner["header"]["is_async"] else "fn"
                yield f"{prefix}{render(self.inner['sig'])} {render(self.inner['generics'])}".strip()
                if self.inner["header"]["is_const"]:
                    yield "const"
            case "constant" | "assoc_const" | "static":
                yield f"const {render(self.inner['type'])}"
            case _:
                yield " ".join(render(self.inner).split()) or self.kind

    def has_default(self) -> bool:
        return bool(self.inner.get("has_body") or self.inner.get("value"))


class Interface:
    """The public items of some crates, by each path under which a program can name them."""

    def __init__(self, directory: Path) -> None:
        self.crates = {file.stem: json.loads(file.read_text()) for file in directory.glob("*.json")}
        self.facts: Facts = defaultdict(set)
        for name, crate in self.crates.items():
            self.add(name, Item(crate, crate["root"]))

    def resolve(self, export: Item) -> list[Item]:
        if local := export.others([export.inner["id"]]):
            return local
        path = export.crate["paths"].get(str(export.inner["id"]), {"path": [""]})["path"]
        crate = self.crates.get(path[0], {"paths": {}})
        return [Item(crate, number) for number, summary in crate["paths"].items() if summary["path"] == path]

    def add(self, path: str, item: Item) -> None:
        if item.kind != "module":
            self.facts[path].update(item.facts())
            return
        for child in item.others(item.inner["items"]):
            if child.kind != "use":
                self.add(f"{path}::{child.name}", child)
                continue
            exported = path if child.inner["is_glob"] else f"{path}::{child.inner['name']}"
            for target in (targets := self.resolve(child)):
                self.add(exported, target)
            if not targets:
                self.facts[exported].add(f"use {child.inner['source']}")


def violations(released: Facts, present: Facts) -> Iterator[str]:
    for path, facts in released.items():
        if path not in present:
            yield f"{path} is gone"
        elif lost := facts - present[path]:
            yield f"{path} was released with {sorted(lost)}, and now has {sorted(present[path] - facts)}"
    for path in sorted(present.keys() - released.keys()):
        if any(fact.startswith(EXHAUSTIVE) for fact in present[path]):
            yield f"{path} is new, so it must be #[non_exhaustive] or move to an internal crate"


def replaced_libraries(manifest: str) -> Iterator[str]:
    dependencies = tomllib.loads(manifest)["workspace"]["dependencies"]
    for name, released in LIBRARIES.items():
        entry = dependencies.get(name, "")
        version = entry if isinstance(entry, str) else entry["version"]
        if not f"{version}.".startswith(f"{released}."):
            yield f"released items have types of {name} {released}, but Cargo.toml asks for {version or 'none'}"


def write_json(arguments: list[str], directory: Path) -> None:
    command = ["rustdoc", *arguments, "-Zunstable-options", "--output-format=json", "--cap-lints=allow"]
    subprocess.run([*command, f"--out-dir={directory}"], env=os.environ | {"RUSTC_BOOTSTRAP": "1"}, check=True)


def present_facts() -> Facts:
    with tempfile.TemporaryDirectory() as directory:
        # `cargo doc` would compile all dependencies again. For doctests, Cargo gives rustdoc those of the tests.
        environment = os.environ | {"RUSTDOC": str(Path(__file__).resolve()), "SKEP_API_OUTPUT": directory}
        subprocess.run(
            ["cargo", "test", "-q", "--doc", "--workspace", "--locked"], cwd=ROOT, env=environment, check=True
        )
        interface = Interface(Path(directory))
    assert interface.crates.keys() == CRATES, f"Cargo ran rustdoc only for {list(interface.crates)}"
    return {path: facts for path, facts in interface.facts.items() if {path, path.split("::")[0]} & set(OFFERED)}


def main() -> None:
    if directory := os.getenv("SKEP_API_OUTPUT"):
        if sys.argv[sys.argv.index("--crate-name") + 1] in CRATES:
            write_json([argument for argument in sys.argv[1:] if argument != "--test"], Path(directory))
        return
    if sys.argv[1:] not in ([], ["--record"]):
        sys.exit("usage: .ci/check/rust_api.py [--record]")
    lines = [line.split(SEPARATOR) for line in RELEASED.read_text().splitlines()]
    released, present = {path: set(facts) for path, *facts in lines}, present_facts()
    if sys.argv[1:]:
        released |= {path: facts | released.get(path, set()) for path, facts in present.items()}
        RELEASED.write_text(
            "".join(SEPARATOR.join([path, *sorted(released[path])]) + "\n" for path in sorted(released))
        )
    if found := [*violations(released, present), *replaced_libraries((ROOT / "Cargo.toml").read_text())]:
        sys.exit("\n".join([*found, "Keep released items as they are, and add new ones beside them."]))
    print(f"All {len(released)} released Rust items are compatible.")


if __name__ == "__main__":
    main()
