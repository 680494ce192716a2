"""Finds the inputs on which a model computes NaN or infinity between its operators."""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.arrays import Array
from tinymlaas.models.float_limits import has_huge_values, has_singular_operators
from tinymlaas.models.reference import list_tensor_ids
from tinymlaas.models.sample_inputs import golden_inputs
from tinymlaas.models.tflite.model import read_tflite
from tinymlaas.module.verify.reference.runners import ModelFiles, RuntimeFactory

# Parts of operators' names in either format, in lower case.
_ROUNDING_NAMES = ("cast", "quantize")
_SUMMING_NAMES = (
    "average",
    "conv",
    "fully",
    "gemm",
    "gru",
    "lstm",
    "matmul",
    "mean",
    "sum",
    "while",
)
_COMPARING_NAMES = ("clip", "max", "min", "relu", "sigmoid", "sign", "tanh", "topk")
_GROWING_NAMES = ("mul", "square")


class Singularity(IntEnum):
    """What a model computes for one input, from the harmless to the worst."""

    NONE = 0
    SATURATED = 1
    """A tensor is huge or infinite, and the format defines all that follows."""
    OVERFLOW = 2
    """Huge numbers are summed, whose order then matters, or are made integers."""
    UNDEFINED = 3
    """NaN is compared or made an integer, which runtimes do differently; or a product overflows."""


class _Operator(NamedTuple):
    kind: str
    inputs: Sequence[object]
    outputs: Sequence[object]


def find_singularities(files: ModelFiles, samples: Sequence[Sequence[Array]]) -> list[int]:
    """Return the `Singularity` of each of a sequence of `samples`.

    Raises:
        UnsupportedModel: the reference cannot run the model, or show its tensors.
    """
    operators = _list_operators(files)
    tensor_ids = list_tensor_ids(files.static, files.summary.format)
    names = [operators[layer].outputs[output] for layer, output in tensor_ids]
    runtime = RuntimeFactory(files, samples[0]).open_standard(keep=tensor_ids)
    ratings = []
    for sample in samples:
        tensors = dict(zip(names, runtime.run(sample)[len(files.summary.outputs) :], strict=True))
        huge = {name for name, x in tensors.items() if has_huge_values(x)}
        nan = {name for name, x in tensors.items() if x.dtype.kind == "f" and np.isnan(x).any()}
        ratings.append(int(max((_rate(operator, huge, nan) for operator in operators), default=0)))
    return ratings


def needs_non_negative_inputs(files: ModelFiles) -> bool:
    """Return whether negative inputs give a NaN that the reference hides, and others do not.

    So it is with ``maximum(log(x), -3)`` of a spectrum. A search for test inputs avoids NaN only
    where the outputs show it.
    """
    if not has_singular_operators(files.summary):
        return False
    signed = golden_inputs(files.summary, 1)[0]
    magnitudes = [np.asarray(np.abs(x)) if x.dtype.kind == "f" else x for x in signed]
    try:
        if find_singularities(files, [signed]) != [Singularity.UNDEFINED]:
            return False
        outputs = RuntimeFactory(files, signed).open_standard().run(signed)
        is_hidden = all(np.isfinite(output).all() for output in outputs)
        return is_hidden and find_singularities(files, [magnitudes]) != [Singularity.UNDEFINED]
    except (Rejection, ValueError):  # for example a sequence of tensors
        return False


def _rate(operator: _Operator, huge: set[object], nan: set[object]) -> Singularity:
    """Rate one operator, given the tensors that have `huge` values and those that have `nan`."""

    def is_one_of(*parts: str) -> bool:
        return any(part in operator.kind.lower() for part in parts)

    reads_huge = not huge.isdisjoint(operator.inputs)
    writes_huge = not huge.isdisjoint(operator.outputs)
    if not nan.isdisjoint(operator.inputs) and is_one_of(
        *_COMPARING_NAMES, *_ROUNDING_NAMES, *_SUMMING_NAMES
    ):
        return Singularity.UNDEFINED
    if writes_huge and not reads_huge and is_one_of(*_GROWING_NAMES):
        return Singularity.UNDEFINED
    if reads_huge and is_one_of(*_SUMMING_NAMES, *_ROUNDING_NAMES):
        return Singularity.OVERFLOW
    return Singularity.SATURATED if writes_huge else Singularity.NONE


def _list_operators(files: ModelFiles) -> list[_Operator]:
    if files.summary.format is ModelFormat.TFLITE:
        operators = read_tflite(files.static).graphs[0].operators
        return [
            _Operator(operator.name, operator.inputs, operator.outputs) for operator in operators
        ]
    from tinymlaas.models.onnx.graph import parse_onnx

    nodes = parse_onnx(files.static).graph.node
    return [_Operator(node.op_type, list(node.input), list(node.output)) for node in nodes]
