"""TVM's TFLite converter, corrected to give the results of TFLite's reference kernels.

The corrections take shapes, scales and options from our own reader of TFLite: `context` is its view
of an operator, and `op` is TVM's. In TVM, a tensor's `qnn_params` are its scale and zero point.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np
import tflite
import tvm
from tvm import relax
from tvm.error import OpNotImplemented
from tvm.relax.frontend.tflite.tflite_frontend import (
    OperatorConverter,
    from_tflite,
    get_tensor_name,
)

from tinymlaas.compiler.layers.arithmetic import UnusableScale
from tinymlaas.compiler.layers.float32 import UNBOUNDED
from tinymlaas.compiler.lower import pooling
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.numbering import TensorNumbering
from tinymlaas.compiler.lower.resizing import nearest_indices
from tinymlaas.compiler.lower.table import LOWERINGS
from tinymlaas.compiler.lower.tensor_checks import MALFORMED_OPERATOR_ERRORS, CannotLower
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Graph, Operator, Tensor
from tinymlaas.models.graph.from_tflite import read
from tinymlaas.models.graph.saturation import SATURATES, mark_saturating_operators
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.model import TfliteTensor, read_tflite
from tinymlaas.workers.compilers.tvm.integer_layers import IntegerOperator, convert_layer
from tinymlaas.workers.compilers.tvm.supported_operators import TFLITE_MOVES
from tinymlaas.workers.compilers.tvm.tflite_operator_fixes import batch_matmul, transpose_conv


def import_tflite(data: bytes, emulated: set[str]) -> tvm.IRModule:
    """Return the Relax module of a TFLite model. Raises whatever TVM's importer raises.

    The names of quantised operators that it computes in float are added to `emulated`.
    """
    graph = read(data)
    tensors = read_tflite(data).graphs[0].tensors
    mark_saturating_operators(graph)
    model = tflite.Model.GetRootAs(_with_unique_tensor_names(data, tensors))
    return from_tflite(model, op_converter=partial(_Converter, graph, emulated))


def _with_unique_tensor_names(data: bytes, tensors: Sequence[TfliteTensor]) -> bytes:
    """Return the TFLite file with a unique name for every tensor.

    TVM knows tensors by name. TFLite knows them by number, so names may be stripped or equal.
    """
    names = {tensor.name for tensor in tensors}
    if len(names - {""}) == len(tensors):
        return data
    tree = unpack(data)
    for number, tensor in enumerate(tree.subgraphs[0].tensors):
        tensor.name = f"t{number}".encode()
    return pack(tree)


class _Converter(OperatorConverter):  # type: ignore[misc]
    """Replaces TVM's conversion of some operators, and corrects the types of all results."""

    _SUPPORTED_QUANTIZED_OPS = OperatorConverter._SUPPORTED_QUANTIZED_OPS | TFLITE_MOVES

    def __init__(self, graph: Graph, emulated: set[str], *args: Any) -> None:
        """Wrap each of TVM's converters in `_convert_cast`; `graph` is our reading of the model."""
        super().__init__(*args)
        self._emulated = emulated
        numbering = TensorNumbering(graph)
        # An operator is identified by the numbers of its outputs.
        self._contexts = {
            tuple(x.number for x in operator.outputs): Context(graph, operator, numbering)
            for operator in graph.operators
        }
        table = vars(self)["convert_map"]
        self.convert_map = {
            name: partial(self._convert_cast, convert) for name, convert in table.items()
        }

    def _convert_cast(self, convert: Callable[..., Any], op: Any) -> Any:
        """Convert `op` and cast its result to the element type that TFLite declares."""
        context = self._contexts[tuple(map(op.Outputs, range(op.OutputsLength())))]
        if context.operator.name in TFLITE_MOVES:
            self._check_same_quantisation(context.operator.name, op)
        if context.options.offset:  # which TVM ignores
            raise OpNotImplemented("STRIDED_SLICE whose ends are offsets")
        if context.operator.subgraphs:  # TVM would make a converter for each, without our graph
            raise OpNotImplemented(f"{context.operator.name} with a graph of its own")
        if (expr := self._convert_in_integers(context)) is not None:
            return expr
        if _rounds_to_steps(context.operator):
            self._emulated.add(context.operator.name)
        if (expr := self._convert_with_fixes(context, op)) is None:
            expr = convert(op=op)
        if expr is None or len(context.operator.outputs) != 1:
            return expr
        # `mark_saturating_operators` has noted the limits to which this result is clamped.
        if bounds := context.operator.option(SATURATES):
            expr = relax.op.clip(expr, *bounds)
        expr = self.bb.normalize(expr)
        dtype = context.output().type_name.lower()
        actual_dtype = getattr(expr.ty, "dtype", None)
        return (
            expr
            if actual_dtype is None or str(actual_dtype) == dtype
            else relax.op.astype(expr, dtype)
        )

    def _convert_in_integers(self, context: Context) -> Any:
        """Convert a quantised operator as TFLM computes it; None if that is not possible."""
        operator = context.operator
        if operator.name in TFLITE_MOVES or not any(map(_is_quantised, _tensors(operator))):
            return None
        try:
            LOWERINGS[operator.name](context)
            (step,) = context.steps
        except (
            CannotLower,
            UnusableScale,
            *MALFORMED_OPERATOR_ERRORS,
        ):  # also if there is no lowering
            return None
        operands = [self.bb.normalize(self.get_expr(number)) for number in step.inputs]
        if operator.name == "CONCATENATION":  # its lowering has checked that all scales are equal
            return relax.op.concat(operands, context.options.axis)
        result = context.output()
        name = operator.name.lower()
        integer_operator = IntegerOperator(self.bb, name, operands, DType(result.dtype.name))
        expr = convert_layer(step.layer, integer_operator)
        return None if expr is None else relax.op.reshape(expr, result.shape)

    def _check_same_quantisation(self, name: str, op: Any) -> None:
        """Refuse data movement between tensors of different quantisation."""
        tensors = [t for t in self.get_input_tensors(op) if t.qnn_params]
        for other in self.get_output_tensors(op):
            for tensor in tensors:
                if not other.qnn_params or not self.has_same_qnn_params(tensor, other):
                    raise OpNotImplemented(f"{name} that changes the quantisation")

    def get_expr(self, input_tensor_idx: int) -> Any:
        """Return a TFLite tensor's Relax expression, even for a constant, which TVM often omits."""
        if self.has_expr(input_tensor_idx):
            return super().get_expr(input_tensor_idx)
        return self.get_tensor_expr(self.get_tensors([input_tensor_idx])[0])

    def dequantize(self, expr: Any, tensor: Any) -> Any:
        """Dequantise a tensor in Relax; unlike TVM's version, this handles int64 biases too."""
        if tensor.tensor.Type() != tflite.TensorType.INT64:
            return super().dequantize(expr, tensor)
        return relax.op.multiply(relax.op.astype(expr, "float32"), tensor.qnn_params["scale"])

    def _convert_with_fixes(self, context: Context, op: Any) -> Any:
        """Return our own conversion of `op`, or None where TVM's is right."""
        source = self.get_input_tensors(op)[0]
        result = self.get_output_tensors(op)[0]
        options = context.options
        expr = None
        operand = partial(self.get_tensor_expr, source)
        match context.operator.name:
            # TVM 0.27 fails at EXPAND_DIMS, and does not support computed shapes for RESHAPE.
            case "EXPAND_DIMS" | "RESHAPE" | "SQUEEZE":
                expr = relax.op.reshape(operand(), context.output().shape)
            case "SHAPE":
                expr = relax.const(np.array(context.input().shape, np.int32))
            case "GELU" if options.approximate:  # which TVM ignores
                if self.is_quantized(op):
                    raise OpNotImplemented("quantised GELU")
                expr = relax.op.nn.gelu_tanh(operand())
            case "SOFTMAX" if (
                context.operator.options.get("beta", 1) != 1
            ):  # TVM assumes a beta of 1
                expr = self.dequantize(operand(), source) if source.qnn_params else operand()
                scaled = relax.op.multiply(expr, relax.const(options.beta, "float32"))
                expr = relax.op.nn.softmax(scaled, axis=-1)
                expr = self.quantize(expr, result) if result.qnn_params else expr
            case "RESIZE_NEAREST_NEIGHBOR":
                expr = operand()
                for axis, new_size in enumerate(context.const_ints(1, "size"), 1):
                    source_indices = nearest_indices(context.input().shape[axis], new_size, options)
                    expr = relax.op.take(expr, relax.const(source_indices, "int32"), axis=axis)
            case "GATHER":  # TVM would read wherever an index points
                indices = self.get_tensor_expr(self.get_input_tensors(op)[1])
                expr = _convert_gather(context, operand(), indices)
            case "MIRROR_PAD" if options.mode == tflite.MirrorPadMode.SYMMETRIC:
                expr = _convert_mirror_pad(context, operand())
            case "L2_NORMALIZATION" if not result.qnn_params and context.bounds() == UNBOUNDED:
                expr = _convert_l2_normalization(operand())
            case "BATCH_MATMUL" | "FULLY_CONNECTED" | "TRANSPOSE_CONV":
                expr = self._convert_matrix_product(context, op)
            case "AVERAGE_POOL_2D" if result.qnn_params:
                expr = _quantised_average_pool(context, operand())
        return expr

    def _convert_matrix_product(self, context: Context, op: Any) -> Any:
        """Convert a TFLite dense, matmul or transposed convolution; None to leave it to TVM."""
        if context.operator.name == "FULLY_CONNECTED":
            return self._convert_fully_connected(context, op)
        if self.is_quantized(op):
            return None
        operands = [self.get_expr(number) for number in context.tensor_ids(context.operator.inputs)]
        if context.operator.name == "BATCH_MATMUL":
            return batch_matmul(context, *operands)
        # The first operand is the output's shape, which `context` already has.
        return transpose_conv(context, *operands[1:])

    def _convert_fully_connected(self, context: Context, op: Any) -> Any:
        """Convert FULLY_CONNECTED, first reshaping its input to rows of the weights' length."""
        number = context.numbering.of(context.input())
        # TVM's converter looks its input up in this table, so the entry is swapped for that call.
        table = self.exp_tab.exprs
        name = get_tensor_name(self.subgraph, number)
        original_input = self.get_expr(number)
        if context.input().shape[-1:] != (depth := context.input(1).shape[-1:]):
            table[name] = self.bb.normalize(relax.op.reshape(original_input, (-1, *depth)))
        expr = self.convert_fully_connected(op)
        table[name] = original_input
        return relax.op.reshape(expr, context.output().shape)


