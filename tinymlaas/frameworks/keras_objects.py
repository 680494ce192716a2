"""Saves a Keras model in memory as a ``.keras`` file, which then takes the way of any such file."""

from __future__ import annotations

import io
import json
import sys
import tempfile
import warnings
import zipfile
from pathlib import Path
from typing import Any

from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.models.library_output import first_line

EXPORT_ADVICE = "save it with model.export('folder'), and compile that folder"
# These differ from one saving to the next, or describe only the training.
_LEFT_OUT = {"metadata.json": "date_saved", "config.json": "compile_config"}


def is_model(given: object) -> bool:
    """Return whether `given` is a model of Keras 2 or 3, without importing either."""
    loaded = filter(None, map(sys.modules.get, ("keras", "tf_keras")))
    return any(isinstance(given, getattr(keras, "Model", ())) for keras in loaded)


def save_model(model: Any, example: object = None) -> bytes:
    """Return the ``.keras`` file of a model; saving it again gives the same bytes.

    Raises:
        UsageError: there is an `example`, or the model has no weights yet.
        UnsupportedModel: Keras cannot save it.
    """
    if example is not None:
        raise UsageError("a Keras model needs no example: leave it out, and see --shape")
    if not model.built:
        raise UsageError("the Keras model is not built: begin it with keras.Input, and train it")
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
