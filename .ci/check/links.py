#!/usr/bin/env python3
"""Fails if a file refers to a file or heading that the repository does not have. Links to other sites are not checked.

In Markdown, it checks links, and paths of the repository in code. In other files, it checks paths of pages and scripts.
"""

import os
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

LINK = re.compile(r"""\]\(<?([^)>\s]+) | ^\[[^]^]+\]:\s+(\S+) | \b(?:src|href)="([^"]+)" """, re.VERBOSE)
SPAN = re.compile(r"`([^`]+)`")
PATH = re.compile(r"(?<![^\s\"'(=])[\w.-]+(?:/[\w.-]+)+(?:#[\w-]+)?(?=/?(?:$|[\s\"'):,;]))")
MENTION = re.compile(r"(?<![\w/.-])(?:docs/[\w/-]+\.md(?:#[\w-]+)?|\.ci/[\w/-]+(?:\.py|\.bash)?)")
# Paths in the tests of this program are dead on purpose.
OWN_TESTS = Path(".ci/tests/test_links.py")


def lines_of(text: str) -> Iterator[tuple[int, str, bool]]:
    """Yields each line of Markdown with its number, and whether it is in a block of code."""
    is_code = False
    for number, line in enumerate(text.splitlines(), 1):
        is_code ^= line.lstrip().startswith("```")
        yield number, line, is_code


def anchors(text: str) -> set[str]:
    """Returns the anchors of a page, as GitHub generates them."""
    found = set(re.findall(r'<a (?:id|name)="([^"]+)"', text))
    earlier: Counter[str] = Counter()
    for _, line, is_code in lines_of(text):
        if not is_code and (heading := re.match(r"#+ +(.*)", line)):
            title = re.sub(r"\]\([^)]*\)", "", heading[1]).strip().lower()
            anchor = re.sub(r"[^\w -]", "", title).replace(" ", "-")
            found.add(f"{anchor}-{earlier[anchor]}" if earlier[anchor] else anchor)
            earlier[anchor] += 1
    return found


class Repository:
    def __init__(self, root: Path, files: list[Path]) -> None:
        self.root, self.files = root, files
        self.paths = {path for file in files for path in [file, *file.parents]}
        # A page may name a file of a crate without the folder of the crate.
        self.bases = [Path(), *(path for path in self.paths if path.name == "src")]

    def has(self, directory: Path, target: str) -> bool:
        name, _, anchor = unquote(target).partition("#")
        path = Path(os.path.normpath(directory / name))
        if path not in self.paths:
            return False
        return not anchor or path.suffix != ".md" or anchor in anchors((self.root / path).read_text())

    def is_meant(self, path: Path) -> bool:
        """Tells a path of the repository from other words with a slash, such as the name of an image."""
        return Path(path.parts[0]) in self.paths or path.suffix == ".rs" or "src" in path.parts[1:]

    def dead_in_page(self, page: Path, text: str) -> Iterator[tuple[int, str]]:
        bases = [page.parent, *self.bases]
        for number, line, is_code in lines_of(text):
            for match in LINK.finditer("" if is_code else SPAN.sub("", line)):
                target = match[1] or match[2] or match[3]
                own_name = page.name if target.startswith("#") else ""
                if not re.match(r"\w+:", target) and not self.has(page.parent, own_name + target):
                    yield number, target
            for code in [line] if is_code else SPAN.findall(line):
                for path in PATH.findall(code):
                    if self.is_meant(Path(path)) and not any(self.has(base, path) for base in bases):
                        yield number, path

    def dead_in_source(self, text: str) -> Iterator[tuple[int, str]]:
        for number, line in enumerate(text.splitlines(), 1):
            yield from ((number, path) for path in MENTION.findall(line) if not self.has(Path(), path))

    def dead_links(self) -> Iterator[str]:
        for file in self.files:
            text = (self.root / file).read_text(errors="replace")
            dead = self.dead_in_page(file, text) if file.suffix == ".md" else self.dead_in_source(text)
            yield from (f"{file}:{number}: {target}" for number, target in dead if file != OWN_TESTS)


def main() -> None:
    root = Path(__file__).resolve().parents[2]
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(listing, cwd=root, text=True, timeout=60).split("\0")
    if dead := list(Repository(root, [Path(name) for name in names if (root / name).is_file()]).dead_links()):
        print(*dead, sep="\n")
        sys.exit(f"dead links: {len(dead)}")


if __name__ == "__main__":
    main()
