"""Finds the conversion of a classical model's file in the store, so that it is made only once.

A job stores the converted model. The cache folder only notes its digest and what the conversion
has reported, so a model that was erased from the store is gone, and is converted again.
"""

from __future__ import annotations

import contextlib
import importlib.util
import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from pydantic import ValidationError

from tinymlaas.contract.coded_model import CodedModel, Sentences
from tinymlaas.contract.digest import Sha256, digest_of, sha256
from tinymlaas.contract.errors import StoreError
from tinymlaas.models import classical_libraries
from tinymlaas.module.source_digest import service_sources_digest
from tinymlaas.prepare.frameworks.conversion import Conversion, UserSamples
from tinymlaas.storage import keys
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.system.settings import cache_folder, store_folder

_CONVERTERS = ("joblib", "onnx", "onnxruntime", "skl2onnx", "skops")
_MAX_NOTES = 200  # the oldest are removed


class _ConversionNote(CodedModel):
    """A `Conversion` with the digest of its model in place of the model."""

    model_digest: Sha256
    samples: int
    meanings: tuple[tuple[str, str], ...]
    layer_names: tuple[tuple[str, str], ...]
    notes: Sentences


def convert_file_once(
    data: bytes,
    name: str,
    read_samples: Callable[[], UserSamples],
    convert: Callable[[bytes, str, Callable[[], UserSamples]], Conversion | None],
) -> Conversion | None:
    """Return what `convert` makes of a file, from the store if a job has put it there."""
    folder = cache_folder(os.environ)
    if folder is None or not classical_libraries.is_model_file(data):
        return convert(data, name, read_samples)
    samples = read_samples()
    path = folder / "conversions" / _digest_inputs(data, name, samples)
    if (conversion := _read_conversion(path)) is not None:
        return conversion
    conversion = convert(data, name, lambda: samples)
    if conversion is not None and conversion.is_reusable:
        _write_note(path, conversion)
    return conversion


def _digest_inputs(data: bytes, name: str, samples: UserSamples) -> str:
    """Return the digest of all that the conversion and its comparison depend on."""
    specs = map(importlib.util.find_spec, (*classical_libraries.PICKLED_PACKAGES, *_CONVERTERS))
    library_files = [spec.origin for spec in specs if spec and spec.origin]
    return digest_of(
        {
            "model": [name, sha256(data)],
            "samples": [[file.name, sha256(file.data)] for file in samples.files],
            "reading": repr(replace(samples, files=(), first={})),
            "sources": service_sources_digest(),
            "libraries": [[file, str(os.stat(file).st_mtime_ns)] for file in library_files],
        }
    )


def _read_conversion(path: Path) -> Conversion | None:
    """Return the conversion that the note at `path` names; None if the note or model is missing."""
    try:
        note = _ConversionNote.model_validate_json(path.read_bytes())
        store = DirectoryStore(store_folder(os.environ), read_only=True)
        model = store.get(keys.blob(note.model_digest))
    except (OSError, ValidationError, StoreError):
        return None
    return Conversion(model, note.samples, note.meanings, note.layer_names, note.notes)


def _write_note(path: Path, conversion: Conversion) -> None:
    note = _ConversionNote(
        model_digest=sha256(conversion.model),
        samples=conversion.samples,
        meanings=conversion.meanings,
        layer_names=conversion.layer_names,
        notes=conversion.notes,
    )
    with contextlib.suppress(OSError):  # without the note, the next call is slow again
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.write_text(note.model_dump_json(), encoding="utf-8", newline="\n")
        notes = sorted(path.parent.iterdir(), key=lambda file: file.stat().st_mtime_ns)
        for old_note in notes[:-_MAX_NOTES]:
            old_note.unlink()
