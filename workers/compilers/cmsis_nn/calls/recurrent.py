"""Generates the CMSIS-NN calls for the recurrent SVDF and LSTM layers.

In the generated C, a layer's state follows its output: `out2` is an SVDF's state or an LSTM's
hidden state, and `out3` is an LSTM's cell state.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.cmsis_call import dims_structs
from tinymlaas.compiler.kernels.common.code import Snippet, braces
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.workers.compilers.cmsis_nn.calls.call import Call, CallSite, NoKernel
from tinymlaas.workers.compilers.cmsis_nn.calls.convolution import row_sums
from tinymlaas.workers.compilers.cmsis_nn.calls.convolution_s16 import widen_multiplier
from tinymlaas.workers.compilers.source_trees.arm_tree import FIXED_LSTM_CELL

# The order of `LstmLayer.gates`. Arm's parameter struct has the forget gate first.
_GATES = ("input", "forget", "cell", "output")
_MAX_INT32_SUM_TERMS = 512  # MAX_COL_COUNT: int16 products that are added to a bias in 32 bits
# One LSTM time step in C. A gate's input and recurrent sums are computed apart, and then added by
# `arm_elementwise_add_s16`, in which the pair `1 << 30, 1` is the scale factor 1.0.
_STEP = """\
/* A step of an LSTM from Arm's kernels that saturates as TensorFlow Lite Micro does. */
static void nn_lstm_gate_s{bits}(const int{bits}_t *input, const int{bits}_t *hidden,
    const cmsis_nn_lstm_params *p, const cmsis_nn_lstm_gate *g, int16_t *gate, int16_t *spare) {{
  const int32_t count = p->batch_size * p->hidden_size;
  memset(gate, 0, (size_t)count * sizeof *gate);
  memset(spare, 0, (size_t)count * sizeof *spare);
  {product}(input, g->input_weights, g->input_effective_bias, gate,
      g->input_multiplier, g->input_shift, p->input_size, p->hidden_size, p->batch_size, 1);
  {product}(hidden, g->hidden_weights, g->hidden_effective_bias, spare,
      g->hidden_multiplier, g->hidden_shift, p->hidden_size, p->hidden_size, p->batch_size, 1);
  arm_elementwise_add_s16(gate, spare, 0, 1 << 30, 1, 0, 1 << 30, 1, 0, gate, 0, 1 << 30, 1,
      INT16_MIN, INT16_MAX, count);
  arm_nn_activation_s16(gate, gate, count, 0, g->activation_type);
}}

