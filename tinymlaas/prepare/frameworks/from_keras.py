"""Reads Keras models: ``.keras``, and HDF5 of Keras 2 or 3."""

from __future__ import annotations

import io
import json
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import InvalidModel, UnsupportedModel
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.user_files.zip_files import ZipLimits, open_zip
from tinymlaas.models.arrays import Array
from tinymlaas.models.library_output import first_line
from tinymlaas.models.model_limits import DEFAULT_LIMITS
from tinymlaas.models.state_pairs import declare_state
from tinymlaas.models.static_shapes import Shapes, match_shapes
from tinymlaas.models.user_names import pair_names
from tinymlaas.prepare.frameworks import libraries
from tinymlaas.prepare.frameworks.fixed_inputs import check_input_names, input_spec
from tinymlaas.prepare.frameworks.keras_objects import EXPORT_ADVICE
from tinymlaas.prepare.frameworks.keras_state import RecurrentState
from tinymlaas.prepare.frameworks.keras_weight_paths import WEIGHTS, repair_weight_paths
from tinymlaas.prepare.frameworks.network_samples import ROUNDING_TOLERANCES, Calls
from tinymlaas.prepare.frameworks.tensorflow_converter import convert
from tinymlaas.prepare.quantise.source_model import HDF5_MAGIC, NEAR, ModelInterface

# The files that every ``.keras`` archive holds.
_MEMBERS = {"metadata.json", "config.json", WEIGHTS}
_ZIP_LIMITS = ZipLimits(unpacked_bytes=4 * DEFAULT_LIMITS.file_bytes)
_LAMBDAS = ("Lambda", "__lambda__")
# The packages that a model's configuration may refer to.
_KERAS_OWN = ("keras", "tf_keras", "builtins")
# Classes of Keras's own that are not in `keras.layers`.
_KERAS_UNEXPORTED = ("Functional", "Sequential", "TFOpLambda", "SlicingOpLambda")
_NO_CODE = f"Python code in a file is not run; {EXPORT_ADVICE}"
_OTHER_FLOATS = ("float16", "bfloat16", "float64", "mixed_float16", "mixed_bfloat16")


def load_keras_file(data: bytes, name: str, shapes: Shapes, scratch: Path) -> FloatKerasModel:
    """Load a ``.keras`` or HDF5 file without running any code in it.

    Raises:
        InvalidModel: it is no such file, or is damaged.
        UnsupportedModel: it contains code, or layers that are not Keras's own.
        UsageError: `shapes` names an unknown input, or leaves a dimension open.
    """
    config = check_keras_file(data, name)
    reject_custom_code(config, name)
    tf = libraries.import_tensorflow()
    keras, reference = _import_matching_keras(data)
    path = scratch / ("model.h5" if data.startswith(HDF5_MAGIC) else "model.keras")
    path.write_bytes(_with_readable_weights(data, name, keras))
    try:
        original = keras.saving.load_model(path, compile=False, safe_mode=True)
        model, types = copy_in_float32(original, config)
    except Exception as error:  # a deserialised layer may raise anything
        _reject_unknown_layers(config, keras, name)
        raise UnsupportedModel(
            f"{name}: Keras cannot load it: {first_line(error).rstrip('.')}. "
            "Save it again with a current Keras, or give it as .tflite"
        ) from error
    if not getattr(model, "inputs", None):
        raise UnsupportedModel(f"{name}: a subclassed model has no fixed inputs: {EXPORT_ADVICE}")
    return FloatKerasModel(tf, reference, original, model, types, name=name, shapes=shapes)


def _with_readable_weights(data: bytes, name: str, keras: Any) -> bytes:
    """Return the file with its weights where `keras` looks for them."""
    expects_backslashes = os.name == "nt" and keras.__name__ == "tf_keras"
    if data.startswith(HDF5_MAGIC) or expects_backslashes:
        return data
    try:
        return repair_weight_paths(open_zip(data, _ZIP_LIMITS)) or data
    except Exception as error:  # all errors of zlib, zipfile and h5py come from the file
        raise InvalidModel(
            f"{name}: damaged .keras file: {first_line(error).rstrip('.')}. Export the model again"
        ) from None


