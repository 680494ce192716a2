"""Converts the objects and files of training frameworks, on the user's machine.

Loading such a file can run code from it, so that happens in the sandbox, and a farm receives only
the converted model. No framework is imported before one of its models is given.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar

from tinymlaas.contract.errors import CompilerCrashed, InvalidModel, MachineFault, UsageError
from tinymlaas.models import classical_libraries
from tinymlaas.models.other_files import is_exported_program
from tinymlaas.models.zip_formats import is_skops_file
from tinymlaas.prepare.frameworks import keras_objects
from tinymlaas.prepare.frameworks.classical import files
from tinymlaas.prepare.frameworks.conversion import Conversion, UserSamples
from tinymlaas.prepare.frameworks.pytorch_files import convert_exported_program
from tinymlaas.system.host import is_linux
from tinymlaas.system.sandbox_choice import use_sandbox

if TYPE_CHECKING:
    from tinymlaas.contract.tensors import InputShapes

_Loaded = TypeVar("_Loaded")


@dataclass(frozen=True)
class ObjectConverter:
    """Converts a framework's model in memory; `convert` also gets an example input, or None.

    `inputs` gets the model and that example, and returns the shapes of inputs that they show.
    """

    recognises: Callable[[object], bool]
    convert: Callable[[object, object, UserSamples], Conversion]
    inputs: Callable[[object, object], InputShapes] = lambda model, example: ()


@dataclass(frozen=True)
class FileConverter:
    """Converts a `kind` of file that a framework saves.

    `convert` gets the file's content and name; it runs in the sandbox, after `require_libraries`.
    Where there is no sandbox, only a file whose name ends in one of the `suffixes` is loaded.
    A file that is `parsed_natively` can crash its reader, so it never is in the user's process.
    """

    kind: str
    suffixes: tuple[str, ...]
    recognises: Callable[[bytes], bool]
    require_libraries: Callable[[bytes], None]
    convert: Callable[[bytes, str, UserSamples], Conversion]
    parsed_natively: bool = False


def find_object_converter(model: object) -> ObjectConverter | None:
    """Return the converter for a model in memory; None if it is of no known framework."""
    return next(
        (converter for converter in _OBJECT_CONVERTERS if converter.recognises(model)), None
    )


def convert_file(
    data: bytes, name: str, samples: Callable[[], UserSamples], *, named_by_user: bool = True
) -> Conversion | None:
    """Convert a file that a framework has saved; return None for any other file.

    A file that was found in a folder is not `named_by_user`, so its suffix shows no trust.

    Raises:
        UsageError: a library is missing, or the file is not trusted to be loaded.
        Rejection: it cannot be loaded or converted, or the result computes something else.
    """
    converter = next(
        (candidate for candidate in _FILE_CONVERTERS if candidate.recognises(data)), None
    )
    if converter is None:
        return None
    _check_trust(converter, name, named_by_user=named_by_user)
    converter.require_libraries(data)
    if not is_linux() and not converter.parsed_natively:  # a pickle may need the user's classes
        return converter.convert(data, name, samples())
    try:
        with nullcontext() if is_linux() else use_sandbox(False):
            return _call_in_subprocess(converter.convert, data, name, samples())
    except (CompilerCrashed, MachineFault) as error:
        if not converter.parsed_natively:
            raise
        raise InvalidModel(
            f"{name}: is probably damaged, so copy or save it again: {error}"
        ) from None


def read_scaler_file(data: bytes, name: str) -> dict[str, Any]:
    """Return the features that a saved scaler of scikit-learn stands for, as their keys.

    Raises:
        UsageError: a library is missing, or the file is not trusted or holds no such scaler.
    """
    # skops' files and pickles are the last two kinds.
    converter = next((x for x in _FILE_CONVERTERS[-2:] if x.recognises(data)), None)
    if converter is None:
        raise UsageError(f"features: {name} is no saved scaler: write one with joblib.dump")
    _check_trust(converter, name, named_by_user=True)
    converter.require_libraries(data)
    load = files.read_scaler_file
    keys = _call_in_subprocess(load, data, name) if is_linux() else load(data, name)
    return dict(json.loads(keys))


def _check_trust(converter: FileConverter, name: str, *, named_by_user: bool) -> None:
    """Refuse a file that can run code where there is no sandbox, unless its name shows that."""
    if not is_linux() and not (named_by_user and name.lower().endswith(converter.suffixes)):
        advice = "give the path of that file itself, not of its folder or ZIP file"
        if named_by_user:
            advice = f"give it as a file whose name ends in {' or '.join(converter.suffixes)}"
        raise UsageError(
            f"{name}: is {converter.kind}, which can run code when it is loaded, and this system "
            f"has no sandbox: if you trust it, {advice}"
        )


def _call_in_subprocess(load: Callable[..., _Loaded], *arguments: object) -> _Loaded:
    from tinymlaas import sandbox
    from tinymlaas.sandbox.configuration import configure_sandbox

    configure_sandbox()
    step = sandbox.WorkKind.QUANTISE
    activity = "converting the model"
    return sandbox.call(load, *arguments, step=step, what=activity)


def _convert_keras_model(model: object, example: object, samples: UserSamples) -> Conversion:
    from tinymlaas.prepare.frameworks.keras_in_memory import convert_model

    return convert_model(model, example, samples)


def _is_torch_model(model: object) -> bool:
    from tinymlaas.prepare.frameworks import pytorch

    return pytorch.is_model(model)


def _convert_torch_model(model: object, example: object, samples: UserSamples) -> Conversion:
    from tinymlaas.prepare.frameworks import pytorch

    return pytorch.convert_to_onnx(model, example, samples)


def _list_torch_inputs(model: object, example: object) -> InputShapes:
    from tinymlaas.prepare.frameworks.pytorch_examples import list_input_shapes

    return list_input_shapes(model, example)


def _require_torch(data: bytes) -> None:
    from tinymlaas.prepare.frameworks import pytorch

    pytorch.require_libraries()


def _convert_classical_model(model: object, example: object, samples: UserSamples) -> Conversion:
    if example is not None:
        raise UsageError(
            "example is only for a neural network, and this model is none: leave example out, "
            "and give samples as data"
        )
    from tinymlaas.prepare.frameworks.classical.convert import convert_model

    return convert_model(model, samples)


_OBJECT_CONVERTERS = (
    # First, since a Keras model on the torch back end is an nn.Module too.
    ObjectConverter(keras_objects.is_model, _convert_keras_model, keras_objects.list_input_shapes),
    ObjectConverter(_is_torch_model, _convert_torch_model, _list_torch_inputs),
    ObjectConverter(classical_libraries.is_model, _convert_classical_model),
)
_FILE_CONVERTERS = (
    FileConverter(
        "a PyTorch exported program",
        (".pt2",),
        is_exported_program,
        _require_torch,
        convert_exported_program,
    ),
    FileConverter(
        "a saved booster",
        (".json", ".ubj", ".txt", ".cbm"),
        lambda data: classical_libraries.library_of_file(data) is not None,
        classical_libraries.require_file_libraries,
        files.convert_file,
        parsed_natively=True,
    ),
    FileConverter(
        "a file of skops",
        (".skops",),
        is_skops_file,
        classical_libraries.require_file_libraries,
        files.convert_file,
    ),
    # Apart from the boosters, since nobody expects a file with their suffixes to be a pickle.
    FileConverter(
        "a pickle",
        (".joblib", ".pkl", ".pickle"),
        classical_libraries.is_model_file,
        classical_libraries.require_file_libraries,
        files.convert_file,
    ),
)
