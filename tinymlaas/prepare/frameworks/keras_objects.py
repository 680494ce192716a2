"""Recognises a Keras model in memory, finds its inputs, and saves it as a ``.keras`` file."""

from __future__ import annotations

import io
import json
import sys
import tempfile
import warnings
import zipfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.library_output import first_line

EXPORT_ADVICE = "save it with model.export('folder'), and compile that folder"
# These differ from one saving to the next, or describe only the training.
_LEFT_OUT = {"metadata.json": "date_saved", "config.json": "compile_config"}


def is_model(candidate: object) -> bool:
    """Return whether `candidate` is a model of Keras 2 or 3, without importing either."""
    loaded = filter(None, map(sys.modules.get, ("keras", "tf_keras")))
    return any(isinstance(candidate, getattr(keras, "Model", ())) for keras in loaded)


def find_input_structure(model: Any, example: object) -> Any:
    """Return `example`, or else the input shapes that a Keras model was built with, or else None.

    The shapes are nested as the model's inputs are, for example in a list or a dictionary.
    """
    if example is not None:
        return example
    built = model.get_build_config() or {}
    shapes = built.get("shapes_dict") or {"": built.get("input_shape")}
    return _open_batches(*shapes.values()) if len(shapes) == 1 else None


def _open_batches(shapes: Any) -> Any:
    """Return the nested `shapes` with each batch dimension set to None."""
    if isinstance(shapes, Mapping):
        return {key: _open_batches(shape) for key, shape in shapes.items()}
    if shapes is not None and all(isinstance(size, int | None) for size in shapes):
        return Dimensions((None, *shapes[1:]))
    return shapes and [*map(_open_batches, shapes)]


@dataclass(frozen=True)
class Dimensions:
    """A placeholder for a model's input tensor, with a shape and a type but no data."""

    shape: tuple[int | None, ...]
    dtype: str = "float32"


def list_input_shapes(model: Any, example: object) -> list[tuple[int | None, ...]]:
    """Return the shapes of a Keras model's inputs, as far as it or the `example` shows them."""

    def flatten(nested: Any) -> list[Any]:
        if isinstance(nested, Mapping):
            nested = [nested[key] for key in sorted(nested)]
        if isinstance(nested, tuple | list):
            return [leaf for part in nested for leaf in flatten(part)]
        return [nested] if hasattr(nested, "shape") else []

    declared = getattr(model, "inputs", None) if example is None else None
    return [tuple(x.shape) for x in flatten(declared or find_input_structure(model, example))]


def save_model(model: Any) -> bytes:
    """Return the ``.keras`` file of a model; saving it again gives the same bytes.

    Raises:
        UnsupportedModel: Keras cannot save it.
    """
    with tempfile.TemporaryDirectory() as folder, warnings.catch_warnings():
        warnings.simplefilter("ignore")
        path = Path(folder, "model.keras")
        try:
            model.save(path)
        except Exception as error:  # a custom layer may raise anything
            raise UnsupportedModel(
                f"Keras cannot save the model ({first_line(error)[:200]}): {EXPORT_ADVICE}"
            ) from error
        return _repack(path)


def _repack(path: Path) -> bytes:
    """Return the ZIP file at `path` without its time stamps and the fields in `_LEFT_OUT`."""
    sink = io.BytesIO()
    with zipfile.ZipFile(path) as saved, zipfile.ZipFile(sink, "w") as archive:
        for name in saved.namelist():
            data = saved.read(name)
            if name in _LEFT_OUT:
                fields = json.loads(data)
                fields.pop(_LEFT_OUT[name], None)
                data = json.dumps(fields).encode()
            archive.writestr(zipfile.ZipInfo(name), data)
    return sink.getvalue()