class FloatKerasModel:
    """A functional or sequential model, run by Keras itself on TensorFlow."""

    def __init__(
        self,
        tf: Any,
        reference: str,
        original: Any,
        in_float32: Any,
        types: Sequence[str],
        *,
        name: str,
        shapes: Shapes,
    ) -> None:
        """Take the `original`, which is the reference, and the model `in_float32` to convert.

        `types` are the other float types that the original uses.

        Raises:
            UsageError: `shapes` names an unknown input, or leaves a dimension open.
        """
        self._tf = tf
        # The name and version of the Keras that the conversion is compared with.
        self.reference = reference
        self._original = original
        self._model = in_float32
        # By how much of an output's range the conversion may differ. `NEAR` is that for float32.
        self.tolerance = max(
            ROUNDING_TOLERANCES.get(float_type, NEAR) for float_type in ("float32", *types)
        )
        self._state = RecurrentState(self._tf, self._model)
        self._predict = tf.function(partial(self._call_keras, original), autograph=False)
        notes = (Code.COMPUTED_IN_FLOAT32(types=" and ".join(types)),) if types else ()
        self.boundary = replace(self._read_inputs_and_outputs(name, shapes), notes=notes)

    def _list_inputs(self) -> Sequence[Any]:
        """Return something with the name, shape and type of each input."""
        return list(self._model.inputs)

    def _name_outputs(self) -> Sequence[tuple[str, str]]:
        """Return the exporter's name and the user's for each output."""
        exported = [tensor.name for tensor in self._original.outputs]
        return list(zip(exported, name_outputs(self._original), strict=True))

    def _read_inputs_and_outputs(self, name: str, shapes: Shapes) -> ModelInterface:
        """Describe the model's inputs and outputs, with recurrent state last in both.

        The shapes of the outputs come from a run on zeros.
        """
        inputs = self._list_inputs()
        shapes = match_shapes(shapes, [tensor.name for tensor in inputs])
        check_input_names(shapes, [tensor.name for tensor in inputs])
        input_specs = [
            input_spec(
                tensor.name,
                list(tensor.shape),
                self._tf.as_dtype(tensor.dtype).name,
                name,
                shapes.get(tensor.name),
            )
            for tensor in inputs
        ]
        state_names = [declare_state(state_name) for state_name in self._state.names]
        for (state_input, _), variable in zip(state_names, self._state.variables, strict=True):
            input_specs.append(
                TensorSpec(name=state_input, shape=tuple(variable.shape), dtype=DType.FLOAT32)
            )
        answers = self.run([np.zeros(spec.shape, spec.dtype.value) for spec in input_specs])
        exported = self._name_outputs()
        names = [
            *(name for name, _ in exported),
            *(state_output for _, state_output in state_names),
        ]
        outputs = tuple(
            TensorSpec(name=n, shape=tuple(a.shape), dtype=DType(a.dtype.name))
            for n, a in zip(names, answers, strict=True)
        )
        name_pairs = [(tensor.name, tensor.name) for tensor in inputs]
        name_pairs += exported
        return ModelInterface(tuple(input_specs), outputs, user_names=pair_names(name_pairs))

    def _call_keras(self, model: Any, *inputs: Any) -> list[Any]:
        nest = self._tf.nest
        structure = getattr(model, "input", None)  # a sequential model has none
        return list(nest.flatten(model(nest.pack_sequence_as(structure, inputs), training=False)))

    def _call_model(self, *inputs: Any) -> list[Any]:
        """Call the float32 model; its state is the last of the inputs and outputs."""
        count = len(inputs) - len(self._state.variables)
        with self._state.replaced_by([*map(self._tf.convert_to_tensor, inputs[count:])]) as state:
            return [*self._call_keras(self._model, *inputs[:count]), *state]

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run the Keras model on one sample, and return its float outputs."""
        return [np.asarray(output) for output in self._call_model(*inputs)]

    def predict(self, calls: Calls) -> list[list[Array]]:
        """Return what the model as it was saved gives for `calls` in a row, after a reset."""
        with RecurrentState(self._tf, self._original).zeroed():
            return [[np.asarray(y) for y in self._predict(*inputs)] for inputs in calls]

    def to_tflite(self, *, unrolled: bool) -> tuple[bytes, Any]:
        """Convert the Keras model as `convert` does; `unrolled` unrolls its recurrent layers.

        A model with a mask is always unrolled, since released modules of such a model take new
        weights only for the unrolled layers.
        """
        all_layers = self._model._flatten_layers()
        unrolled |= any(
            hasattr(x, "mask_value") or getattr(x, "mask_zero", False) for x in all_layers
        )
        layers = [part for part in self._model._flatten_layers() if hasattr(part, "unroll")]
        before = [(x.unroll, getattr(x, "_could_use_gpu_kernel", False)) for x in layers]
        for layer in layers if unrolled else ():
            layer.unroll = True
            layer._could_use_gpu_kernel = False  # Keras 2 would ignore `unroll`
        try:
            with _suspend_cell_dropout(self._model):
                return convert(self._tf, self._call_model, self.boundary)
        finally:
            for layer, settings in zip(layers, before, strict=True):
                layer.unroll, layer._could_use_gpu_kernel = settings


def name_outputs(model: Any) -> list[str]:
    """Return the keys of a Keras model's outputs, or else the names of their layers."""
    structure = model.outputs if hasattr(model, "add") else model.output  # sequential, functional
    if isinstance(structure, dict) and len(structure) == len(model.outputs):
        return [str(key) for key in sorted(structure)]  # the order of tf.nest
    names = [tensor._keras_history[0].name for tensor in model.outputs]
    return [
        name if names.count(name) == 1 else f"{name}_{names[:number].count(name)}"
        for number, name in enumerate(names)
    ]


