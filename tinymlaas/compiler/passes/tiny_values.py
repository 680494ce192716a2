"""Decides where floats below `TINY` may be *flushed*, which means replaced by zero.

Many processors of Linux machines are slow on subnormal numbers. A state decays to such numbers
while its input is silent, and weight decay leaves them in dead filters.

A zero in place of a tiny number matters only at a *singular* step, such as a division by that
number, its logarithm, root or sign, or its product with a huge constant. So this is a forward
data-flow analysis. It follows the flushed tensors until a step *absorbs* the difference, as the sum
with a bias or an epsilon does.
A layer that is not known to be continuous at zero counts as singular.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

import numpy as np

from tinymlaas.compiler.layers import QuantizeLayer
from tinymlaas.compiler.layers import float32 as f32
from tinymlaas.compiler.layers.features import FilterBankLayer, FourierLayer
from tinymlaas.compiler.layers.finite_checks import find_checked_states, find_dependent_steps
from tinymlaas.compiler.layers.float32 import TINY, Floats
from tinymlaas.compiler.layers.indexing import MinMaxLayer, UnquantisedLayer
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.layers.matmul import MatMulF32Layer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.passes.sensitivity import KEEPING_NOISE_SMALL

_MIN_OFFSET = 2.0**-40  # just below 1e-12, the smallest usual epsilon
_MAX_FACTOR = 2.0**32  # its product with `TINY` is still far below `_MIN_OFFSET`
_MIN_NORMAL = 2.0**-126
_SINGULAR_FUNCTIONS = ("ceil", "floor", "log", "reciprocal", "rsqrt", "sqrt")
_ABSORBING_FUNCTIONS = ("cos", "exp", "logistic", "softplus")  # they are far from zero at zero
_COMPARISONS = ("equal", "not_equal", "greater", "greater_equal", "less", "less_equal")
_LINEAR = f32.ConvolutionF32 | FilterBankLayer | FourierLayer
_WEIGHTED = f32.ConvolutionF32 | f32.RecurrentF32Layer
_CONTINUOUS = KEEPING_NOISE_SMALL | _LINEAR | f32.QuantizeRowsLayer


def may_flush_states(program: Program, *, by_value: bool) -> bool:
    """Return whether what is carried between inferences, turns and time steps may be flushed.

    Without `by_value`, the answer holds for any weights and constants.
    """
    return not _reaches_singularity(program, _list_decaying(program), by_value)


def flush_tiny_weights(program: Program) -> Program:
    """Return `program` without tiny weights and biases, unless a later step could tell."""
    input_readers = find_dependent_steps(
        program, program.inputs, lambda step: not isinstance(step.layer, _WEIGHTED)
    )
    flushed_layers = {
        step: layer
        for step in program.steps
        if (layer := _flush_layer(step, reads_inputs=step in input_readers))
    }
    results = [number for step in flushed_layers for number in step.outputs]
    if not results or _reaches_singularity(program, results, by_value=True):
        return program
    return program.rewrite_steps(lambda x: replace(x, layer=flushed_layers.get(x, x.layer)))


def _flush_layer(step: Step, *, reads_inputs: bool) -> f32.FloatLayer | None:
    """Return a step's layer with its tiny numbers flushed; None if it has none."""
    match layer := step.layer:
        case f32.ConvolutionF32(scales=None, int8_weights=False):
            filters = np.asarray(layer.weights, np.float32)
            if arrays := _flush_arrays(filters, layer.bias, reads_inputs=reads_inputs):
                return replace(layer, weights=arrays[0], bias=arrays[1])
        case f32.RecurrentF32Layer(int16_inputs=(False, False)):
            if arrays := _flush_arrays(*layer.weights, *layer.biases, reads_inputs=reads_inputs):
                weights = (arrays[0], arrays[1])
                return replace(layer, weights=weights, biases=(arrays[2], arrays[3]))
    return None


def _flush_arrays(*arrays: Floats, reads_inputs: bool) -> list[Floats]:
    """Return the flushed arrays of a layer; none if it has no tiny numbers, or no ordinary ones.

    The first array multiplies the layer's input, whose channels are its last axis. If the layer
    `reads_inputs` of the model, a channel without an ordinary weight may hold huge numbers, such as
    a star's mass in kilograms. Only the subnormal weights of that channel are flushed.
    """
    masks = [(array > -TINY) & (array < TINY) & (array != 0) for array in arrays]
    if reads_inputs and masks[0].any():
        magnitudes = np.abs(arrays[0])
        channel_peaks = magnitudes.reshape(-1, magnitudes.shape[-1]).max(axis=0)
        masks[0] &= (channel_peaks >= _MIN_OFFSET) | (magnitudes < _MIN_NORMAL)
    if not any(mask.any() for mask in masks):
        return []
    if not any((np.abs(array) >= _MIN_OFFSET).any() for array in arrays):
        return []
    return [np.where(mask, np.float32(0), array) for array, mask in zip(arrays, masks, strict=True)]