def _tensors(operator: Operator) -> tuple[Tensor, ...]:
    return (*operator.inputs, *operator.outputs)


def _is_quantised(tensor: Tensor) -> bool:
    return tensor.affine is not None and tensor.dtype.kind in "iu"


def _rounds_to_steps(operator: Operator) -> bool:
    """Return whether an operator computes quantised values, and does not only move them."""
    return operator.name not in TFLITE_MOVES and any(map(_is_quantised, operator.outputs))


def _convert_gather(context: Context, table: Any, indices: Any) -> Any:
    """Convert TFLite's GATHER to Relax, clamping the out-of-range indices that TFLite rejects."""
    shape = context.input().shape
    constant_indices = context.input(1).data
    axis = context.options.axis % len(shape)
    if (
        constant_indices is not None
        and ((constant_indices < 0) | (constant_indices >= shape[axis])).any()
    ):
        raise UnsupportedModel(
            "GATHER: a constant index lies outside its tensor. "
            "Check the model's indices, and export it again"
        )
    rows = relax.op.take(table, indices, axis=axis, mode="clip")
    return relax.op.reshape(rows, context.output().shape)


def _convert_l2_normalization(expr: Any) -> Any:
    """Convert L2_NORMALIZATION as TFLite computes it, dividing by a norm of at least 1e-6.

    TVM's converter adds 1e-12 to the sum instead.
    """
    norm = relax.op.sqrt(relax.op.sum(relax.op.square(expr), axis=-1, keepdims=True))
    return relax.op.divide(expr, relax.op.maximum(norm, relax.const(1e-6, "float32")))