def copy_in_float32(model: Any, saved: Any) -> tuple[Any, list[str]]:
    """Return a Keras model that computes in float32, and the other types that `model` uses.

    `saved` is the configuration in its file.
    """
    types = sorted(
        {holder[key].removeprefix("mixed_") for holder, key in _find_other_floats(saved)}
    )
    if not types:
        return model, types
    config = model.get_config()
    for container, key in _find_other_floats(config):
        container[key] = "float32"
    copy = type(model).from_config(config)
    copy.set_weights(
        [x if x.dtype.kind in "iub" else x.astype(np.float32) for x in model.get_weights()]
    )
    return copy, types


def _find_other_floats(config: Any) -> list[tuple[dict[str, Any], str]]:
    """Return the objects and keys where a configuration names a float type other than float32."""
    locations = []
    for json_object in _iter_json_objects(config):
        is_policy = str(json_object.get("class_name")).endswith("Policy")
        holder, key = (json_object["config"], "name") if is_policy else (json_object, "dtype")
        if holder.get(key) in _OTHER_FLOATS:
            locations.append((holder, key))
    return locations


@contextmanager
def _suspend_cell_dropout(model: Any) -> Iterator[None]:
    """Set the dropout of recurrent cells to zero.

    Keras 3 draws their masks also in inference. It uses none of them, but that writes the state of
    a random generator, which TensorFlow cannot freeze.
    """
    cells = [layer for layer in model._flatten_layers() if hasattr(layer, "get_dropout_mask")]
    rates = [(part.dropout, part.recurrent_dropout) for part in cells]
    try:
        for cell in cells:
            cell.dropout = cell.recurrent_dropout = 0.0
        yield
    finally:
        for cell, cell_rates in zip(cells, rates, strict=True):
            cell.dropout, cell.recurrent_dropout = cell_rates


def _reject_unknown_layers(config: Any, keras: Any, name: str) -> None:
    """Name a custom layer of a file that Keras cannot load; not all files give a class's module."""
    for json_object in _iter_json_objects(config):
        layers = json_object.get("layers")
        for layer in layers if isinstance(layers, list) else ():
            if not isinstance(layer, dict) or str(layer.get("module")).startswith(
                ("keras", "tf_keras")
            ):
                continue
            kind = str(layer.get("class_name"))
            if kind not in _KERAS_UNEXPORTED and not hasattr(keras.layers, kind):
                raise UnsupportedModel(f"{name}: {kind[:80]} is a custom layer: {_NO_CODE}")


