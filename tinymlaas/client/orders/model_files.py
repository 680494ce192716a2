"""Turns what a user gives as a model into the single file that a job takes.

This is the client's way to `prepare.frameworks`. `model_addresses` downloads a model for it, and
`stored_conversions` saves it from converting one again.
"""

from __future__ import annotations

import functools
import re
import zipfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import quote

from pydantic import ValidationError

from tinymlaas.client.orders.sample_files import DATA, collect_job_samples, open_job_samples
from tinymlaas.client.orders.stored_conversions import convert_file_once
from tinymlaas.client.orders.uploads import Upload
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.prepared import MAX_ADDRESS_CHARS, Prepared
from tinymlaas.contract.requests.options import Options
from tinymlaas.data.samples import DATA_SUFFIXES
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.data.user_files.unzipping import LOCAL_LIMITS, unzip
from tinymlaas.models.c_arrays import extract_tflite
from tinymlaas.models.model_limits import DEFAULT_LIMITS
from tinymlaas.models.zip_formats import is_zipped_folder
from tinymlaas.prepare.frameworks import dispatch as frameworks
from tinymlaas.prepare.frameworks.conversion import Conversion, UserSamples
from tinymlaas.prepare.frameworks.model_folders import (
    MODEL_MEMBERS,
    find_kind,
    find_model,
    list_sample_files,
)
from tinymlaas.prepare.frameworks.plain_models import read_plain_model
from tinymlaas.prepare.frameworks.saved_models import is_keras_or_saved_model
from tinymlaas.system import guardian
from tinymlaas.system.addresses import find_address, is_address
from tinymlaas.system.broken_imports import report_broken_imports
from tinymlaas.system.inputs import read_input

FILE_TYPES = (str, Path, bytes, bytearray, memoryview, UserFile)
"""The types of a model or of samples that are a file, or its path, and no Python object."""
# Modules and PyTorch's files have these, but so have many projects.
_ARCHIVE_MEMBERS = ("manifest.json", "data.pkl")
_BOOSTER_TEXT = re.compile(rb"(\xef\xbb\xbf)?\s*(tree\s*\n|booster\[)")  # LightGBM's and XGBoost's

_Samples = Callable[[], UserSamples]


class ModelProto(Protocol):
    """An ONNX model in memory, as `onnx.load` gives one."""

    def SerializeToString(self) -> bytes:
        """Return the ONNX model as the bytes of its file."""


class TorchModule(Protocol):
    """A PyTorch `nn.Module` or exported program."""

    def named_buffers(self) -> Any:
        """Return the PyTorch model's buffers. The method identifies one without importing torch."""


class KerasModel(Protocol):
    """A model of Keras 2 or 3."""

    def get_weights(self) -> Any:
        """Return the Keras model's weights. The method identifies one without importing Keras."""


class FittedModel(Protocol):
    """An estimator, pipeline or booster of scikit-learn, XGBoost, LightGBM or CatBoost."""

    @property
    def predict(self) -> Any:
        """The method with whose results the converted model is compared."""


Source = bytes | str | Path | ModelProto | TorchModule | KerasModel | FittedModel | UserFile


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


@dataclass(frozen=True)
class UserModel:
    """A model as a user gives it, for one or more jobs; `example` is an input to trace it with.

    It is read and converted once, when `file` is first needed, so that cheap checks come first.
    """

    source: Source
    options: Options
    example: object = None

    @property
    def path(self) -> Path | None:
        """The model's file or folder on this machine, if it was given as such."""
        source = self.source
        return Path(source) if isinstance(source, str | Path) and not is_address(source) else None

    @functools.cached_property
    def file(self) -> UserFile:
        """The model as a job takes it; raises the errors of `load_job_model`."""
        return load_job_model(self.source, self.options, self.example)


def collect_samples_for(
    model: Source, options: Options, example: object = None
) -> tuple[Options, tuple[str, ...]]:
    """Return `options` with arrays in place of the generators and data sets for `model`, and notes.

    Raises:
        UsageError: one yields no samples, or something else.
    """
    converter = None if isinstance(model, FILE_TYPES) else frameworks.find_object_converter(model)
    has_known_inputs = converter is not None and options.features is None and options.stream is None
    return collect_job_samples(
        options, converter.inputs(model, example) if converter and has_known_inputs else ()
    )


def load_job_model(model: Source, options: Options, example: object = None) -> UserFile:
    """Read a job's model from its path, its address or memory. A loaded model is returned as it is.

    A folder or ZIP file stands for the model in it; see `find_model` and `read_plain_model`.
    A framework's model is converted, and compared with its framework on the samples in `options`.
    `example` is an input of a model in memory.

    Raises:
        UsageError: a file is not there, cannot be read, is too large or not what the model says;
            or `model` is no model.
        Rejection: a framework's model cannot be converted.
    """
    if isinstance(model, UserFile):
        file = model
    elif is_address(model):
        from tinymlaas.client.orders.model_addresses import download_model

        with download_model(str(model)) as path:
            file = replace(_load(path, options, example), origin=None)
    else:
        file = _load(model, options, example)
    # The recordings of a training take the model's place. They have a size limit only on a farm.
    if not file.training:
        DEFAULT_LIMITS.check_file(file.size)
    return file


def read_model(path: Path | UserFile, limit: int) -> bytes:
    """Read a model of at most `limit` bytes as one file, converting a framework's format.

    Raises the same errors as `load_job_model`.
    """
    if isinstance(path, UserFile):  # it was loaded already
        return path.data or b""
    return _read(path, limit, UserSamples)[0].model


def serialise_model(model: object, example: object = None) -> bytes:
    """Return a model in memory as the bytes of one file; see `load_job_model`."""
    return _serialise(model, example, UserSamples).model


