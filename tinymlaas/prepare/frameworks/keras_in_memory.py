"""Converts a Keras model in memory, and checks the result against that object.

If saving and loading preserves the model, its ``.keras`` file is converted, which keeps the tensor
names. Other models are traced here, since only this process has the user's classes and functions.
"""

from __future__ import annotations

import contextlib
import io
import logging
import random
import sys
import tempfile
import warnings
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np

from tinymlaas.contract.errors import TinymlaasError, UnsupportedModel, UsageError
from tinymlaas.contract.tensors import name_by_position
from tinymlaas.models.export_mark import add_mark
from tinymlaas.models.library_output import first_line
from tinymlaas.models.static_shapes import Shapes
from tinymlaas.prepare.frameworks import keras_names, libraries
from tinymlaas.prepare.frameworks.conversion import Conversion, UserSamples
from tinymlaas.prepare.frameworks.from_keras import (
    FloatKerasModel,
    check_keras_file,
    name_outputs,
    reject_custom_code,
)
from tinymlaas.prepare.frameworks.keras_objects import Dimensions, find_input_structure, save_model
from tinymlaas.prepare.frameworks.network_samples import find_first_sample, read_user_samples
from tinymlaas.prepare.frameworks.tensorflow_comparison import (
    ComparedConversion,
    compare_outputs,
    generate_inputs,
    split_inputs,
)
from tinymlaas.prepare.quantise.source_model import NEAR, is_quantised

_NAME = "the Keras model"
_LIBRARIES = ("keras", "tf_keras")


def convert_model(model: Any, example: object, samples: UserSamples) -> Conversion:
    """Turn a Keras model in memory into a file to compile, and check that file against the model.

    It is a ``.keras`` file if saving preserves the model, and else TFLite. `example` is an input
    that shows the shapes, or None. The model is not changed.

    Raises:
        UsageError: it has no weights yet, or the shapes of its inputs are not known.
        UnsupportedModel: it cannot be converted, or then computes other numbers.
    """
    if not model.built:
        raise UsageError("the Keras model is not built: begin it with keras.Input, and train it")
    library = next(
        x for x in _LIBRARIES if isinstance(model, getattr(sys.modules.get(x), "Model", ()))
    )
    keras = sys.modules[library]
    is_plain = example is None and _is_functional(model) and not _find_own_code(model)
    with _leave_no_trace():
        if keras.backend.backend() != "tensorflow":
            return _save_for_tensorflow(model, keras, is_plain=is_plain)
        live = _LiveModel(model, f"Keras {libraries.version(library)}", example, samples)
        if is_plain and (saved := _save_if_equal(live, keras, samples)):
            return Conversion(saved, layer_names=live.name_layers())
        return _trace(live, samples)


def _trace(live: _LiveModel, samples: UserSamples) -> Conversion:
    """Convert the model to TFLite in this process, and compare the two."""
    conversion = ComparedConversion(live, _NAME)
    operators = (operator.name for operator in conversion.inspected.summary.operators)
    if samples.quantises and any("SEQUENCE" in name for name in operators):
        conversion = ComparedConversion(live, _NAME, unrolled=True)  # fused, it has no int8 form
    generated_count, weakness = conversion.compare_on_generated()
    compared_samples = conversion.compare_on_samples(samples)
    return Conversion(
        add_mark(conversion.inspected.model, live.reference, generated_count),
        compared_samples,
        layer_names=live.name_layers(conversion.frozen),
        notes=(*live.boundary.notes, *(() if compared_samples else weakness)),
        is_keras=True,
        is_quantised=is_quantised(conversion.inspected.summary),
    )


