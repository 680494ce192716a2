"""SVDF and UNIDIRECTIONAL_SEQUENCE_LSTM: layers that keep a state between runs.

`context.wide` means that the activations are int16, and not int8.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import frexp, prod

import numpy as np

from tinymlaas.compiler.layers import Layer, LstmGate, LstmLayer, MoveLayer, Region, SvdfLayer
from tinymlaas.compiler.layers.arithmetic import MAX_SHIFT, quantize_multiplier, reduce_multiplier
from tinymlaas.compiler.layers.float32 import RecurrentF32Layer
from tinymlaas.compiler.layers.scales import ratio
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.convolution_and_dense import MAX_INT64_SHIFT
from tinymlaas.compiler.lower.state import mark_state
from tinymlaas.compiler.lower.tensor_checks import CannotLower, require_affine, require_type
from tinymlaas.compiler.strides import contiguous, permute_axes
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Affine, Tensor
from tinymlaas.models.graph.operators import ACTIVATION, FUSED_TANH

_GATES = ("input", "forget", "cell", "output")
_SWAP_BATCH_AND_TIME = (1, 0, 2)
# The positions in `_GATES` of ONNX's order of gates: input, output, forget, cell.
_ONNX_ORDER = (0, 3, 1, 2)
_GATE = Affine.of(2.0**-12, 0)  # of a gate's sum before its activation
_UNIT = 2.0**-15  # scale of an activation's result
_LSTM_INPUTS = 24
# The positions of the two states among an LSTM's inputs. The gates' input weights begin at position
# 1, their recurrent weights at 5, and their biases at 12.
_HIDDEN = 18
_CELL = 19
_MIN_CELL_SCALE_EXPONENT = -42  # TFLM shifts an int32 by -12 - power
_MAX_CELL_SCALE_EXPONENT = 2  # 2^15 × 3 × 2^(12 + power), the argument of the tanh, must fit int32


def svdf(context: Context) -> None:
    """Lower SVDF with int8 or int16 state."""
    # The inputs are the data, the feature weights, the time weights, the bias and the state.
    context.check_arity(5)
    options = context.options
    source = require_affine(context.input(), DType.INT8)
    target = require_affine(context.output(), DType.INT8)
    features = context.constant(1, "feature weights", DType.INT8)
    times = context.constant(2, "time weights", DType.INT8, DType.INT16)
    state_affine = require_affine(context.input(4), DType.INT8, DType.INT16)
    if features.ndim != 2 or times.ndim != 2 or not context.input().shape:
        raise CannotLower(f"weights of shape {features.shape} and {times.shape} are not supported")
    filters, depth = features.shape
    batch = context.input().shape[0]
    units, rest = divmod(filters, max(options.rank, 1))
    expected = (batch, depth), (batch, units), (batch, filters * times.shape[1])
    shapes = context.input().shape, context.output().shape, context.input(4).shape
    if rest or shapes != expected or len(times) != filters:
        raise CannotLower(f"shapes {shapes} do not match {filters} filters of rank {options.rank}")
    if context.input(2).element_type != context.input(4).element_type:
        raise CannotLower("its time weights and state must have the same type")
    if options.fused_activation_function not in (0, ACTIVATION["RELU"]):
        raise CannotLower("its fused activation must be RELU")
    if options.fused_activation_function == ACTIVATION["RELU"] and target.zero_point != -128:
        raise CannotLower("RELU needs an output zero point of -128")
    bias = context.bias(3, units, DType.INT32, of="units")
    zero_points = source.zero_point, state_affine.zero_point, target.zero_point
    factors = _requant(context, source, 1, state_affine), _requant(context, state_affine, 2, target)
    layer = SvdfLayer(batch, options.rank, features, times, bias, zero_points, *factors)
    state_tensor = mark_state(context, 4, DType.INT8, DType.INT16)
    context.add(layer, outputs=(*context.operator.outputs, state_tensor))


def _requant(context: Context, source: Affine, position: int, target: Affine) -> tuple[int, int]:
    """Return the multiplier and shift that requantise sums over the weights at input `position`.

    For int16 these are 15 bits, and a shift to the right.
    """
    weights = context.input(position).affine
    if weights is None or len(weights.scales) != 1 or weights.zero_point != 0:
        raise CannotLower(f"weights {context.input(position).name!a} are not symmetric per tensor")
    max_shift = MAX_INT64_SHIFT if context.wide else MAX_SHIFT
    multiplier, shift = quantize_multiplier(ratio(source, target, weights.scale), max_shift)
    return (reduce_multiplier(multiplier), 15 - shift) if context.wide else (multiplier, shift)


def _time_steps_and_batch(context: Context) -> tuple[int, int]:
    """Return an LSTM's time steps and batch size; reject peepholes, projection and the like."""
    context.check_arity(_LSTM_INPUTS)
    options = context.options
    # The inputs for peepholes, for the projection, and for layer normalisation.
    extras = [*range(9, 12), 16, 17, *range(20, 24)]
    if any(context.has_input(position) for position in extras):
        raise CannotLower("peepholes, projections and layer normalisation are not supported")
    if options.fused_activation_function != FUSED_TANH:
        raise CannotLower("its cell's activation must be TANH")
    shape = context.input().shape
    if len(shape) != 3:
        raise CannotLower(f"input shape {shape} does not have three dimensions")
    return (shape[0], shape[1]) if options.time_major else (shape[1], shape[0])


