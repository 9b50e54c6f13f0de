#!/usr/bin/env python3
"""Fails if Rust files of the product import each other in a circle. Cargo already forbids circles between crates.

A module and the modules inside it are one design. So a child may use the items of the modules that contain it.
If those modules only re-export a name, the child imports the file that the name comes from.
A re-export itself is no import. Test code is left out.
"""

import re
import sys
import tomllib
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

TOKEN = re.compile(
    r"""//[^\n]* | /\*.*?\*/
      | [bc]?r(?P<hashes>\#*)".*?"(?P=hashes) | [bc]?"(?:\\.|[^"\\])*" | b?'(?:\\.[^']*|[^'\\])'
      | (?P<code>(?:r\#)?\w+ | :: | \S)""",
    re.DOTALL | re.VERBOSE,
)
TEST_ONLY = ["#", "[", "cfg", "(", "test", ")", "]"]
ITEMS = {"const", "enum", "fn", "static", "struct", "trait", "type"}
DEPTH = {"(": 1, "[": 1, "{": 1, ")": -1, "]": -1, "}": -1}

RustPath = tuple[str, ...]
# For each file: the files that it imports, and the names that it takes from them.
Imports = dict[Path, dict[Path, set[str]]]


@dataclass(eq=False)
class Module:
    file: Path
    # The directory with the files of its children.
    directory: Path
    parent: "Module | None" = None
    children: dict[str, "Module"] = field(default_factory=dict)
    items: set[str] = field(default_factory=set)
    uses: dict[str, RustPath] = field(default_factory=dict)
    globs: list[RustPath] = field(default_factory=list)
    paths: list[RustPath] = field(default_factory=list)

    def lineage(self) -> list["Module"]:
        """Returns this module and those that contain it. The root of the crate is last."""
        return [self, *(self.parent.lineage() if self.parent else [])]

    def tree(self) -> Iterator["Module"]:
        yield self
        for child in self.children.values():
            yield from child.tree()


def tokens_of(file: Path) -> list[str]:
    """Returns the tokens without comments and literal text."""
    return [match["code"] for match in TOKEN.finditer(file.read_text()) if match["code"]]


def end_of_item(tokens: list[str], start: int) -> int:
    """Returns the position after the item, statement or field that begins at `start`."""
    depth, is_item = 0, False
    for position in range(start, len(tokens)):
        token = tokens[position]
        depth += DEPTH.get(token, 0)
        # Commas end a field, but also separate the generic parameters of an item.
        is_item |= token in ITEMS or token in ("impl", "let")
        if depth < 0:
            return position
        if depth == 0 and (token in (";", "}") or (token == "," and not is_item)):
            return position + 1
    return len(tokens)


def read_use(module: Module, tokens: list[str], is_export: bool) -> None:
    """Reads the tokens after `use`, including the semicolon."""
    groups: list[RustPath] = [()]
    path: RustPath = ()
    alias = ""
    for previous, token in zip(["use", *tokens], tokens):
        if token == "{":
            groups.append(path)
        elif token in (",", "}", ";"):
            if path != groups[-1] and previous != "}":
                if path[-1] in ("*", "self"):
                    path = path[:-1]
                if previous == "*":
                    module.globs.append(path)
                else:
                    module.uses[alias or path[-1]] = path
                if not is_export:
                    module.paths.append(path)
            if token == "}":
                groups.pop()
            path, alias = groups[-1], ""
        elif previous == "as":
            alias = token
        elif token not in ("::", "as"):
            path += (token,)


def read(module: Module, tokens: list[str]) -> Module:
    """Fills in the module from its tokens, and reads the files of its children."""
    position = 0
    while position < len(tokens) - 1:
        token, following = tokens[position : position + 2]
        end = position + 1
        if tokens[position : position + len(TEST_ONLY)] == TEST_ONLY:
            end = end_of_item(tokens, position)
        elif token == "use" and following != "<":
            end = tokens.index(";", position) + 1
            read_use(module, tokens[position + 1 : end], is_export=tokens[position - 1] in ("pub", ")"))
        elif token == "mod":
            end = end_of_item(tokens, position)
            directory = module.directory / following.removeprefix("r#")
            if tokens[position + 2] == "{":
                file, body = module.file, tokens[position + 3 : end]
            else:
                file = directory / "mod.rs" if (directory / "mod.rs").exists() else directory.with_suffix(".rs")
                body = tokens_of(file)
            module.children[following] = read(Module(file, directory, module), body)
        elif token in ITEMS:
            module.items.add(following)
        elif following == "::" and token.isidentifier():
            while tokens[end] == "::" and tokens[end + 1].isidentifier():
                end += 2
            module.paths.append(tuple(tokens[position:end:2]))
        position = end
    return module


