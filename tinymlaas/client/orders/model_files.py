"""Turns what a user gives as a model into the bytes of a single file that a job can take."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

from pydantic import ValidationError

from tinymlaas.client.orders.stored_conversions import convert_file_once
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.order import MAX_FILE_BYTES
from tinymlaas.contract.prepared import MAX_ADDRESS_CHARS, Prepared
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.data.user_files.unzipping import LOCAL_LIMITS, unzip
from tinymlaas.models.c_arrays import extract_tflite
from tinymlaas.models.zip_formats import is_zipped_folder
from tinymlaas.prepare.frameworks import dispatch as frameworks
from tinymlaas.prepare.frameworks.conversion import Conversion, UserSamples
from tinymlaas.prepare.frameworks.model_folders import find_model
from tinymlaas.prepare.frameworks.plain_models import read_plain_model
from tinymlaas.system import guardian
from tinymlaas.system.addresses import find_address
from tinymlaas.system.broken_imports import report_broken_imports
from tinymlaas.system.inputs import read_input

_Samples = Callable[[], UserSamples]


@dataclass(frozen=True, kw_only=True)
class UserModelFile(UserFile):
    """A model as the single file that a job takes.

    Attributes:
        origin: The path that it was read from, unless it came from memory.
        compared_samples: On how many of the user's samples its conversion matched its framework.
        meanings: The meanings of its outputs, if the framework knows them; see `Conversion`.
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
) -> UserModelFile:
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
    with report_broken_imports():
        if origin is None:
            conversion = _serialise(model, example, samples)
            source = None
        else:
            conversion, source = _read(origin, limit, samples)
    name = origin.name if origin else ""
    data = conversion.model
    return UserModelFile(
        name,
        len(data),
        sha256(data),
        data,
        prepared=_describe_origin(origin, None if source == data else source),
        origin=origin,
        compared_samples=conversion.samples,
        meanings=conversion.meanings,
        layer_names=conversion.layer_names,
        notes=conversion.notes,
        is_keras=conversion.is_keras,
        is_quantised=conversion.is_quantised,
    )


def read_model(path: Path | UserFile, limit: int) -> bytes:
    """Read a model of at most `limit` bytes as one file, converting a framework's format.

    Raises the same errors as `load_model`.
    """
    if isinstance(path, UserFile):  # it was loaded already
        return path.data or b""
    return _read(path, limit, UserSamples)[0].model


def serialise_model(model: object, example: object = None) -> bytes:
    """Return a model in memory as the bytes of one file; see `load_model`."""
    return _serialise(model, example, UserSamples).model


def _describe_origin(path: Path | None, converted_from: bytes | None) -> Prepared | None:
    """Return the address that a model came from and its digest before conversion, if any."""
    address = find_address(path)
    if address is not None:  # an S3 key is not percent-encoded yet
        safe_characters = "/:@[]=+," if address.startswith("s3:") else "/:@[]=+,%!$&'()*;"
        address = quote(address, safe=safe_characters)
    digest = None if converted_from is None else sha256(converted_from)
    try:
        return Prepared(converted_from=digest, address=address) if digest or address else None
    except ValidationError:
        raise UsageError(
            f"the model's address has more than {MAX_ADDRESS_CHARS:,} characters before its query"
        ) from None


def _read(
    user_path: Path, limit: int, samples: _Samples, name: str = ""
) -> tuple[Conversion, bytes]:
    """Read the model in a file, folder or ZIP file; return it converted, and its original bytes.

    `limit` is the largest size in bytes, and `name` is for messages. See `load_model` for errors.
    """
    is_folder = user_path.is_dir()
    name = name or find_address(user_path) or str(user_path)
    path = find_model(user_path, name, limit) if is_folder else user_path
    if path.is_dir():
        packed = read_plain_model(path, limit)
        return Conversion(packed), packed
    data = read_input(path, "model", limit)
    if not is_folder and is_zipped_folder(data, path.name):
        return _read_zipped(data, path.name, limit, samples), data
    converted = convert_file_once(data, path.name, samples, named_by_user=not is_folder)
    return converted or Conversion(read_plain_model(path, limit, data)), data


def _read_zipped(data: bytes, name: str, limit: int, samples: _Samples) -> Conversion:
    with guardian.scratch_folder("model") as scratch:
        return _read(unzip(data, name, scratch, LOCAL_LIMITS), limit, samples, name)[0]


def _serialise(model: object, example: object, samples: _Samples) -> Conversion:
    """Convert a model in memory: a file's bytes, an ONNX message or a framework's object."""
    if isinstance(model, bytes | bytearray | memoryview):
        data = bytes(model)
        if is_zipped_folder(data):
            return _read_zipped(data, "model", MAX_FILE_BYTES, samples)
        converted = convert_file_once(data, "model", samples)
        return converted or Conversion(extract_tflite(data, "model") or data)
    if callable(serialise := getattr(model, "SerializeToString", None)):
        return Conversion(bytes(serialise()))
    if converter := frameworks.find_object_converter(model):
        return converter.convert(model, example, samples())
    from tinymlaas.prepare.frameworks import pytorch

    if pytorch.is_state_dict(model):
        raise UsageError(
            "the model is a state dict, which holds weights but no network: load it into the "
            "nn.Module with load_state_dict, and pass that"
        )
    class_phrase = f"the class {model.__name__}" if isinstance(model, type) else None
    raise UsageError(
        f"the model is {class_phrase or f'an object of type {type(model).__name__}'}: pass a "
        "model's file or its bytes, an ONNX model, a Keras model, a PyTorch nn.Module or an "
        "exported program, or a fitted model of scikit-learn, XGBoost, LightGBM or CatBoost"
    )
