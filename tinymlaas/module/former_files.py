"""Reads a module's facts where versions before ``record.json`` kept them.

These are archive members below ``verify/``, a sentence in the bill of materials, and three
unsigned files beside the module. Only `record` reads them.
"""

from __future__ import annotations

import contextlib
import json
import re
from pathlib import Path
from typing import Any, TypeVar

from pydantic import ValidationError

from tinymlaas.contract import strict_json
from tinymlaas.contract.base import Model
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import HeaderDetector
from tinymlaas.contract.module.anomaly import AnomalyThreshold
from tinymlaas.contract.module.coverage import COVERAGE_PATH, Coverage
from tinymlaas.contract.module.module_record import ModuleRecord, OutputTask
from tinymlaas.contract.module.own_arithmetic import OwnArithmetic
from tinymlaas.contract.tensors import Quantization
from tinymlaas.contract.wire import parse_stored
from tinymlaas.models.float_origin import was_quantised_from_float
from tinymlaas.module.archive import Archive
from tinymlaas.module.archive_layout import CLASSES_PATH
from tinymlaas.module.sbom import SBOM_PATH
from tinymlaas.system.inputs import read_input

M = TypeVar("M", bound=Model)

# The keys of these tables are the names of the record's fields.
_OBJECTS: dict[str, tuple[str, type[Model]]] = {
    "sensor": ("verify/sensor.json", Sensor),
    "detector": ("verify/detector.json", HeaderDetector),
    "anomaly_threshold": ("verify/anomaly.json", AnomalyThreshold),
    "own_arithmetic": ("verify/own_arithmetic.json", OwnArithmetic),
}
_LISTS = {"classes": CLASSES_PATH, "own_classes": "verify/own_classes.json"}
_FLAGS = {
    "logit": ("verify/logit", b""),
    "missing_values": ("verify/inputs.json", b'{"missing_values": true}'),
}
_SCALES = "verify/scales.json"
_ORIGINAL = "verify/original.txt"
_COLUMNS = ".columns.json"
_TASK = ".task.json"
_BOARD = ".board.toml"
_MAX_SIDE_FILE_BYTES = 1 << 20


class _Scales(Model):
    tensors: dict[str, Quantization] = {}


class _ColumnFile(Model):
    archive: str
    headings: tuple[str, ...]


class _TaskFile(OutputTask):
    archive: str


def read_facts(archive: Archive, path: Path | None) -> ModuleRecord:
    """Build the record of an older module, without ``record.json``, from its other files.

    These are members of `archive` and, if the module's `path` is given, the files beside it.
    """
    members = archive.members
    facts: dict[str, Any] = {
        name: _parse_member(archive, member, kind)
        for name, (member, kind) in _OBJECTS.items()
        if member in members
    }
    for name, member in _LISTS.items():
        with contextlib.suppress(ValueError):
            facts[name] = _to_class_names(json.loads(members.get(member, b"[]")))
    facts |= {name: members.get(member) == content for name, (member, content) in _FLAGS.items()}
    facts["from_float"] = was_quantised_from_float(members.get(SBOM_PATH, b""))
    if _SCALES in members:
        facts["scales"] = _parse_member(archive, _SCALES, _Scales).tensors
    if re.fullmatch(b"[0-9a-f]{64}", members.get(_ORIGINAL, b"")):
        facts["compressed_from"] = members[_ORIGINAL].decode()
    with contextlib.suppress(KeyError, ValidationError):
        facts["export"] = parse_stored(members[COVERAGE_PATH], Coverage).export
    return ModuleRecord(**facts, **(read_side_files(archive, path) if path else {}))


def _to_class_names(value: object) -> tuple[str, ...]:
    names = value if isinstance(value, list) else []
    return tuple(str(name).encode(errors="replace").decode() for name in names)


def _parse_member(archive: Archive, member: str, kind: type[M]) -> M:
    return strict_json.parse(archive.members[member], kind, member)


def read_side_files(archive: Archive, path: Path) -> dict[str, Any]:
    """Read the headings, task and board from files beside a module, such as ``PATH.task.json``.

    The result has fields of its record. Files that belong to another module are skipped, and a
    damaged one is an error.
    """
    facts: dict[str, Any] = {}
    columns = _parse_side_file(_beside(path, _COLUMNS), _ColumnFile, "--columns")
    if columns is not None and columns.archive == archive.digest:
        facts["headings"] = columns.headings
    task = _parse_side_file(_beside(path, _TASK), _TaskFile, "--meaning")
    if task is not None and task.archive == archive.digest:
        facts["task"] = OutputTask(meaning=task.meaning, task=task.task)
    if board_file_of(path).is_file():
        from tinymlaas.targets import check

        board = check.load_file(board_file_of(path))
        if board.capability_class().describes(archive.manifest.target):
            facts["board"] = board
    return facts


def board_file_of(path: Path) -> Path:
    """Return the file beside the module at `path` that may have its board. It names no module."""
    return _beside(path, _BOARD)


def _parse_side_file(path: Path, kind: type[M], option: str) -> M | None:
    if not path.exists():
        return None
    try:
        return parse_stored(read_input(path, "module's record", _MAX_SIDE_FILE_BYTES), kind)
    except ValidationError:
        raise UsageError(
            f"{path} is damaged: delete it, and give {option} instead, which states what that "
            "file held"
        ) from None


def _beside(path: Path, suffix: str) -> Path:
    return path.with_name(path.name + suffix)