static void nn_lstm_step_s{bits}(const int{bits}_t *input, const int{bits}_t *hidden,
    int{bits}_t *next, const cmsis_nn_lstm_params *p, cmsis_nn_lstm_context *b, int16_t *spare) {{
  const int32_t count = p->batch_size * p->hidden_size, clip = p->cell_clip;
  int16_t *const one = b->temp1, *const two = b->temp2, *const cell = b->cell_state;
  nn_lstm_gate_s{bits}(input, hidden, p, &p->forget_gate, one, spare);
  arm_elementwise_mul_s16(one, cell, 0, 0, cell, 0, p->forget_to_cell_multiplier,
      p->forget_to_cell_shift, INT16_MIN, INT16_MAX, count);
  nn_lstm_gate_s{bits}(input, hidden, p, &p->input_gate, one, spare);
  nn_lstm_gate_s{bits}(input, hidden, p, &p->cell_gate, two, spare);
  arm_elementwise_mul_acc_s16(one, two, 0, 0, cell, 0, p->input_to_cell_multiplier,
      p->input_to_cell_shift, clip > 0 ? -clip : INT16_MIN, clip > 0 ? clip : INT16_MAX, count);
  nn_lstm_gate_s{bits}(input, hidden, p, &p->output_gate, one, spare);
  arm_nn_activation_s16(cell, two, count, p->cell_scale_power + 12, ARM_TANH);
  {output}(one, two, next, p->output_offset, p->output_multiplier,
      p->output_shift, p->hidden_size, p->batch_size, 1);
}}
"""


def svdf(layer: layers.SvdfLayer, site: CallSite) -> Call:
    """Generate the CMSIS-NN call for an SVDF layer whose state is int8 or int16.

    SVDF filters the input with the weights `features`, and keeps the last `memory` results of each
    filter as its state. It then filters the state over time with the weights `times`.
    """
    bits = 8 * layer.times.itemsize
    prefix = site.function
    (filters, depth) = layer.features.shape
    kernel = site.require("arm_svdf_s8" if bits == 8 else "arm_svdf_state_s16_s8")
    input_zero, state_zero, output_zero = layer.zero_points
    if state_zero:
        raise NoKernel(f"{kernel} needs a state with the zero point 0")
    units = len(layer.bias)
    memory = layer.times.shape[1]
    state_limit = 1 << bits - 1
    # Scratch memory: an int32 for each filter and for each unit, in each sample of the batch.
    buffers = {"ctx2": str(4 * layer.batch * filters), "ctx3": str(4 * layer.batch * units)}
    sums = None
    # Newer releases take another buffer. With Helium it holds each filter's sum of weights.
    if site.tree.has_parameter(kernel, "ctx"):
        buffers = {"ctx": str(4 * filters if site.vectors else 0), **buffers}
        sums = row_sums(layer.features, input_zero, 0, site)
    params = braces(
        layer.rank,
        input_zero,
        output_zero,
        braces(-state_limit, state_limit - 1),
        braces(-128, 127),
    )
    structs = [
        f"static const cmsis_nn_svdf_params params = {params};",
        f"static const cmsis_nn_per_tensor_quant_params first = {braces(*layer.feature_factor)};",
        f"static const cmsis_nn_per_tensor_quant_params second = {braces(*layer.time_factor)};",
        *dims_structs(
            input=(layer.batch, depth, 1, 1),
            state=(layer.batch, filters * memory, 1, 1),
            features=(filters, depth, 1, 1),
            times=(filters, memory, 1, 1),
            bias=(units, 1, 1, 1),
            output=(layer.batch, units, 1, 1),
        ),
    ]
    statement = (
        f"{kernel}(&{', &'.join(buffers)}, &params, &first, &second, &input, in, &state, "
        f"(int{bits}_t *)out2, &features, {prefix}_f, &times, {prefix}_t, &bias, {prefix}_b, "
        "&output, out);"
    )
    arrays: dict[str, Array] = {"f": layer.features, "t": layer.times, "b": layer.bias}
    return Call([statement], structs, buffers, arrays, sums, outputs=2)


def lstm(layer: layers.LstmLayer, site: CallSite) -> Call:
    """Generate the CMSIS-NN calls for an LSTM layer that keeps its state between inferences.

    Arm's whole-layer kernel keeps state only after release 7.0; before that, its time steps are
    called one by one. Where those could saturate differently from TFLM, a step is assembled from
    smaller CMSIS-NN kernels.
    """
    bits = 8 * layer.dtype.itemsize
    (hidden_size, depth) = layer.gates[0].input_weights.shape
    kernel = site.require(f"arm_lstm_unidirectional_s{bits}")
    step = f"arm_nn_lstm_step_s{bits}"
    if layer.dtype is DType.INT16 and not all(map(_sums_fit_int32, layer.gates)):
        raise NoKernel(f"the 32-bit sums of {kernel} could overflow")
    # The cell state's scale is 2^cell_power. Below 2⁻¹⁵, the product of two gates may exceed int16.
    if layer.cell_power < -15 and not site.tree.source_contains(*FIXED_LSTM_CELL):
        raise NoKernel(
            f"before CMSIS-NN 8.1, {kernel} does not saturate additions to an LSTM cell state "
            "with so small a scale"
        )
    c_type = f"int{bits}_t"
    cells = layer.batch * hidden_size
    matches_tflm = _saturates_like_tflm(layer)
    # Each scratch buffer holds one int16 for each cell. `_STEP` needs a third buffer.
    buffers = dict.fromkeys(
        ("one", "two") if matches_tflm else ("one", "two", "three"), str(2 * cells)
    )
    statements = [
        *_lstm_params(layer, site.function),
        "cmsis_nn_lstm_context buffers = {.temp1 = one.buf, .temp2 = two.buf, .cell_state = out3};",
    ]
    snippets: tuple[Snippet, ...] = ()
    # Use the whole-layer kernel if it keeps the hidden state. Otherwise loop over the steps.
    if matches_tflm and site.tree.source_contains(kernel, "buffers->hidden_state"):
        statements += [
            "buffers.hidden_state = out2;",
            f"{kernel}((const {c_type} *)in, ({c_type} *)out, &params, &buffers);",
        ]
    else:
        if not matches_tflm:
            step = f"nn_lstm_step_s{bits}"
            snippets = (_saturating_step(bits),)
        statements += [
            f"const {c_type} *hidden = (const {c_type} *)out2;",
            f"for (int32_t t = 0; t < {layer.steps}; t++) {{",
            f"  {c_type} *const next = ({c_type} *)out + t * {cells};",
            f"  {step}((const {c_type} *)in + t * {layer.batch * depth}, hidden, next, &params, "
            f"&buffers, {'1' if matches_tflm else '(int16_t *)three.buf'});",
            "  hidden = next;",
            "}",
            f"memcpy(out2, hidden, {cells * layer.dtype.itemsize}u);",
        ]
    arrays: dict[str, Array] = {}
    for number, gate in enumerate(layer.gates):
        arrays |= {f"w{number}": gate.input_weights, f"r{number}": gate.recurrent_weights}
        arrays |= {f"b{number}": gate.bias, f"s{number}": gate.recurrent_bias}
    includes = ('"arm_nnsupportfunctions.h"',)
    return Call(statements, (), buffers, arrays, outputs=3, includes=includes, snippets=snippets)


def _lstm_params(layer: layers.LstmLayer, prefix: str) -> list[str]:
    """Return the C lines that define an LSTM's ``cmsis_nn_lstm_params``."""
    size, depth = layer.gates[0].input_weights.shape
    factors = *layer.forget_factor, *layer.update_factor
    # The 1 selects time-major data. The 0 is the input's offset.
    numbers = (1, layer.batch, layer.steps, depth, size, 0, *factors, layer.clip, layer.cell_power)
    ending = *layer.output_factor, layer.output_zero_point
    # The closing brace is cut off, since the four gates follow.
    lines = [f"static const cmsis_nn_lstm_params params = {braces(*numbers, *ending)[:-1]},"]
    for name in ("forget", "input", "cell", "output"):
        number = _GATES.index(name)
        gate = layer.gates[number]
        input_factor, recurrent = (
            _requant(layer, f) for f in (gate.input_factor, gate.recurrent_factor)
        )
        # The arrays that `lstm` defines: input weights, recurrent weights, and the bias of each.
        w, r, b, s = (f"{prefix}_{array}{number}" for array in "wrbs")
        activation = "ARM_TANH" if name == "cell" else "ARM_SIGMOID"
        lines.append(f"  {braces(*input_factor, w, b, *recurrent, r, s, 0, activation)},")
    return [*lines, "};"]