def check_keras_file(data: bytes, name: str) -> Any:
    """Check that a file is a Keras model before Keras opens it; return its configuration.

    Raises:
        InvalidModel: says what it is instead, or what is wrong with it.
    """
    if len(data) > DEFAULT_LIMITS.file_bytes:
        raise InvalidModel(
            f"{name}: is larger than {DEFAULT_LIMITS.file_bytes >> 20} MiB. Use a smaller model"
        )
    kind = "HDF5" if data.startswith(HDF5_MAGIC) else ".keras"
    try:
        if kind == "HDF5":
            text = _read_hdf5_attribute(data, "model_config")
            if text is None:
                raise InvalidModel(
                    f"{name}: is an HDF5 file, but not a complete Keras model: it holds only "
                    "weights; save with model.save()"
                )
            return json.loads(text)
        archive = open_zip(data, _ZIP_LIMITS)
        if not _MEMBERS.issubset(archive.namelist()):
            raise InvalidModel(
                f"{name}: is a ZIP file, but not a .keras model. "
                "Unpack it, and give the model's own file"
            )
        config = json.loads(archive.read("config.json"))
        config.pop("compile_config", None)  # a custom loss is no obstacle: it is never loaded
        return config
    except InvalidModel:
        raise
    except Exception as error:  # all errors of zlib, zipfile, h5py and json come from the file
        raise InvalidModel(
            f"{name}: damaged {kind} file: {first_line(error).rstrip('.')}. Export the model again"
        ) from None


def reject_custom_code(config: Any, name: str) -> None:
    """Reject a Keras model whose configuration refers to Python code from outside Keras.

    Keras' `safe_mode` is not enough: up to Keras 3.11.2 it was silently ignored for HDF5
    (CVE-2025-9905), and tf_keras imports any module that a file names.

    Raises:
        UnsupportedModel: names the layer or module.
    """
    for json_object in _iter_json_objects(config):
        kind = json_object.get("class_name")
        inner = json_object.get("config")
        if kind in _LAMBDAS:
            called = f" '{inner['name']}'" if isinstance(inner, dict) and "name" in inner else ""
            raise UnsupportedModel(f"{name}: layer{called} is a Lambda: {_NO_CODE}")
        module = json_object.get("module")
        if kind and isinstance(module, str) and module.partition(".")[0] not in _KERAS_OWN:
            raise UnsupportedModel(
                f"{name}: {str(kind)[:80]} is a custom class from {module[:80]}: {_NO_CODE}"
            )


def _iter_json_objects(config: Any) -> Iterator[dict[str, Any]]:
    """Yield all JSON objects in `config`, at any depth."""
    pending = [config]
    while pending:
        value = pending.pop()
        if isinstance(value, dict):
            yield value
            pending += value.values()
        elif isinstance(value, list | tuple):
            pending += value


def _read_hdf5_attribute(data: bytes, name: str) -> str | None:
    """Return a text attribute that Keras writes to HDF5 files; None if `data` lacks it."""
    import h5py

    with h5py.File(io.BytesIO(data), "r") as file:
        value = file.attrs.get(name)
    return value.decode() if isinstance(value, bytes) else value


def _read_keras_version(data: bytes) -> str | None:
    """Return the version of the Keras that saved a checked file; None if it does not say."""
    if data.startswith(HDF5_MAGIC):
        return _read_hdf5_attribute(data, "keras_version")
    try:
        return str(json.loads(open_zip(data, _ZIP_LIMITS).read("metadata.json"))["keras_version"])
    except Exception:  # Keras says what is wrong with it
        return None


def _import_matching_keras(data: bytes) -> tuple[Any, str]:
    """Return the Keras module that can load the model file, and its name and version.

    A file from Keras 2 needs Keras 2 (tf_keras).
    """
    made_by = _read_keras_version(data)
    if made_by is not None and not made_by.startswith("3"):
        try:
            import tf_keras
        except ModuleNotFoundError:  # Keras 3 reads most of these files
            pass
        else:
            return tf_keras, f"Keras {version('tf_keras')}"
    import keras

    return keras, f"Keras {version('keras')}"