def _save_if_equal(live: _LiveModel, keras: Any, samples: UserSamples) -> bytes | None:
    """Return the model as ``.keras`` bytes; None if a round trip fails or alters its outputs."""
    try:
        data, copy = _save_and_load(live.object, keras)
        loaded = _LiveModel(copy, live.reference, None, samples)
        inputs, state = split_inputs(live.boundary)
        files = read_user_samples(samples, inputs, in_order=bool(state))
        for calls in (generate_inputs(live), *files):
            compare_outputs(live.predict(calls), loaded.predict(calls), live.reference, NEAR)
    except Exception:  # tracing either succeeds, or says what is wrong
        return None
    return data


def _save_and_load(model: Any, keras: Any) -> tuple[bytes, Any]:
    data = save_model(model)
    reject_custom_code(check_keras_file(data, _NAME), _NAME)
    with tempfile.TemporaryDirectory() as folder:
        (path := Path(folder, "model.keras")).write_bytes(data)
        return data, keras.saving.load_model(path, compile=False, safe_mode=True)


def _save_for_tensorflow(model: Any, keras: Any, *, is_plain: bool) -> Conversion:
    """Save a Keras model that runs on JAX or PyTorch as a ``.keras`` file, for later conversion.

    Raises UnsupportedModel if saving changes its results, or unless it `is_plain`: without custom
    code or an example input. Those need tracing, which only TensorFlow's back end can do.
    """
    advice = (
        "build it with KERAS_BACKEND=tensorflow, load its weights with load_weights, and pass that"
    )
    if not is_plain:
        obstacle = _find_own_code(model) or "an example"
        raise UnsupportedModel(
            f"{_NAME} has {obstacle}, which needs TensorFlow's back end: {advice}"
        )
    data, copy = _save_and_load(model, keras)
    generator = np.random.Generator(np.random.Philox(0))
    batch = [
        generator.random([size or 8 for size in tensor.shape]).astype(tensor.dtype)
        for tensor in model.inputs
    ]
    # Compare the model with its copy on a random batch, unless a call would change its state.
    if not any(getattr(layer, "stateful", False) for layer in model._flatten_layers()):
        with contextlib.suppress(ValueError):  # an open dimension may need to be larger
            original_outputs, copy_outputs = (
                [
                    *map(
                        keras.ops.convert_to_numpy,
                        keras.tree.flatten(network(batch if batch[1:] else batch[0])),
                    )
                ]
                for network in (model, copy)
            )
            if not all(
                np.allclose(*pair, equal_nan=True)
                for pair in zip(original_outputs, copy_outputs, strict=True)
            ):
                raise UnsupportedModel(f"{_NAME} gives other results once it is saved: {advice}")
    return Conversion(data, layer_names=keras_names.name_layers(model, _list_output_layers(model)))


def _is_functional(model: Any) -> bool:
    """Return whether a model declares its inputs; a subclass may do so and then override `call`."""
    return bool(getattr(model, "inputs", None) and getattr(model, "outputs", None))


def _find_own_code(model: Any) -> str:
    """Name a class or function in a model that is not Keras's; empty if it has none.

    A file has only the name of such a function, which Keras may take for one of its own.
    """
    for layer in model._flatten_layers():
        functions = (
            x for x in vars(layer).values() if hasattr(x, "__code__") or hasattr(x, "func")
        )
        for definition in (type(layer), *(() if hasattr(layer, "layers") else functions)):
            if str(getattr(definition, "__module__", "")).partition(".")[0] not in _LIBRARIES:
                return f"your own code ({getattr(definition, '__name__', layer.name)})"
    return ""


def _list_output_layers(model: Any) -> list[str]:
    """Return the name of the layer that computes each output, such as ``inner_model.dense``."""

    def name(layer: Any) -> str:
        if _is_functional(layer) and len(layer.outputs) == 1:
            return f"{layer.name}.{_list_output_layers(layer)[0]}"
        return str(layer.name)

    return [name(tensor._keras_history[0]) for tensor in model.outputs]


