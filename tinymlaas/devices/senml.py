"""Reads and writes LwM2M's formats for several values.

Sources: RFC 8428 (SenML: sections 4.6 and 6), and LwM2M 1.2 core, 7.5 (SenML and LwM2M CBOR).
"""

from __future__ import annotations

import base64
import itertools
import json
import operator
import re
from collections.abc import Iterator, Mapping
from typing import Any

import cbor2

from tinymlaas.devices.resources import MalformedPayload, Settings

# CoAP content formats.
JSON = 110
CBOR = 112
LWM2M_CBOR = 11544
# SenML's fields by their names in JSON, with their numbers in CBOR: base name, base time, base
# value, name, number, string, boolean, time and data.
_LABELS = {"bn": -2, "bt": -3, "bv": -5, "n": 0, "v": 2, "vs": 3, "vb": 4, "t": 6, "vd": 8}
_PATH = re.compile(r"(/[0-9]{1,5}){3,4}$")  # an alternate path may come before it
_MAX_PATH_DEPTH = 4
_MAX_PATH_CHARS = 24

Path = tuple[int, ...]


def decode_resource_values(data: bytes, content_format: int) -> dict[Path, str]:
    """Return the newest value of each resource, as LwM2M writes it in text; opaque ones are empty.

    Raises:
        MalformedPayload: it is not in that format.
    """
    try:
        document = json.loads(data) if content_format == JSON else cbor2.loads(data)
        if content_format == LWM2M_CBOR:
            # CBOR can repeat a branch by reference, so the payload's size limits the leaves.
            return dict(itertools.islice(_leaves(document, ()), len(data)))
        timed = sorted(_iter_senml_records(document), key=lambda record: record[0])
    except (cbor2.CBORError, ValueError, TypeError, ArithmeticError, RecursionError):
        raise MalformedPayload("the payload is not in the format that it names") from None
    return {path: value for _, path, value in timed}


def _iter_senml_records(pack: Any) -> Iterator[tuple[float, Path, str]]:
    """Yield the time, path and value of each SenML record. Raises TypeError if it is malformed.

    A base name, time or value holds for all later records too, and is added to theirs.
    """
    base: dict[str, Any] = {"bn": "", "bt": 0, "bv": 0}
    if not isinstance(pack, list) or not all(isinstance(raw_record, dict) for raw_record in pack):
        raise TypeError
    for record in pack:
        fields = {name: record.get(name, record.get(label)) for name, label in _LABELS.items()}
        base |= {name: fields[name] for name in base if fields[name] is not None}
        if fields["v"] is not None:
            value = base["bv"] + fields["v"]
        else:
            value = fields["vb"] if fields["vs"] is None else fields["vs"]
        if path := _PATH.search((base["bn"] + (fields["n"] or ""))[-_MAX_PATH_CHARS:]):
            numbers = tuple(map(int, path[0].split("/")[1:]))
            yield float(base["bt"] + (fields["t"] or 0)), numbers, _value_as_text(value)


def _leaves(tree: Any, path: Path) -> Iterator[tuple[Path, str]]:
    """Yield the path and value of each resource in LwM2M CBOR's nested maps, below `path`.

    A key is one id or a tuple of ids. A path has the ids of object, instance, resource and perhaps
    resource instance; any other length raises TypeError.
    """
    if not tree or not isinstance(tree, Mapping):
        if len(path) < 3:
            raise TypeError
        yield path, _value_as_text(tree)
        return
    for key, branch in tree.items():
        longer = (*path, *map(operator.index, key if isinstance(key, tuple) else (key,)))
        if not len(path) < len(longer) <= _MAX_PATH_DEPTH:
            raise TypeError
        yield from _leaves(branch, longer)


def _value_as_text(value: object) -> str:
    if isinstance(value, bool) or (isinstance(value, float) and value.is_integer()):
        value = int(value)
    return str(value) if isinstance(value, int | float | str) else ""


def encode_senml(path: str, settings: Settings, content_format: int) -> bytes:
    """Return the resources of the object instance `path` as SenML, in JSON or CBOR."""
    pack = []
    for number, value in settings.items():
        kind = {bool: "vb", int: "v", str: "vs", bytes: "vd"}[type(value)]
        record = {"n": f"/{path}/{number}", kind: value}
        if isinstance(value, bytes) and content_format == JSON:
            record[kind] = base64.urlsafe_b64encode(value).decode().rstrip("=")
        pack.append(record)
    if content_format == JSON:
        return json.dumps(pack, separators=(",", ":")).encode()
    return cbor2.dumps(
        [{_LABELS[name]: senml_record[name] for name in senml_record} for senml_record in pack]
    )
