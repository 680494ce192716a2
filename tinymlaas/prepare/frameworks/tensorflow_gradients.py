"""Gives `network_probes` the gradients of a TensorFlow function, and of its first operators."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.prepare.frameworks.network_probes import Backward, Differentiable

# What Normalization, Rescaling and BatchNormalization are made of, and what only moves elements.
_SCALING_OPERATIONS = frozenset(
    ("Add", "AddV2", "Sub", "Mul", "RealDiv", "BiasAdd", "FusedBatchNormV3", "Cast", "Identity",
     "Reshape", "Transpose", "ExpandDims", "Squeeze", "ConcatV2", "Pad")
)  # fmt: skip


def differentiate(tf: Any, function: Callable[..., Sequence[Any]]) -> Differentiable:
    """Wrap a TensorFlow `function` as a NumPy one that returns outputs and a backward pass."""

    def call(inputs: Sequence[Array]) -> tuple[list[Array], Backward]:
        tensors = [tf.constant(array) for array in inputs]
        with tf.GradientTape() as tape:
            tape.watch([tensor for tensor in tensors if tensor.dtype.is_floating])
            outputs = function(*tensors)

        def backward(weights: Sequence[Array]) -> list[Array]:
            float_outputs = [
                index for index, output in enumerate(outputs) if output.dtype.is_floating
            ]
            floats = [tensor for tensor in tensors if tensor.dtype.is_floating]
            slopes = iter(
                tape.gradient(
                    [outputs[index] for index in float_outputs],
                    floats,
                    [tf.constant(weights[index]) for index in float_outputs],
                    unconnected_gradients="zero",
                )
            )
            return [
                np.asarray(tf.convert_to_tensor(next(slopes)) if x.dtype.is_floating else 0 * x)
                for x in tensors
            ]

        return [np.asarray(output) for output in outputs], backward

    return call


def cut_after_scaling(frozen: Any) -> Callable[..., Sequence[Any]] | None:
    """Return the part of a `frozen` function that only scales its inputs; None if it has none."""
    # Walk forward from the inputs through scaling operators. A scaled tensor that any other
    # operator reads is an output of the part. An unscaled input (Placeholder) is none.
    pending = list(frozen.inputs)
    visited_names = set()
    ends = []
    while pending:
        tensor = pending.pop()
        if tensor.name in visited_names:
            continue
        visited_names.add(tensor.name)
        readers = [op for op in tensor.consumers() if op.type != "Shape"]
        pending += [reader.outputs[0] for reader in readers if reader.type in _SCALING_OPERATIONS]
        if tensor.op.type != "Placeholder" and any(
            reader.type not in _SCALING_OPERATIONS for reader in readers
        ):
            ends.append(tensor)
    return frozen.prune(frozen.inputs, ends) if ends else None
