"""Gives `network_probes` the gradients of a TensorFlow function, and of its first operators."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from tinymlaas.frameworks.network_probes import Backward, Differentiable
from tinymlaas.models.arrays import Array

# What Normalization, Rescaling and BatchNormalization are made of, and what only moves elements.
_SCALING = frozenset(
    ("Add", "AddV2", "Sub", "Mul", "RealDiv", "BiasAdd", "FusedBatchNormV3", "Cast", "Identity",
     "Reshape", "Transpose", "ExpandDims", "Squeeze", "ConcatV2", "Pad")
)  # fmt: skip


def differentiate(tf: Any, function: Callable[..., Sequence[Any]]) -> Differentiable:
    """Wrap a TensorFlow `function` as a NumPy one that returns outputs and a backward pass."""

    def call(inputs: Sequence[Array]) -> tuple[list[Array], Backward]:
        tensors = [tf.constant(each) for each in inputs]
        with tf.GradientTape() as tape:
            tape.watch([each for each in tensors if each.dtype.is_floating])
            outputs = function(*tensors)

        def backward(weights: Sequence[Array]) -> list[Array]:
            places = [at for at, each in enumerate(outputs) if each.dtype.is_floating]
            floats = [each for each in tensors if each.dtype.is_floating]
            slopes = iter(
                tape.gradient(
                    [outputs[at] for at in places],
                    floats,
                    [tf.constant(weights[at]) for at in places],
                    unconnected_gradients="zero",
                )
            )
            return [
                np.asarray(tf.convert_to_tensor(next(slopes)) if x.dtype.is_floating else 0 * x)
                for x in tensors
            ]

        return [np.asarray(each) for each in outputs], backward

    return call


def cut_after_scaling(frozen: Any) -> Callable[..., Sequence[Any]] | None:
    """Return the part of a `frozen` function that only scales its inputs; None if it has none."""
    left = list(frozen.inputs)
    seen = set()
    ends = []
    while left:
        tensor = left.pop()
        if tensor.name in seen:
            continue
        seen.add(tensor.name)
        readers = [each for each in tensor.consumers() if each.type != "Shape"]
        left += [each.outputs[0] for each in readers if each.type in _SCALING]
        if tensor.op.type != "Placeholder" and any(each.type not in _SCALING for each in readers):
            ends.append(tensor)
    return frozen.prune(frozen.inputs, ends) if ends else None