def _requant(layer: layers.LstmLayer, factor: layers.Factor) -> layers.Factor:
    """Return a gate's (multiplier, shift), with the 31-bit multiplier that CMSIS-NN takes."""
    return widen_multiplier(*factor) if layer.dtype is DType.INT16 else factor


def _max_dot(weights: Array, bits: int) -> Array:
    """Return the largest magnitude of each `weights` row's dot product with a `bits`-bit input."""
    max_products: Array = np.abs(weights.astype(np.int64)).sum(axis=1) << bits - 1
    return max_products


def _sums_fit_int32(gate: layers.LstmGate) -> bool:
    """Return whether no int16 input can overflow the part of a gate's sums that is 32 bits wide."""
    halves = (gate.input_weights, gate.bias), (gate.recurrent_weights, gate.recurrent_bias)
    return all(
        (_max_dot(w[:, :_MAX_INT32_SUM_TERMS], 16) + abs(b) < 1 << 31).all() for w, b in halves
    )


def _saturates_like_tflm(layer: layers.LstmLayer) -> bool:
    """Return whether CMSIS-NN's LSTM step gives TFLM's result for every possible input.

    Arm's step always clips the cell state. Before 8.1, it does not saturate a gate's recurrent sum
    before it adds the input's.
    """
    for gate in layer.gates:
        multiplier, shift = _requant(layer, gate.recurrent_factor)
        max_sums = _max_dot(gate.recurrent_weights, 8 * layer.dtype.itemsize) + abs(
            gate.recurrent_bias
        )
        # After rescaling, the sum must stay within int16, with one step to spare for rounding.
        if float(max_sums.max()) * multiplier * 2.0 ** (shift - 31) > 32766:
            return False
    return layer.clip > 0


def _saturating_step(bits: int) -> Snippet:
    """Return the C of `_STEP` for an LSTM whose inputs have this many `bits`."""
    product = f"arm_nn_vec_mat_mul_result_acc{'_s8' if bits == 8 else ''}_s16"
    output = f"arm_elementwise_mul_s16_{'s8' if bits == 8 else 'batch_offset'}"
    return Snippet(f"nn_lstm_step_s{bits}", _STEP.format(bits=bits, product=product, output=output))
