"""The keys of the Compose Specification, as paths such as `services.*.ports.target`."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

from .case import Json

SCHEMA = Path(__file__).resolve().parents[3] / "client/compose/src/schema.rs"
# The start of a field with its keys, another bracket, or the name of a shape.
TOKEN = re.compile(r'(?<!\w)\(\s*"(?P<keys>[^"]+)",|(?P<open>\w*\()|\)|\b(?P<shape>[A-Z][A-Z_]+)\b')


def of_skep() -> set[str]:
    """Returns the keys that Skep reads."""
    shapes = dict(re.findall(r"const (\w+): [^=]+= (.*?);\n(?=\n|const|///)", SCHEMA.read_text(), re.DOTALL))

    def walk(shape: str, parents: list[str]) -> Iterator[str]:
        stack = [parents]
        for token in TOKEN.finditer(shapes[shape]):
            if token["keys"]:
                stack.append([f"{parent}.{key}" for parent in stack[-1] for key in re.findall(r"\w+", token["keys"])])
                yield from stack[-1]
            elif token["open"]:
                stack.append([f"{parent}.*" for parent in stack[-1]] if token["open"] == "Map(" else stack[-1])
            elif token["shape"]:
                yield from walk(token["shape"], stack[-1])
            else:
                stack.pop()

    return {path.lstrip(".") for path in walk("PROJECT", [""])}


def of_compose(program: Path) -> set[str]:
    """Returns the keys of the JSON schema that is embedded in Docker Compose."""
    content = program.read_bytes()
    start = content.rindex(b"{", 0, content.index(b'"compose_spec.json"'))
    schema, _ = json.JSONDecoder().raw_decode(content[start:].decode("latin-1"))

    def walk(node: Json, path: str) -> Iterator[str]:
        forms = [*node.get("oneOf", []), *([node["items"]] if "items" in node else [])]
        if "$ref" in node:
            forms.append(schema["$defs"][node["$ref"].split("/")[-1]])
        for form in forms:
            yield from walk(form, path)
        for child in node.get("patternProperties", {}).values():
            yield from walk(child, f"{path}.*")
        for key, child in node.get("properties", {}).items():
            yield f"{path}.{key}"
            yield from walk(child, f"{path}.{key}")

    return {path.lstrip(".") for path in walk(schema, "")}


def used(value: object, known: set[str], path: str = "") -> set[str]:
    """Returns those of the known keys that a file has."""
    if isinstance(value, list):
        return {key for item in value for key in used(item, known, path)}
    found = {path} & known
    if isinstance(value, dict):
        for key, child in value.items():
            below = f"{path}.{key}".lstrip(".")
            found |= used(child, known, below if below in known else f"{path}.*")
    return found


def with_children(paths: set[str], known: set[str]) -> set[str]:
    return {key for key in known for path in paths if f"{key}.".startswith(f"{path}.")}
