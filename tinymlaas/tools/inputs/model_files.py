"""Turns what a user gives as a model into the bytes of a single file that a job can take."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.prepared import Prepared
from tinymlaas.frameworks import dispatch as frameworks
from tinymlaas.frameworks.conversion import Conversion, UserSamples
from tinymlaas.frameworks.saved_models import pack
from tinymlaas.models.c_arrays import extract_tflite
from tinymlaas.models.onnx.external_data import ExternalRange, inline_external_data
from tinymlaas.models.other_files import EON_EXPORT
from tinymlaas.samples.user_files.excerpts import UserFile
from tinymlaas.system.broken_imports import report_broken_imports
from tinymlaas.system.files import PLAIN
from tinymlaas.system.inputs import read_input

_Samples = Callable[[], UserSamples]
_EON_FOLDERS = ("tflite-model/", "src/tflite-model/", "")
_ONE_FILE = "save the model as one file (onnx.save(onnx.load('model.onnx'), 'one.onnx'))"


@dataclass(frozen=True, kw_only=True)
class ModelFile(UserFile):
    """A model as a job takes it, read from the path `origin` or from memory.

    If it was converted, it agreed with its framework on `compared_samples` of the user's samples.
    `meanings` are those of its outputs that the framework knows; see `Conversion`.
    """

    origin: Path | None
    compared_samples: int
    meanings: tuple[tuple[str, str], ...]
    layer_names: tuple[tuple[str, str], ...] = ()
    notes: tuple[str, ...] = ()
    is_keras: bool = False
    is_quantised: bool = False


def load_model(
    model: object, limit: int, example: object = None, samples: _Samples = UserSamples
) -> ModelFile:
    """Read a model from its path or from memory, and convert it if it is a framework's.

    Most files stay as they are. A SavedModel is a folder, and is packed (`saved_models.pack`). An
    ONNX file may have its weights in others (external data): those are taken from its own folder
    and nowhere else, as the path may come from anybody and a model is sent to a farm.

    At most `limit` bytes are read. `example` is an input of a model in memory. `samples` is called
    only for a conversion, which is compared with its framework on them.

    Raises:
        UsageError: a file is not there, cannot be read, is too large or not what the model says;
            or `model` is no model.
        Rejection: a framework's model cannot be converted.
    """
    origin = Path(model) if isinstance(model, str | Path) else None
    if example is not None and frameworks.find_object_converter(model) is None:
        raise UsageError("example is only for a framework's model in memory: leave it out")
    source = None
    if origin is not None and not origin.is_dir():
        source = read_input(origin, "model", limit)
    with report_broken_imports():
        found = (
            _read(origin, limit, samples, source) if origin else _serialise(model, example, samples)
        )
    name, data = origin.name if origin else "", found.model
    return ModelFile(
        name,
        len(data),
        sha256(data),
        data,
        prepared=None if source in (None, data) else Prepared(converted_from=sha256(source or b"")),
        origin=origin,
        compared_samples=found.samples,
        meanings=found.meanings,
        layer_names=found.layer_names,
        notes=found.notes,
        is_keras=found.is_keras,
        is_quantised=found.is_quantised,
    )


def read_model(path: Path, limit: int) -> bytes:
    """Return the model in `path` as the bytes of one file; see `load_model`."""
    return _read(path, limit, UserSamples).model


def serialise_model(model: object, example: object = None) -> bytes:
    """Return a model in memory as the bytes of one file; see `load_model`."""
    return _serialise(model, example, UserSamples).model


def _read(path: Path, limit: int, samples: _Samples, data: bytes | None = None) -> Conversion:
    if path.is_dir():
        if any(any(path.glob(f"{below}*_compiled.cpp")) for below in _EON_FOLDERS):
            raise UsageError(f"cannot read the model {path}: it looks like {EON_EXPORT}")
        return Conversion(pack(path, limit))
    if data is None:
        data = read_input(path, "model", limit)
    if converted := frameworks.convert_file(data, path.name, samples):
        return converted
    if embedded := extract_tflite(data, path.name):
        return Conversion(embedded)
    with ExitStack() as files:
        weights = _ExternalWeights(path, limit - len(data), files)
        return Conversion(inline_external_data(data, weights.read))


def _serialise(model: object, example: object, samples: _Samples) -> Conversion:
    if isinstance(model, bytes | bytearray | memoryview):
        data = bytes(model)
        return frameworks.convert_file(data, "model", samples) or Conversion(data)
    if callable(serialise := getattr(model, "SerializeToString", None)):
        return Conversion(bytes(serialise()))
    if converter := frameworks.find_object_converter(model):
        return converter.convert(model, example, samples())
    from tinymlaas.frameworks import pytorch

    if pytorch.is_state_dict(model):
        raise UsageError(
            "the model is a state dict, which holds weights but no network: load it into the "
            "nn.Module with load_state_dict, and pass that"
        )
    what = f"the class {model.__name__}" if isinstance(model, type) else None
    raise UsageError(
        f"the model is {what or f'an object of type {type(model).__name__}'}: pass a model's file "
        "or its bytes, an ONNX model, a Keras model, a PyTorch nn.Module or an exported program, "
        "or a fitted model of scikit-learn, XGBoost, LightGBM or CatBoost"
    )


class _ExternalWeights:
    """Reads an ONNX model's external weight files, at most `left` bytes in total."""

    def __init__(self, model: Path, left: int, files: ExitStack) -> None:
        self._model = model
        self._left = left
        self._limit = left
        self._files = files
        self._opened: dict[str, tuple[int, int]] = {}

    def read(self, wanted: ExternalRange) -> bytes:
        """Return the `wanted` byte range of an ONNX model's external weight file.

        Raises:
            UsageError: see `read_model`.
        """
        if wanted.name not in self._opened:
            self._opened[wanted.name] = self._open(wanted.name)
        file, size = self._opened[wanted.name]
        length = size - wanted.offset if wanted.length is None else wanted.length
        if length < 0 or wanted.offset + length > size:
            raise UsageError(
                f"the model {self._model} needs bytes {wanted.offset:,} to "
                f"{wanted.offset + max(length, 0):,} of {wanted.name}, which has {size:,}: the two "
                "files are from different exports, or one is truncated"
            )
        self._left -= length
        if self._left < 0:
            raise UsageError(
                f"the model {self._model} is too large: the limit for its external weights is "
                f"{self._limit:,} bytes"
            )
        with open(file, "rb", closefd=False) as stream:
            stream.seek(wanted.offset)
            data = stream.read(length)
        if len(data) != length:
            raise UsageError(f"cannot read {wanted.name} beside {self._model}: it has changed")
        return data

    def _open(self, name: str) -> tuple[int, int]:
        """Return a descriptor of the file `name` beside the model, and its size."""
        says = f"the model {self._model} keeps weights in {name[:200]!r} (external data)"
        if Path(name).name != str(Path(name)) or "\\" in name or "\0" in name or name == "..":
            raise UsageError(f"{says}, and only files in its own folder are read: {_ONE_FILE}")
        try:
            place = (self._model.parent / name).resolve(strict=True)
            # A cache of downloads may hold links to both files, which then lie side by side.
            folders = (self._model.parent.resolve(), self._model.resolve().parent)
            if place.parent not in folders:
                raise UsageError(f"{says}, a link to another folder: copy the file itself there")
            file = os.open(place, os.O_RDONLY | PLAIN | getattr(os, "O_NONBLOCK", 0))
        except FileNotFoundError:
            raise UsageError(
                f"{says}, which is not beside it: copy it there too, or {_ONE_FILE}"
            ) from None
        except (OSError, RuntimeError) as error:  # RuntimeError: links in a circle
            reason = getattr(error, "strerror", None) or "it is a broken link"
            raise UsageError(f"{says}, which cannot be read: {reason}") from None
        self._files.callback(os.close, file)
        found = os.fstat(file)
        if not stat.S_ISREG(found.st_mode):
            raise UsageError(f"{says}, which is not a file")
        return file, found.st_size
