"""TVM's TFLite converter, corrected to give the results of TFLite's reference kernels.

The corrections take shapes, scales and options from the shared program's reader.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np
import tflite
import tvm
from tvm import relax
from tvm.error import OpNotImplemented
from tvm.relax.frontend.tflite.tflite_frontend import OperatorConverter, from_tflite

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.workers.compilers.program.float_layers import UNBOUNDED
from tinymlaas.workers.compilers.program.graph import Model
from tinymlaas.workers.compilers.program.operator_options import Options
from tinymlaas.workers.compilers.program.operators import pooling
from tinymlaas.workers.compilers.program.operators.context import Context
from tinymlaas.workers.compilers.program.operators.resizing import nearest_places
from tinymlaas.workers.compilers.program.operators.variables import Variables
from tinymlaas.workers.compilers.program.tflite_reader import read_model
from tinymlaas.workers.compilers.tvm.supported_operators import TFLITE_MOVES


def import_tflite(data: bytes) -> tvm.IRModule:
    """Return the Relax module of a TFLite model. Raises whatever TVM's importer raises."""
    ours = read_model(data)
    for tensor in ours.main.tensors.values():
        if tensor.sparse:
            raise UnsupportedModel(f"tensor {tensor.name!a} must not be stored sparse")
    mod = from_tflite(tflite.Model.GetRootAs(data), op_converter=partial(_Converter, ours))
    if any(operator.name == "TRANSPOSE_CONV" for operator in ours.main.operators):
        # TVM has loops only for this layout.
        mod = relax.transform.ConvertLayout({"relax.nn.conv2d_transpose": ["NCHW", "IOHW"]})(mod)
    return mod


class _Converter(OperatorConverter):  # type: ignore[misc]
    """Replaces TVM's conversion of some operators, and corrects the types of all results."""

    _SUPPORTED_QUANTIZED_OPS = OperatorConverter._SUPPORTED_QUANTIZED_OPS | TFLITE_MOVES

    def __init__(self, ours: Model, *args: Any) -> None:
        super().__init__(*args)
        self._contexts = {
            each.outputs: Context(ours, ours.main, each, Variables())
            for each in ours.main.operators
        }
        table = vars(self)["convert_map"]
        self.convert_map = {name: partial(self._checked, each) for name, each in table.items()}

    def _checked(self, convert: Callable[..., Any], op: Any) -> Any:
        """Convert `op` and cast its result to the element type that TFLite declares."""
        context = self._contexts[tuple(map(op.Outputs, range(op.OutputsLength())))]
        if context.operator.name in TFLITE_MOVES:
            self._check_same_quantisation(context.operator.name, op)
        if (expr := self._corrected(context, op)) is None:
            expr = convert(op=op)
        if expr is None or len(context.operator.outputs) != 1:
            return expr
        expr = self.bb.normalize(expr)
        dtype, made = context.output().type_name.lower(), getattr(expr.ty, "dtype", None)
        return expr if made is None or str(made) == dtype else relax.op.astype(expr, dtype)

    def _check_same_quantisation(self, name: str, op: Any) -> None:
        """Refuse data movement between tensors of different quantisation."""
        tensors = [t for t in self.get_input_tensors(op) if t.qnn_params]
        for other in self.get_output_tensors(op):
            for tensor in tensors:
                if not other.qnn_params or not self.has_same_qnn_params(tensor, other):
                    raise OpNotImplemented(f"{name} that changes the quantisation")

    def dequantize(self, expr: Any, tensor: Any) -> Any:
        """Return floats, also for int64: the biases of layers with int16 activations."""
        if tensor.tensor.Type() != tflite.TensorType.INT64:
            return super().dequantize(expr, tensor)
        return relax.op.multiply(relax.op.astype(expr, "float32"), tensor.qnn_params["scale"])

    def _corrected(self, context: Context, op: Any) -> Any:
        """Return our own conversion of `op`, or None where TVM's is right."""
        source, result = self.get_input_tensors(op)[0], self.get_output_tensors(op)[0]
        options, expr = context.operator.options, None
        operand = partial(self.get_tensor_expr, source)
        match context.operator.name:
            # TVM 0.27 fails at the first, and does not support computed shapes for the second.
            case "EXPAND_DIMS" | "RESHAPE" | "SQUEEZE":
                expr = relax.op.reshape(operand(), context.output().shape)
            case "SHAPE":
                expr = relax.const(np.array(context.input().shape, np.int32))
            case "GELU" if options and options.approximate:  # which TVM ignores
                if self.is_quantized(op):
                    raise OpNotImplemented("quantised GELU")
                expr = relax.op.nn.gelu_tanh(operand())
            case "SOFTMAX" if options and options.beta != 1:  # which TVM assumes
                expr = self.dequantize(operand(), source) if source.qnn_params else operand()
                scaled = relax.op.multiply(expr, relax.const(options.beta, "float32"))
                expr = relax.op.nn.softmax(scaled, axis=-1)
                expr = self.quantize(expr, result) if result.qnn_params else expr
            case "RESIZE_NEAREST_NEIGHBOR":
                expr, how = operand(), options or Options(align_corners=0, half_pixel_centers=0)
                for axis, after in enumerate(context.integers(1, "size"), 1):
                    places = nearest_places(context.input().shape[axis], after, how)
                    expr = relax.op.take(expr, relax.const(places, "int32"), axis=axis)
            case "GATHER":  # TVM would read wherever an index points
                indices = self.get_tensor_expr(self.get_input_tensors(op)[1])
                expr = _gathered(context, operand(), indices)
            case "AVERAGE_POOL_2D" if result.qnn_params:
                expr = _average(context, operand())
        return expr


def _gathered(context: Context, table: Any, indices: Any) -> Any:
    """Return rows of `table`. An index out of range, which TFLite refuses, takes the nearest."""
    shape, known = context.input().shape, context.input(1).data
    axis = context.options.axis % len(shape)
    if known is not None and ((known < 0) | (known >= shape[axis])).any():
        raise UnsupportedModel("GATHER: a constant index lies outside its tensor")
    rows = relax.op.take(table, indices, axis=axis, mode="clip")
    return relax.op.reshape(rows, context.output().shape)


def _average(context: Context, steps: Any) -> Any:
    """Return a quantised average pool, by way of floats, which hold sums of 2^16 bytes exactly.

    TVM divides the sums as integers and drops the fraction. TFLite rounds halves away from zero
    (reference_integer_ops::AveragePool).
    """
    *_, size, stride, padding = pooling.windows(context)
    reals, half = relax.op.astype(steps, "float32"), relax.const(0.5, "float32")
    mean = relax.op.nn.avg_pool2d(reals, size, stride, padding, layout="NHWC")
    up, down = relax.op.floor(mean + half), relax.op.ceil(mean - half)
    rounded = relax.op.where(relax.op.less(mean, relax.const(0.0, "float32")), down, up)
    whole = relax.op.astype(rounded, str(context.output().dtype))
    return whole if context.bounds() == UNBOUNDED else relax.op.clip(whole, *context.clamp())
