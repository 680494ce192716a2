"""Turns what a user gives as a model into the bytes of a single file that a job can take."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.order import MAX_FILE_BYTES
from tinymlaas.contract.prepared import Prepared
from tinymlaas.frameworks import dispatch as frameworks
from tinymlaas.frameworks.conversion import Conversion, UserSamples
from tinymlaas.frameworks.model_folders import find_model
from tinymlaas.frameworks.plain_models import read_plain_model
from tinymlaas.models.c_arrays import extract_tflite
from tinymlaas.models.zip_formats import is_zipped_folder
from tinymlaas.samples.user_files.excerpts import UserFile
from tinymlaas.samples.user_files.unzipping import LOCAL_LIMITS, unzip
from tinymlaas.system import guardian
from tinymlaas.system.broken_imports import report_broken_imports
from tinymlaas.system.inputs import read_input

_Samples = Callable[[], UserSamples]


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

    A folder or ZIP file stands for the model in it; see `find_model` and `read_plain_model`.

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
        return _read_folder(path, str(path), limit, samples)
    if data is None:
        data = read_input(path, "model", limit)
    if is_zipped_folder(data, path.name):
        return _read_zipped(data, path.name, limit, samples)
    converted = frameworks.convert_file(data, path.name, samples)
    return converted or Conversion(read_plain_model(path, limit, data))


def _read_zipped(data: bytes, name: str, limit: int, samples: _Samples) -> Conversion:
    with guardian.scratch_folder("model") as scratch:
        return _read_folder(unzip(data, name, scratch, LOCAL_LIMITS), name, limit, samples)


def _read_folder(folder: Path, name: str, limit: int, samples: _Samples) -> Conversion:
    path = find_model(folder, name, limit)
    if path.is_dir():
        return Conversion(read_plain_model(path, limit))
    data = read_input(path, "model", limit)
    converted = frameworks.convert_file(data, path.name, samples, named_by_user=False)
    return converted or Conversion(read_plain_model(path, limit, data))


def _serialise(model: object, example: object, samples: _Samples) -> Conversion:
    if isinstance(model, bytes | bytearray | memoryview):
        data = bytes(model)
        if is_zipped_folder(data):
            return _read_zipped(data, "model", MAX_FILE_BYTES, samples)
        converted = frameworks.convert_file(data, "model", samples)
        return converted or Conversion(extract_tflite(data, "model") or data)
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
