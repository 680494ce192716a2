"""Reads what other programs exchange with tinymlaas: routes, schemas, addresses and metrics."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

import yaml

from scripts.surface.listing import LOWER_BOUNDS, UPPER_BOUNDS, Part
from scripts.surface.tree import Tree

# The schemas of what others write: clients, owners of boards, and compilers' plugins.
_GIVEN = (
    *("event-compile", "event-cancel", "event-status", "event-queue", "device-profile"),
    *("compiled", "compiler-description", "estimate", "support", "unsupported"),
)
_MAX_DEPTH = 12  # a schema may contain itself


def routes(tree: Tree) -> Part:
    """Return the operations of the OpenAPI document, and the paths in the manual's tables."""
    operations = tree.module_with(r"document\(OPERATIONS").OPERATIONS
    api = tree.module_with(r"^def document\(operations").document(operations)
    found: Part = {}
    for path, methods in api["paths"].items():
        for method, operation in methods.items():
            name = f"{method.upper()} {path}"
            found[name] = {"statuses": sorted(operation["responses"])}
            for each in operation.get("parameters", ()):
                found[f"{name} :: ?{each['name']}"] = {"required": each.get("required", False)}
            for media, body in operation.get("requestBody", {}).get("content", {}).items():
                found |= _fields(f"{name} :: {media}", body["schema"], api, given=True)
            for status, answer in operation["responses"].items():
                body = answer.get("content", {}).get("application/json")
                if body and status.isdigit():  # what lies deeper is among the schemas
                    found |= _fields(f"{name} :: {status}", body["schema"], api, False, depth=1)
    for page in tree.root.glob("docs/**/*.md"):
        for cell in re.findall(r"^\| (`/[^|]*)\|", page.read_text(encoding="utf-8"), re.M):
            found |= {f"GET {path}": {} for path in re.findall(r"`(/[^`]*)`", cell)} | found
    return found


def schemas(tree: Tree) -> Part:
    """Return every field of the JSON Schemas, by its path from the top."""
    found: Part = {}
    for path in tree.files("*.schema.json"):
        name = path.name.removesuffix(".schema.json")
        schema = json.loads(path.read_bytes())
        found |= _fields(name, schema, schema, name in _GIVEN)
    return found


def addresses(tree: Tree) -> Part:
    """Return the routing keys of the AsyncAPI document."""
    channels = yaml.safe_load((tree.root / "asyncapi.yaml").read_bytes())["channels"].values()
    return {each["address"]: {} for each in channels if each["address"]}


def metrics(tree: Tree) -> Part:
    """Return every metric, with its type, labels and buckets."""
    return {
        each.exposed: {
            "kind": str(each.kind),
            "labels": sorted(each.labels),
            "buckets": [float(bound) for bound in each.buckets],
            "accepts": sorted(map(str, each.of)),
        }
        for each in tree.module_with(r"^METRICS\b").METRICS
    }


def _alternatives(schema: Any, root: Any) -> Iterator[dict[str, Any]]:
    while isinstance(schema, dict) and "$ref" in schema:
        steps = schema["$ref"].split("/")[1:]
        schema = root
        for step in steps:
            schema = schema[step]
    if not isinstance(schema, dict):
        return
    if inner := schema.get("anyOf") or schema.get("oneOf"):
        for each in inner:
            yield from _alternatives(each, root)
    else:
        yield schema


def _fields(name: str, schema: Any, root: Any, given: bool, depth: int = _MAX_DEPTH) -> Part:
    """Return a field and those below it. What is `given` to us may come to accept more."""
    alternatives = list(_alternatives(schema, root))
    types = {str(each.get("type", "any")) for each in alternatives}
    values = {f"={value}" for each in alternatives for value in each.get("enum", ())}
    values |= {f"={each['const']}" for each in alternatives if "const" in each}
    facts: dict[str, Any] = {"accepts": sorted(types | values)}
    if given:
        bounds = (*UPPER_BOUNDS, *LOWER_BOUNDS)
        facts |= {key: each[key] for each in alternatives for key in bounds if key in each}
    else:  # it may get new values, but the old ones keep their spelling
        facts = {"yields": sorted(types)} | ({"accepts": sorted(values)} if values else {})
    found: Part = {name: facts}
    for each in alternatives if depth else ():
        for field, inner in each.get("properties", {}).items():
            key = f"{name}.{field}" if " :: " in name else f"{name} :: {field}"
            below = _fields(key, inner, root, given, depth - 1)
            below[key]["required" if given else "always"] = field in each.get("required", ())
            for path in below.keys() & found.keys():  # members of a union may share a field
                for fact in {"accepts", "yields"} & below[path].keys() & found[path].keys():
                    below[path][fact] = sorted({*below[path][fact], *found[path][fact]})
            found |= below
        for word, mark in (("items", "[]"), ("additionalProperties", "{}")):
            if isinstance(each.get(word), dict):
                found |= _fields(name + mark, each[word], root, given, depth - 1)
    return found