def _list_decaying(program: Program) -> list[int]:
    """Return the tensors that are computed from their own earlier content."""
    loops = (x for x in program.steps if isinstance(x.layer, LoopLayer | f32.RecurrentF32Layer))
    return [*find_checked_states(program), *(n for step in loops for n in step.outputs)]


def _reaches_singularity(program: Program, sources: Iterable[int], by_value: bool) -> bool:
    """Return whether a tiny change of the tensors `sources` can reach a singular step."""

    def passes(step: Step) -> bool:
        return not _hides_flush(program, step, by_value)

    reached = set(sources)
    steps = find_dependent_steps(program, reached, passes)
    reached |= {number for step in filter(passes, steps) for number in step.outputs}
    for step in program.steps:
        is_reached = [number in reached for number in step.inputs]
        if not isinstance(loop := step.layer, LoopLayer):
            if any(is_reached) and _is_singular(program, step, is_reached, by_value):
                return True
        elif not reached.isdisjoint(step.outputs):
            inputs = enumerate(loop.body.inputs)
            body_sources = [n for index, n in inputs if index < loop.states or is_reached[index]]
            body_sources += _list_decaying(loop.body)
            if _reaches_singularity(loop.body, body_sources, by_value):
                return True
    return False


def _hides_flush(program: Program, step: Step, by_value: bool) -> bool:
    """Return whether a step's result is the same for a tiny operand as for zero."""
    constants = [data for n in step.inputs if (data := program.values[n].data) is not None]
    match layer := step.layer:
        case f32.ActivationF32Layer() | f32.BinaryF32Layer() if layer.bounds[0] >= _MIN_OFFSET:
            return True
        case f32.ActivationF32Layer(kind="affine", parameters=(_, summand)):
            return abs(summand) >= _MIN_OFFSET
        case f32.ActivationF32Layer(kind=kind):
            return kind in _ABSORBING_FUNCTIONS
        case f32.ConvolutionF32():
            offsets = [np.abs(layer.bias)]
        case f32.BinaryF32Layer(kind="maximum"):
            offsets = constants
        case f32.BinaryF32Layer(kind="add" | "sub"):
            offsets = [np.abs(data) for data in constants]
        case UnquantisedLayer(kind=kind) if kind in _COMPARISONS:
            offsets = [np.abs(data) for data in constants]
        case _:
            return isinstance(layer, QuantizeLayer | f32.SoftmaxF32Layer)
    return by_value and any(bool((offset >= _MIN_OFFSET).all()) for offset in offsets)


def _is_singular(program: Program, step: Step, is_reached: list[bool], by_value: bool) -> bool:
    """Return whether a step can tell tiny numbers from zeros in the operands that are reached."""
    match layer := step.layer:
        case f32.ActivationF32Layer(kind=kind):
            return kind in _SINGULAR_FUNCTIONS
        case f32.BinaryF32Layer(kind=kind):
            is_divisor = kind == "div" and is_reached[1]
            return is_divisor or (by_value and _has_huge_factor(program, step))
        case UnquantisedLayer(kind="pow"):
            exponents = program.values[step.inputs[1]].data
            return not by_value or exponents is None or bool(exponents.min() < 1)
        case UnquantisedLayer(kind=kind) if kind in _COMPARISONS:
            return not _hides_flush(program, step, by_value)
        case UnquantisedLayer(kind="select" | "is_nan") | MinMaxLayer(index=None):
            return False
    return not isinstance(layer, _CONTINUOUS) or (by_value and _has_huge_factor(program, step))


def _has_huge_factor(program: Program, step: Step) -> bool:
    """Return whether a step multiplies by a constant above `_MAX_FACTOR`."""
    factors = [data for n in step.inputs if (data := program.values[n].data) is not None]
    match layer := step.layer:
        case f32.BinaryF32Layer(kind="div"):
            divisors = program.values[step.inputs[1]].data
            return divisors is not None and bool(np.abs(divisors).min() < 1 / _MAX_FACTOR)
        case f32.ConvolutionF32():
            factors = [layer.weights]
        case f32.BinaryF32Layer(kind="mul") | MatMulF32Layer():
            pass
        case _:
            return False
    return any(max(float(x.max()), -float(x.min())) > _MAX_FACTOR for x in factors)