def _convert_mirror_pad(context: Context, expr: Any) -> Any:
    """Convert TFLite's MIRROR_PAD in SYMMETRIC mode, which TVM lacks, to Relax."""
    amounts = np.reshape(context.const_ints(1, "paddings"), (-1, 2))
    for axis in np.flatnonzero(amounts.any(axis=1)).tolist():
        rows = np.pad(np.arange(context.input().shape[axis]), amounts[axis], "symmetric")
        expr = relax.op.take(expr, relax.const(rows, "int32"), axis=axis)
    return expr


def _quantised_average_pool(context: Context, steps: Any) -> Any:
    """Return a quantised average pool, by way of floats, which hold sums of 2^16 bytes exactly.

    TVM divides the sums as integers and drops the fraction. TFLite rounds halves away from zero
    (reference_integer_ops::AveragePool).
    """
    *_, size, stride, padding = pooling.pool_geometry(context)
    reals = relax.op.astype(steps, "float32")
    half = relax.const(0.5, "float32")
    mean = relax.op.nn.avg_pool2d(reals, size, stride, padding, layout="NHWC")
    up = relax.op.floor(mean + half)
    down = relax.op.ceil(mean - half)
    rounded = relax.op.where(relax.op.less(mean, relax.const(0.0, "float32")), down, up)
    integers = relax.op.astype(rounded, str(context.output().dtype.name))
    return (
        integers
        if context.bounds() == UNBOUNDED
        else relax.op.clip(integers, *context.int_bounds())
    )
