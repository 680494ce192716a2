"""Validates objects against the schemas of two Kubernetes versions and of the operators.

The Kubernetes schemas are the strict ones of the package kubernetes-validate, loaded once. The
findings equal those of ``kubernetes-validate --strict``, but include every error of an object, not
only the first. The operators' schemas are in ``operators/``; each names its source.
"""

from __future__ import annotations

import functools
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from deploy.check.model import Finding, Object, Overlay

_FOLDER = Path(__file__).parent / "operators"
OLDEST = "1.30"
"""The first version with the field appArmorProfile; sidecars are on from 1.29."""
_MAX_MESSAGE_CHARS = 200


@functools.cache
def versions() -> tuple[str, ...]:
    """Return the checked Kubernetes versions: the oldest that will do, and the newest."""
    from kubernetes_validate import utils  # type: ignore[import-untyped]

    minors = dict.fromkeys(utils.major_minor(each) for each in utils.all_versions())
    return OLDEST, tuple(minors)[-1]


def check(overlay: Overlay) -> Iterator[Finding]:
    """Yield everything that the schemas do not allow."""
    for thing in overlay.objects:
        kind, version, metadata = (thing.get(each) for each in ("kind", "apiVersion", "metadata"))
        named = isinstance(metadata, dict) and isinstance(metadata.get("name"), str)
        if not (kind and version and named):
            why = "every object needs apiVersion, kind and name"
            yield overlay.finding(str(kind or "?"), "metadata.name", why)
            continue
        for path in _empty(thing):
            yield overlay.finding(thing, _path(path), "is empty: set a value, or remove it")
        for field, why in mistakes(thing):
            yield overlay.finding(thing, field, why)


def _empty(value: Any, at: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    """Yield the paths of empty values, as after a stray dash or colon. Schemas allow them."""
    if value is None:
        yield at
    elif isinstance(value, dict | list):
        for key, each in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _empty(each, (*at, key))


def mistakes(thing: Object) -> tuple[tuple[str, str], ...]:
    """Return each wrong field, with the error."""
    return _mistakes(json.dumps(thing, sort_keys=True, default=str))


@functools.lru_cache(1024)  # most objects are the same in several overlays
def _mistakes(text: str) -> tuple[tuple[str, str], ...]:
    thing = json.loads(text)
    kind = str(thing["kind"])
    version = str(thing["apiVersion"])
    own = _FOLDER / f"{version.replace('/', '_')}_{kind}.json"
    if own.is_file():
        return tuple(_wrong(_operators(own), thing, ""))
    found: list[tuple[str, str]] = []
    for wanted in versions():
        validator = _kubernetes(wanted, kind, version)
        if validator is None:
            why = f"Kubernetes {wanted} has no {version} {kind}, nor has deploy/check/operators/"
            found.append(("apiVersion", why))
        else:
            found += _wrong(validator, thing, f" (Kubernetes {wanted})")
    return tuple(found)


def _wrong(validator: Any, thing: Object, where: str) -> list[tuple[str, str]]:
    return [
        (_path(error.absolute_path), f"{error.message[:_MAX_MESSAGE_CHARS]}{where}")
        for error in validator.iter_errors(thing)
    ]


def _path(parts: Any) -> str:
    text = "".join(f"[{each}]" if isinstance(each, int) else f".{each}" for each in parts)
    return text.lstrip(".") or "(whole)"


@functools.cache
def _operators(path: Path) -> Any:
    from jsonschema import Draft202012Validator  # type: ignore[import-untyped]

    return Draft202012Validator(json.loads(path.read_text(encoding="utf-8")))


@functools.cache
def _kubernetes(version: str, kind: str, api: str) -> Any:
    """Return a validator, or None if this version has no such kind."""
    from jsonschema import Draft202012Validator
    from kubernetes_validate import utils

    group = re.sub(r"^([^./]*)(?:\.[^/]*)?/", r"\1-", api)
    name = f"{_folder(version)}/{kind.lower()}-{group}.json"
    try:
        schema = utils.schema_contents(name, version)
    except FileNotFoundError:
        return None
    return Draft202012Validator(schema, registry=_definitions(version))


@functools.cache
def _definitions(version: str) -> Any:
    from kubernetes_validate import utils
    from referencing import Registry, Resource

    contents = utils.schema_contents(f"{_folder(version)}/_definitions.json", version)
    registry: Any = Resource.from_contents(contents) @ Registry()
    return registry


def _folder(version: str) -> str:
    from kubernetes_validate import utils

    whole = next(each for each in utils.all_versions() if utils.major_minor(each) == version)
    return f"kubernetes-json-schema/v{whole}-local-strict"