@dataclass(frozen=True)
class Target:
    """An item of a module or, without a name, the module itself."""

    module: Module
    name: str = ""


def look_up(module: Module, name: str, visited: frozenset[Target]) -> Target | None:
    """Returns the definition of a name in a module, or nothing if it is outside of the crate."""
    if name == "crate":
        return Target(module.lineage()[-1])
    if name == "self":
        return Target(module)
    if name == "super":
        return Target(module.lineage()[1])
    if name in module.children:
        return Target(module.children[name])
    # Globs may import each other, and `use log::log` refers to its own name.
    if Target(module, name) in visited:
        return None
    visited |= {Target(module, name)}
    if name in module.uses:
        return resolve(module, module.uses[name], visited)
    if name in module.items:
        return Target(module, name)
    for glob in module.globs:
        source = resolve(module, glob, visited)
        if source and not source.name and (target := look_up(source.module, name, visited)):
            return target
    return None


def resolve(module: Module, path: RustPath, visited: frozenset[Target] = frozenset()) -> Target | None:
    """Returns what `module` imports with this path, or nothing if it is outside of the crate."""
    target = look_up(module, path[0], visited)
    for name in path[1:]:
        if not target or target.name:
            break
        inner = target.module
        if inner in module.lineage():
            target = look_up(inner, name, visited)
        else:
            target = Target(inner.children[name]) if name in inner.children else Target(inner, name)
    return target


def imports_of(root: Path) -> Imports:
    """Returns the imports between the files of the crate whose lib.rs or main.rs is `root`."""
    imports: Imports = {}
    for module in read(Module(root, root.parent), tokens_of(root)).tree():
        own_files = {outer.file for outer in module.lineage()}
        for path in module.paths:
            target = resolve(module, path)
            if target and target.module.file not in own_files:
                names = imports.setdefault(module.file, {}).setdefault(target.module.file, set())
                names.add(target.name or f"mod {path[-1]}")
    return imports


def shortest_circle(imports: Imports) -> list[Path]:
    """Returns the files of a shortest circle, with the first one again at the end. Without a circle, it is empty."""
    ways = deque([file] for file in sorted(imports))
    reached = set()
    while ways:
        way = ways.popleft()
        for other in sorted(imports.get(way[-1], ())):
            if other == way[0]:
                return [*way, other]
            if (way[0], other) not in reached:
                reached.add((way[0], other))
                ways.append([*way, other])
    return []


def circles(root: Path) -> Iterator[list[str]]:
    """Yields the ties of each circle, the shortest circle first. Each tie is reported only once."""
    imports = imports_of(root)
    while circle := shortest_circle(imports):
        ties = []
        for file, other in pairwise(circle):
            names = ", ".join(sorted(imports[file].pop(other)))
            ties.append(f"{file.relative_to(root.parent)} -> {other.relative_to(root.parent)}: {names}")
        yield ties


def report(workspace: Path) -> list[str]:
    """Returns a description of each circle."""
    found = []
    for member in tomllib.loads((workspace / "Cargo.toml").read_text())["workspace"]["members"]:
        if Path(member).parts[0] in ("tests", "examples"):
            continue
        source = workspace / member / "src"
        for root in [*source.glob("lib.rs"), *source.glob("main.rs")]:
            found += ["\n  ".join([f"a circle in {member}/src:", *ties]) for ties in circles(root)]
    return found


if __name__ == "__main__":
    if descriptions := report(Path(__file__).resolve().parents[2]):
        print(*descriptions, sep="\n\n")
        sys.exit(f"\ncircles of imports: {len(descriptions)}. Move shared names to a file that imports neither side.")
