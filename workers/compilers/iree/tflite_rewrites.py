"""Rewrites the TFLite operators that Arm's TOSA converter or IREE would get wrong."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from ai_edge_litert import schema_py_generated as schema

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph import from_tflite
from tinymlaas.models.graph.dequantise import list_dynamic_range_operators
from tinymlaas.models.graph.saturation import SATURATES, mark_saturating_operators
from tinymlaas.models.tflite.appending import Appender
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.model import read_tflite

# The limits of TFLite's fused activations, by their number in the schema.
_ACTIVATIONS = {1: (0.0, np.inf), 2: (-1.0, 1.0), 3: (0.0, 6.0)}
# erfc(z) = exp(−z²) × Σ aₙ tⁿ with t = 1 / (1 + p z), within 1.5e-7: formula 7.1.26 of Abramowitz
# and Stegun's Handbook of Mathematical Functions. These are p, and a₅ down to a₁.
_ERFC_SCALE = 0.3275911
_ERFC_TERMS = (1.061405429, -1.453152027, 1.421413741, -0.284496736, 0.254829592)


def rewrite_for_tosa(data: bytes, *, for_riscv: bool) -> bytes:
    """Return a TFLite file with the same results, in forms that are translated rightly.

    Raises:
        UnsupportedModel: a layer is dynamic-range quantised, which has no such form.
    """
    if operators := list_dynamic_range_operators(from_tflite.read(data)):
        raise UnsupportedModel(
            f"{operators[0].name} #{operators[0].origin.index} is dynamic-range quantised, and "
            "IREE would not round its inputs as LiteRT does. Use --compiler native"
        )
    rewriter = _Rewriter(data, for_riscv)
    rules: dict[str, Callable[[Any], None]] = {
        "AVERAGE_POOL_2D": rewriter.separate_activation,
        "CONCATENATION": rewriter.separate_activation,
        "GELU": rewriter.expand_exact_gelu,
        "MAX_POOL_2D": rewriter.rewrite_max_pool,
        "PRELU": rewriter.drop_batch_of_slopes,
        "QUANTIZE": rewriter.clamp_before_quantising,
        "REDUCE_MAX": rewriter.compare_as_floats,
        "REDUCE_MIN": rewriter.compare_as_floats,
        "RESHAPE": rewriter.keep_quantisation,
        "SOFTMAX": rewriter.apply_beta_first,
        "STRIDED_SLICE": rewriter.slice_forwards,
    }
    graph = rewriter.appender.graph
    operators = list(graph.operators or ())
    graph.operators = []
    saturation_limits = _find_saturation_limits(data)
    for operator, declared in zip(operators, read_tflite(data).graphs[0].operators, strict=True):
        append = rules.get(declared.name, rewriter.appender.insert)
        if limits := declared.outputs and saturation_limits.get(declared.outputs[0]):
            rewriter.clamp_result(operator, append, limits)
        else:
            append(operator)
    return pack(rewriter.appender.tree)


def _find_saturation_limits(data: bytes) -> dict[int | None, tuple[float, float]]:
    """Return the limits of the float tensors that TFLite stops short of infinity, by number."""
    graph = from_tflite.read(data)
    mark_saturating_operators(graph)
    return {
        operator.outputs[0].number: limits
        for operator in graph.operators
        if (limits := operator.option(SATURATES))
    }


class _Rewriter:
    """Each public method appends an operator of the model, or those that replace it."""

    def __init__(self, data: bytes, for_riscv: bool) -> None:
        tree = unpack(data)
        self.appender = Appender(tree, tree.subgraphs[0], prefix="tosa")
        # The original model's tensors, by number.
        self._tensors = dict(enumerate(read_tflite(data).graphs[0].tensors))
        self._for_riscv = for_riscv

    def clamp_before_quantising(self, operator: Any) -> None:
        """Limit floats to the range of their integers, which the converter lets wrap around."""
        source = operator.inputs[0]
        result = self._tensors[operator.outputs[0]]
        if self._tensors[source].type == "FLOAT32":
            integers = np.iinfo(result.type.lower())
            steps = np.array([integers.min, integers.max]) - result.quantization.zero_points[0]
            operator.inputs = [self.appender.add_like(source)]
            limits = (steps * result.quantization.scales[0]).astype(np.float32)
            self._add_clamp(source, limits, operator.inputs[0])
        self.appender.insert(operator)

    def clamp_result(
        self, operator: Any, append: Callable[[Any], None], limits: Sequence[float]
    ) -> None:
        """Call `append` on an operator, and then keep its result within the real `limits`."""
        result = operator.outputs[0]
        unclamped = self.appender.add_like(result)
        # A rule may look up the result that it is given, so the new tensor must be known too.
        self._tensors[unclamped] = self._tensors[result]
        operator.outputs = [unclamped]
        append(operator)
        self._add_clamp(unclamped, self._to_stored_values(limits, result), result)

    def separate_activation(
        self, operator: Any, append: Callable[[Any], None] | None = None
    ) -> None:
        """Give a fused activation, which the converter ignores here, operators of its own."""
        append = append or self.appender.insert
        options = operator.builtinOptions
        if limits := _ACTIVATIONS.get(getattr(options, "fusedActivationFunction", 0)):
            options.fusedActivationFunction = 0
            self.clamp_result(operator, append, limits)
        else:
            append(operator)

    def rewrite_max_pool(self, operator: Any) -> None:
        """Separate its activation. With one row or column of results, it is a reduction."""
        is_reduction = 1 in self._tensors[operator.outputs[0]].shape[1:3]
        self.separate_activation(operator, self.compare_as_floats if is_reduction else None)

    def compare_as_floats(self, operator: Any) -> None:
        """Find the extremes of bytes in float on RV32, where LLVM compares them without a sign.

        It does so for ``llvm.smax.v1i8`` in a loop. Dequantising and quantising again is exact.
        """
        appender = self.appender
        source, result = operator.inputs[0], operator.outputs[0]
        if not self._for_riscv or self._tensors[source].type == "FLOAT32":
            appender.insert(operator)
            return
        reals = appender.add_tensor(self._tensors[source].shape)
        appender.add_operator("DEQUANTIZE", source, result=reals)
        operator.inputs = [reals, *operator.inputs[1:]]
        operator.outputs = [appender.add_tensor(appender.graph.tensors[result].shape)]
        appender.insert(operator)
        appender.add_operator("QUANTIZE", operator.outputs[0], result=result)

    def apply_beta_first(self, operator: Any) -> None:
        """Multiply a softmax's input by its beta; IREE crashes on any other beta than 1."""
        appender = self.appender
        source = operator.inputs[0]
        tensor = self._tensors[source]
        if (beta := getattr(operator.builtinOptions, "beta", 1)) != 1:
            scaled = appender.add_like(source)
            if tensor.type == "FLOAT32":
                factor = appender.add_constant(beta)
            else:  # one step of the size beta, so that only the scale of the integers changes
                factor = appender.add_constant(1, tensor.type.lower())
                self._set_quantisation(factor, beta, 0)
                scale, zero_point = (
                    tensor.quantization.scales[0],
                    tensor.quantization.zero_points[0],
                )
                self._set_quantisation(scaled, scale * beta, zero_point)
            appender.add_operator("MUL", source, factor, result=scaled, table="MulOptions")
            operator.inputs = [scaled]
            operator.builtinOptions.beta = 1.0
        appender.insert(operator)

    def expand_exact_gelu(self, operator: Any) -> None:
        """Compute GELU as relu(x) − |x| × erfc(|x| / √2) / 2; the converter always takes tanh's."""
        appender = self.appender
        x = operator.inputs[0]
        if getattr(operator.builtinOptions, "approximate", False):
            appender.insert(operator)
            return

        def add(name: str, *operands: int | float, result: int | None = None) -> int:
            """Add an operator on tensors, which are given by number, and on float constants."""
            inputs = [n if not isinstance(n, float) else appender.add_constant(n) for n in operands]
            result = appender.add_like(x) if result is None else result
            table = f"{name.title()}Options" if len(inputs) > 1 else ""
            return appender.add_operator(name, *inputs, result=result, table=table)

        size = add("ABS", x)
        t = add("DIV", 1.0, add("ADD", add("MUL", size, _ERFC_SCALE / 2**0.5), 1.0))
        series = add("MUL", t, _ERFC_TERMS[0] / 2)
        for term in _ERFC_TERMS[1:]:
            series = add("MUL", t, add("ADD", series, term / 2))
        tail = add("MUL", series, add("EXP", add("MUL", add("MUL", size, -0.5), size)))
        add("SUB", add("RELU", x), add("MUL", size, tail), result=operator.outputs[0])

    def drop_batch_of_slopes(self, operator: Any) -> None:
        """Give PRELU's constant slopes one axis less than its input, as the converter demands."""
        source, slopes = (self._tensors[number] for number in operator.inputs)
        shape = (1,) * (len(source.shape) - len(slopes.shape)) + slopes.shape
        if slopes.data_bytes and shape[:1] == (1,):
            reshaped = self.appender.add_like(operator.inputs[1], shape[1:])
            self.appender.graph.tensors[reshaped].buffer = slopes.buffer
            operator.inputs = [operator.inputs[0], reshaped]
        self.appender.insert(operator)

    def keep_quantisation(self, operator: Any) -> None:
        """Give a reshaped tensor the scale of its source; an output from ONNX may have none."""
        tensors = self.appender.graph.tensors
        if not self._tensors[operator.outputs[0]].quantization.scales:
            tensors[operator.outputs[0]].quantization = tensors[operator.inputs[0]].quantization
        self.appender.insert(operator)

    def slice_forwards(self, operator: Any) -> None:
        """Give STRIDED_SLICE plain bounds and positive strides; the converter misreads others."""
        appender = self.appender
        ranges = self._find_slice_ranges(operator)
        if not ranges or not all(ranges):
            appender.insert(operator)
            return
        forwards = [indices if indices.step > 0 else indices[::-1] for indices in ranges]
        bounds = zip(*((r.start, r[-1] + 1, r.step) for r in forwards), strict=True)
        part = appender.add_operator(
            "STRIDED_SLICE",
            operator.inputs[0],
            *(appender.add_constant(values, "int32") for values in bounds),
            result=appender.add_like(operator.inputs[0], [*map(len, ranges)]),
            table="StridedSliceOptions",
        )
        for axis, indices in enumerate(ranges):
            if indices.step < 0 and len(indices) > 1:
                axes = appender.add_constant([axis], "int32")
                part = appender.add_operator(
                    "REVERSE_V2", part, axes, result=appender.add_like(part)
                )
        result = operator.outputs[0]
        shape = appender.add_constant(self._tensors[result].shape, "int32")
        appender.add_operator("RESHAPE", part, shape, result=result)

    def _find_slice_ranges(self, operator: Any) -> list[range]:
        """Return the indices that STRIDED_SLICE takes along each axis; none if that is unknown."""
        options = operator.builtinOptions
        shape = self._tensors[operator.inputs[0]].shape
        bounds = [self._read_integers(number) for number in operator.inputs[1:]]
        is_plain = all(len(values) == len(shape) for values in bounds) and all(bounds[2])
        if not is_plain or options is None or options.ellipsisMask or options.newAxisMask:
            return []
        ranges = []
        for axis, (size, begin, end, stride) in enumerate(zip(shape, *bounds, strict=True)):
            first = None if options.beginMask >> axis & 1 else begin
            start = range(size)[first::stride].start
            stop = None if options.endMask >> axis & 1 else end + start * options.offset
            is_index = options.shrinkAxisMask >> axis & 1
            ranges.append(range(start, start + 1) if is_index else range(size)[first:stop:stride])
        return ranges

    def _set_quantisation(self, number: int, scale: float, zero_point: int) -> None:
        quantisation = schema.QuantizationParametersT()
        quantisation.scale = [scale]
        quantisation.zeroPoint = [zero_point]
        self.appender.graph.tensors[number].quantization = quantisation

    def _read_integers(self, number: int) -> list[int]:
        """Return the values of a constant of integers; none if the tensor is computed."""
        tensor = self._tensors[number]
        content = self.appender.tree.buffers[tensor.buffer].data if tensor.data_bytes else b""
        return list(np.frombuffer(bytes(content), tensor.type.lower()).tolist())

    def _to_stored_values(self, reals: Sequence[float], number: int) -> Any:
        """Return `reals` as the tensor `number` stores them, with TFLite's rounding."""
        tensor = self._tensors[number]
        if tensor.type == "FLOAT32":
            return np.array(reals, np.float32)
        steps = np.array(reals, np.float32) / np.float32(tensor.quantization.scales[0])
        rounded = np.trunc(steps.astype(float) + np.copysign(0.5, steps))
        integers = np.iinfo(tensor.type.lower())
        stored = np.clip(rounded + tensor.quantization.zero_points[0], integers.min, integers.max)
        return stored.astype(integers.dtype)

    def _add_clamp(self, source: int, limits: Any, result: int) -> None:
        """Add operators that keep `source` within `limits` of its own type, and write `result`."""
        appender = self.appender
        targets = (appender.add_like(source), result)
        for name, limit, target in zip(("MAXIMUM", "MINIMUM"), limits, targets, strict=True):
            constant = appender.add_constant(limit, limits.dtype.name)
            tensors = appender.graph.tensors
            tensors[constant].quantization = tensors[source].quantization
            source = appender.add_operator(name, source, constant, result=target)