class _LiveModel(FloatKerasModel):
    """Wraps a user's Keras model in memory (`object`), so that it can be run and converted."""

    def __init__(self, model: Any, reference: str, example: object, samples: UserSamples) -> None:
        """Find the inputs of `model`; `reference` is the name and version of its Keras."""
        import tensorflow as tf

        self.object = model
        self._tf = tf
        # How the model's outputs are nested. `_call_keras` records it, and the base class calls
        # that before it asks `_name_outputs`.
        self._result = None
        self._structure, self._tensors = self._find_inputs(example, samples)
        policies = [layer.dtype_policy for layer in model._flatten_layers()]
        types = sorted(
            {policy.compute_dtype for policy in policies} & {"float16", "bfloat16", "float64"}
        )
        shapes: Shapes = samples.shapes
        try:
            super().__init__(tf, reference, model, model, types, name=_NAME, shapes=shapes)
        except TinymlaasError:
            raise
        except Exception as error:  # the user's code may raise anything
            shape_list = ", ".join(str(tuple(tensor.shape)) for tensor in self._tensors)
            raise UsageError(
                f"{_NAME} does not accept float inputs of the shape {shape_list} "
                f"({_cause(error)}): give one input as example, with a batch of one"
            ) from None

    def _find_inputs(self, example: object, samples: UserSamples) -> tuple[Any, list[Any]]:
        """Return how the model's inputs are nested, and each one's name, shape and type.

        They come from the model, the `example` or the first sample. Raises UsageError if none tells
        them, or if the example has the wrong number of inputs.
        """
        model = self.object
        nest = self._tf.nest
        if _is_functional(model):
            structure = getattr(model, "input", None)
            if isinstance(example, Mapping) and not isinstance(structure, Mapping):
                example = [example.get(model_input.name) for model_input in model.inputs]
            example_shapes = [np.shape(array) for array in nest.flatten(example)]
            if example is not None and len(example_shapes) != len(model.inputs):
                raise UsageError(
                    f"{_NAME} has {len(model.inputs)} inputs, its example {len(example_shapes)}. "
                    "Give one array for each input"
                )
            return structure, [
                SimpleNamespace(
                    name=x.name,
                    dtype=x.dtype,
                    shape=_fill(x.shape, example_shapes[index] if example is not None else ()),
                )
                for index, x in enumerate(model.inputs)
            ]
        structure = find_input_structure(model, example)
        is_open = structure is None or any(None in np.shape(x)[1:] for x in nest.flatten(structure))
        if example is None and is_open and (first := find_first_sample(samples)):
            arrays = list(first.values())
            # Inputs that the user gave without names become a list, and others a dictionary.
            several = arrays if name_by_position(0) in first else first
            structure = several if arrays[1:] else arrays[0]
        if structure is None:
            raise UsageError(
                f"{_NAME} does not tell the shape of its input: give samples as data, or one input "
                "as in example=x[:1]"
            )
        keys = sorted(structure) if isinstance(structure, Mapping) else ()
        leaves = nest.flatten(structure)
        names = keys if len(keys) == len(leaves) else [f"input_{n}" for n in range(len(leaves))]
        return structure, [
            SimpleNamespace(name=str(name), shape=np.shape(x), dtype=_choose_type(x))
            for name, x in zip(names, leaves, strict=True)
        ]

    def _list_inputs(self) -> Sequence[Any]:
        return [
            SimpleNamespace(
                name=x.name, shape=x.shape, dtype=_narrow(self._tf.as_dtype(x.dtype).name)
            )
            for x in self._tensors
        ]

    def _name_outputs(self) -> Sequence[tuple[str, str]]:
        """Return (name in the exported file, name that the user knows) for each output.

        Names are dictionary keys or layer names, or else ``output_0`` and so on. Keras's own tensor
        numbers are avoided, since they depend on what the process has built before.
        """
        count = len(self._tf.nest.flatten(self._result))
        if isinstance(self._result, Mapping) and len(self._result) == count:
            return [(str(key), str(key)) for key in sorted(self._result)]
        if _is_functional(self.object) and len(self.object.outputs) == count:
            input_names = {tensor.name for tensor in self._tensors}
            return [
                (name + "_" * (name in input_names), name) for name in name_outputs(self.object)
            ]
        return [(f"output_{number}", "") for number in range(count)]

    def _call_keras(self, model: Any, *inputs: Any) -> list[Any]:
        tf = self._tf
        cast_inputs = [
            tf.cast(x, spec.dtype) for x, spec in zip(inputs, self._tensors, strict=True)
        ]
        result = model(tf.nest.pack_sequence_as(self._structure, cast_inputs), training=False)
        self._result = tf.nest.map_structure(lambda _: 0, result)
        return [tf.cast(output, _narrow(output.dtype.name)) for output in tf.nest.flatten(result)]

    def _call_model(self, *inputs: Any) -> list[Any]:
        with _compute_in_float32(self.object):
            return super()._call_model(*inputs)

    def name_layers(self, frozen: Any = None) -> tuple[tuple[str, str], ...]:
        """Return pairs of a tensor name pattern and the Keras layer that it belongs to.

        A subclassed model needs its `frozen` function for that.
        """
        if _is_functional(self.object):
            return keras_names.name_layers(self.object, _list_output_layers(self.object))
        outputs = frozen.outputs[: len(self.boundary.outputs)]  # taking gradients appends others
        sources = [output.op.inputs[0].name for output in outputs if output.op.inputs]
        return keras_names.name_layers(self.object, [f"/{source}" for source in sources])