def read_unconverted_model(folder: Path) -> bytes:
    """Return the model in `folder` as one file, without loading a framework.

    Raises:
        Rejection: it holds no model, or that cannot be read.
    """
    return read_plain_model(
        find_model(folder, str(folder), DEFAULT_LIMITS.file_bytes), DEFAULT_LIMITS.file_bytes
    )


def is_keras_model(model: UserFile) -> bool:
    """Return whether a job's model is one of Keras or TensorFlow, or was converted from one."""
    if isinstance(model, UserModelFile) and model.is_keras:
        return True
    beginning = model.beginning if isinstance(model, Upload) else model.data or b""
    is_unpacked = isinstance(model, UserModelFile) and model.name.lower().endswith(".zip")
    return is_keras_or_saved_model(beginning, "" if is_unpacked else model.name)


def is_data_set(path: Path) -> bool:
    """Return whether `path` holds samples rather than a model, by the names of its files."""
    try:
        if path.is_dir():
            return _holds_samples([x.relative_to(path).parts for x in path.rglob("*")])
        if path.suffix.lower() == ".zip":
            with zipfile.ZipFile(path) as archive:
                return _holds_samples([tuple(re.split(r"[/\\]", x)) for x in archive.namelist()])
        if path.suffix.lower() == ".txt" and path.is_file():
            with path.open("rb") as file:
                return not _BOOSTER_TEXT.match(file.read(64))
    except (zipfile.BadZipFile, OSError, ValueError, NotImplementedError):
        return False  # reading it as a model says why
    return path.suffix.lower() in DATA_SUFFIXES


def _holds_samples(paths: Sequence[tuple[str, ...]]) -> bool:
    """Return whether a folder with these `paths`, each in its parts, is not just a model's.

    A project's repository often has both its recordings and the model that was trained on them.
    """
    sample_count = len(list_sample_files(paths))
    if any(parts[-1] in (*MODEL_MEMBERS, *_ARCHIVE_MEMBERS) for parts in paths):
        return sample_count > 1  # a packed model may bring an example of its input
    return bool(sample_count) or not any(find_kind(parts[-1]) for parts in paths)


def _load(model: object, options: Options, example: object) -> UserModelFile:
    """Read a model from its path or from memory; see `load_job_model`."""
    origin = Path(model) if isinstance(model, str | Path) else None
    if example is not None and frameworks.find_object_converter(model) is None:
        raise UsageError("example is only for a framework's model in memory: leave it out")
    samples = functools.partial(_samples_for_conversion, options)
    with report_broken_imports():
        if origin is None:
            conversion = _serialise(model, example, samples)
            source = None
        else:
            conversion, source = _read(origin, DEFAULT_LIMITS.file_bytes, samples)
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


def _samples_for_conversion(options: Options) -> UserSamples:
    """Return the samples to compare a converted model on, without large files and pipes.

    A pipe can be read only once, and the job itself needs it.
    """
    from tinymlaas.data.samples import take_first_sample

    options = options.checked()
    files = []
    first: dict[str, Any] = {}
    for source, file_role in ((options.calibration, "calibration file"), (options.data, DATA)):
        if source is None or (isinstance(source, str | Path) and Path(source).is_fifo()):
            continue
        files.append(open_job_samples(source, file_role, False, options))
        if not first and options.features is None and options.stream is None:
            first = take_first_sample(source)
    features = None
    if options.features is not None:
        from tinymlaas.client.orders.feature_files import read_features

        features = read_features(options.features)
    stream = StreamRequest.of(options["stream"], options["time_axis"], None, features)
    shapes = options["shapes"] or {}
    samples = UserSamples.from_files(files, Sensor.of(options), shapes, features, stream)
    return replace(samples, first=first, quantises=options.calibration is not None)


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
            f"the model's address has more than {MAX_ADDRESS_CHARS:,} characters before its query. "
            "Download the model yourself, and give its file"
        ) from None


def _read(
    user_path: Path, limit: int, samples: _Samples, name: str = ""
) -> tuple[Conversion, bytes]:
    """Read the model in a file, folder or ZIP file; return it converted, and its original bytes.

    `limit` is the largest size in bytes, and `name` is for messages.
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
    converted = _convert_file(data, path.name, samples, named_by_user=not is_folder)
    return converted or Conversion(read_plain_model(path, limit, data)), data


def _convert_file(
    data: bytes, name: str, samples: _Samples, *, named_by_user: bool = True
) -> Conversion | None:
    """Convert a file that a framework has saved, unless the store has the result already."""
    convert = functools.partial(frameworks.convert_file, named_by_user=named_by_user)
    return convert_file_once(data, name, samples, convert)


def _read_zipped(data: bytes, name: str, limit: int, samples: _Samples) -> Conversion:
    with guardian.scratch_folder("model") as scratch:
        return _read(unzip(data, name, scratch, LOCAL_LIMITS), limit, samples, name)[0]


def _serialise(model: object, example: object, samples: _Samples) -> Conversion:
    """Convert a model in memory: a file's bytes, an ONNX message or a framework's object."""
    if isinstance(model, bytes | bytearray | memoryview):
        data = bytes(model)
        if is_zipped_folder(data):
            return _read_zipped(data, "model", DEFAULT_LIMITS.file_bytes, samples)
        converted = _convert_file(data, "model", samples)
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
        f"the model is {class_phrase or f'an object of type {type(model).__name__}'}, which is not "
        "supported. Pass a model's file, or a model of ONNX, Keras, PyTorch, scikit-learn, "
        "XGBoost, LightGBM or CatBoost"
    )