def _add_lstm(
    context: Context, layer: Layer, old_states: Sequence[Tensor], new_states: Sequence[Tensor]
) -> None:
    """Add an LSTM that reads `old_states` and writes `new_states`. Its kernel takes time first."""
    x = context.input()
    y = context.output()
    if context.options.time_major or x.shape[0] == 1:
        context.add(layer, [x, *old_states], [y, *new_states])
        return
    dtype = require_type(x, *DType)
    time_major_input = context.new_tensor(
        x.name, permute_axes(x.shape, _SWAP_BATCH_AND_TIME), dtype
    )
    time_major_output = context.new_tensor(
        y.name, permute_axes(y.shape, _SWAP_BATCH_AND_TIME), dtype
    )
    context.add(_swap_batch_and_time(x), [x], [time_major_input])
    context.add(layer, [time_major_input, *old_states], [time_major_output, *new_states])
    context.add(_swap_batch_and_time(time_major_output), [time_major_output], [y])


def _swap_batch_and_time(x: Tensor) -> MoveLayer:
    counts = permute_axes(x.shape, _SWAP_BATCH_AND_TIME)
    region = Region(
        0, counts, permute_axes(contiguous(x.shape), _SWAP_BATCH_AND_TIME), contiguous(counts)
    )
    return MoveLayer(prod(counts), x.dtype.itemsize, (region,))


def lstm_f32(context: Context) -> None:
    """Lower UNIDIRECTIONAL_SEQUENCE_LSTM of floats."""
    steps, batch = _time_steps_and_batch(context)
    weights, recurrent, bias = (
        np.concatenate([context.constant(first + n, role, DType.FLOAT32) for n in _ONNX_ORDER])
        for first, role in ((1, "input weights"), (5, "recurrent weights"), (12, "biases"))
    )
    (*outer, depth) = context.input().shape
    size = recurrent.shape[1]
    shapes = [weights.shape, recurrent.shape, bias.shape]
    shapes += [context.input(position).shape for position in (_HIDDEN, _CELL)]
    if shapes != [(4 * size, depth), (4 * size, size), (4 * size,), (batch, size), (batch, size)]:
        raise CannotLower(f"weights, biases and states of shapes {shapes} do not match")
    context.check_shapes(context.output().shape == (*outer, size))
    # TFLite has one bias for each gate, so the recurrent bias is zero.
    arrays = (weights, recurrent), (bias, np.zeros_like(bias))
    layer = RecurrentF32Layer("lstm", steps, batch, *arrays, clip=context.options.cell_clip)
    state_tensors = [mark_state(context, position, DType.FLOAT32) for position in (_HIDDEN, _CELL)]
    _add_lstm(context, layer, old_states=state_tensors, new_states=state_tensors)