def _fill(declared: Sequence[int | None], example_shape: Sequence[int]) -> tuple[int | None, ...]:
    """Fill the unknown dimensions of `declared` from `example_shape`, if their ranks match."""
    if len(example_shape) != len(declared):
        return tuple(declared)
    return tuple(size or other for size, other in zip(declared, example_shape, strict=True))


def _choose_type(example: Any) -> str:
    kind = example.dtype if isinstance(example, Dimensions) else np.asarray(example).dtype.name
    return _narrow(kind)


def _narrow(kind: str) -> str:
    """Return the dtype that a module uses for `kind`: every float type becomes float32."""
    return "float32" if "float" in kind else kind


@contextlib.contextmanager
def _compute_in_float32(model: Any) -> Iterator[None]:
    """Make a Keras model's mixed-precision layers compute in float32 within the block.

    Their variables are float32 already.
    """

    def set_policy(layer: Any, policy: Any) -> None:
        if hasattr(layer, "_set_dtype_policy"):  # Keras 2
            layer._set_dtype_policy(policy)
        else:
            layer.dtype_policy = policy

    layers = model._flatten_layers()
    mixed = [(x, x.dtype_policy) for x in layers if x.dtype_policy.name.startswith("mixed_")]
    try:
        for layer, _ in mixed:
            set_policy(layer, "float32")
        yield
    finally:
        for layer, policy in mixed:
            set_policy(layer, policy)


@contextlib.contextmanager
def _leave_no_trace() -> Iterator[None]:
    """Silence warnings and stdout in the block, and restore the state of `random` after it.

    Keras seeds new weights from that state, so a conversion must not change it.
    """
    state = random.getstate()
    level = logging.root.manager.disable
    logging.disable(logging.WARNING)
    try:
        with warnings.catch_warnings(), contextlib.redirect_stdout(io.StringIO()):
            warnings.simplefilter("ignore")
            yield
    finally:
        logging.disable(level)
        random.setstate(state)


def _cause(error: Exception) -> str:
    """Return the line of an error that gives its cause; Keras begins with the layer's name."""
    lines = [x.replace("\x1b[1m", "").replace("\x1b[0m", "") for x in str(error).splitlines()]
    causes = (x.strip() for x in lines if x.strip() and not x.startswith("Exception encountered"))
    return next(causes, first_line(error))[:200]