def lstm(context: Context) -> None:
    """Lower UNIDIRECTIONAL_SEQUENCE_LSTM: int8 or int16 activations, int16 cell, four gates."""
    steps, batch = _time_steps_and_batch(context)
    options = context.options
    shape = context.input().shape
    hidden = context.quantisation(context.input(_HIDDEN))
    cell = require_affine(context.input(_CELL), DType.INT16)
    # For a power of two, `frexp` gives the fraction 0.5, so the scale is 2^(power - 1).
    fraction, power = frexp(float(cell.scale))
    if fraction != 0.5 or not _MIN_CELL_SCALE_EXPONENT <= power - 1 <= _MAX_CELL_SCALE_EXPONENT:
        raise CannotLower(f"cell scale {cell.scale} is not a supported power of 2")
    gates = tuple(_read_lstm_gate(context, number, hidden) for number in range(len(_GATES)))
    size = gates[0].input_weights.shape[0]
    context.check_shapes(context.output().shape == (*shape[:2], size))
    sizes = [gate.input_weights.shape[0] for gate in gates]
    states = [context.input(position).shape for position in (_HIDDEN, _CELL)]
    if sizes != [size] * len(gates) or states != [(batch, size)] * 2:
        raise CannotLower(
            f"gates of {sizes} units do not match states of {states[0]} and {states[1]}"
        )
    layer = LstmLayer(
        batch=batch,
        steps=steps,
        gates=gates,
        # The factors of: forget gate × cell, input gate × cell gate, and output gate × tanh(cell).
        forget_factor=quantize_multiplier(_UNIT * float(cell.scale) / float(cell.scale)),
        update_factor=quantize_multiplier(_UNIT * _UNIT / float(cell.scale)),
        output_factor=quantize_multiplier(_UNIT * _UNIT / float(hidden.scale)),
        output_zero_point=hidden.zero_point,
        # The exponent of the cell's scale, and then the cell's limit in steps of that scale.
        cell_power=power - 1,
        clip=int(np.clip(options.cell_clip / float(cell.scale), -32768, 32767)),
        dtype=context.dtype,
    )
    state_tensors = (
        mark_state(context, _HIDDEN, context.dtype),
        mark_state(context, _CELL, DType.INT16),
    )
    # This kernel updates its states in place, so they are only outputs of the step.
    _add_lstm(context, layer, old_states=(), new_states=state_tensors)


def _read_lstm_gate(context: Context, number: int, hidden: Affine) -> LstmGate:
    """Read the weights of one LSTM gate, and fold the input zero points into its biases."""
    gate_label = f"{_GATES[number]} gate's"
    source = context.quantisation(context.input())
    kernel = context.constant(1 + number, f"{gate_label} input weights", DType.INT8)
    recurrent = context.constant(5 + number, f"{gate_label} recurrent weights", DType.INT8)
    kind = DType.INT64 if context.wide else DType.INT32
    bias = context.constant(12 + number, f"{gate_label} bias", kind).reshape(-1)
    size = len(bias)
    if kernel.shape != (size, context.input().shape[2]) or recurrent.shape != (size, size):
        raise CannotLower(
            f"its {gate_label} weights have shapes {kernel.shape} and {recurrent.shape}"
        )
    return LstmGate(
        kernel,
        recurrent,
        (bias - source.zero_point * kernel.sum(axis=1, dtype=np.int64)).astype(bias.dtype),
        (-hidden.zero_point * recurrent.sum(axis=1, dtype=np.int64)).astype(bias.dtype),
        _requant(context, source, 1 + number, _GATE),
        _requant(context, hidden, 5 + number, _GATE),
    )
