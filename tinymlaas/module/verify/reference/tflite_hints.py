"""Infers likely input ranges for test inputs from the first operators of a TFLite model.

This file tells a `Tracer` what each operator does to traced tensors.
"""

from __future__ import annotations

import contextlib
from typing import Any

import numpy as np

from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.models.arrays import Array
from tinymlaas.models.tflite.model import TfliteOperator, open_root, read_tflite, union_as_table
from tinymlaas.module.verify.reference.hints import Hints, Tracer

_RESHAPES = ("EXPAND_DIMS", "RESHAPE", "SQUEEZE")
# These operators move elements in a way that is not followed, so only their values stay known.
_MOVES = ("PAD", "PADV2", "TILE", "UNPACK")
# What tracing raises for an operator that it cannot follow.
_TRACING_ERRORS = (ArithmeticError, AttributeError, LookupError, TypeError, ValueError)
_COMPARISONS = (
    *("EQUAL", "GREATER", "GREATER_EQUAL", "LESS", "LESS_EQUAL"),
    *("MAXIMUM", "MINIMUM", "NOT_EQUAL"),
)


def tflite_hints(static: bytes, summary: ModelSummary) -> Hints:
    """Return hints for generating test inputs, read from a TFLite model with static shapes."""
    graph = _Graph(static, summary)
    with np.errstate(all="ignore"):
        for operator_index, operator in enumerate(graph.graph.operators):
            if any(index in graph.tracer.traced for index in operator.inputs):
                with contextlib.suppress(*_TRACING_ERRORS):
                    graph.trace(
                        operator_index, operator
                    )  # hints are optional, so errors are ignored
    return graph.tracer.hints


class _Graph:
    """A TFLite model's main subgraph, for tracing the model's inputs through it."""

    def __init__(self, data: bytes, summary: ModelSummary) -> None:
        self.graph = read_tflite(data).graphs[0]
        self.tracer = Tracer(summary.inputs, self.graph.inputs)
        self._model = open_root(data)

    def _constant(self, index: int) -> Array:
        """Return a constant that is not quantised; raise `LookupError` for any other tensor."""
        tensor = self.graph.tensors[index]
        if index < 0 or tensor.data_bytes is None or tensor.quantization.scales or tensor.sparse:
            raise LookupError(tensor.name)
        raw = self._model.Buffers(tensor.buffer).DataAsNumpy()
        return np.asarray(raw.view(tensor.type.lower()).reshape(tensor.shape))

    def _axis(self, operator_index: int, kind: str) -> int:
        options = self._read_builtin_options(operator_index, kind)
        return 0 if options is None else int(options.Axis())

    def _read_builtin_options(self, operator_index: int, kind: str) -> Any:
        """Return an operator's options as the flatbuffer class named `kind`; None without any."""
        table = self._model.Subgraphs(0).Operators(operator_index).BuiltinOptions()
        return None if table is None else union_as_table(kind, table)

    def trace(self, operator_index: int, operator: TfliteOperator) -> None:
        """Record what a TFLite operator reveals about the likely range of the model's inputs."""
        kind = operator.name
        inputs = operator.inputs
        tracer = self.tracer
        shapes = [self.graph.tensors[index].shape for index in inputs]
        if kind == "GATHER" and inputs[1] in tracer.traced:
            count = shapes[0][self._axis(operator_index, "GatherOptions")]
            tracer.set_range(inputs[1], 0, count - 1, index=True)
        elif kind == "GATHER_ND":
            tracer.set_range(inputs[1], 0, min(shapes[0][: shapes[1][-1]]) - 1, index=True)
        elif kind == "EMBEDDING_LOOKUP":
            tracer.set_range(inputs[0], 0, shapes[1][0] - 1, index=True)
        elif kind == "ONE_HOT":
            tracer.set_range(inputs[0], 0, self._constant(inputs[1]).item() - 1, index=True)
        elif kind in _COMPARISONS:
            source, other = inputs if inputs[0] in tracer.traced else inputs[::-1]
            tracer.record_comparison(source, self._constant(other))
        elif kind in ("ADD", "SUB", "MUL", "DIV"):
            self._trace_arithmetic(operator)
        elif kind == "FULLY_CONNECTED":
            bias = self._constant(inputs[2]) if min(inputs[2:], default=-1) >= 0 else 0.0
            tracer.trace_dense(inputs[0], self._constant(inputs[1]).T.astype(np.float64), bias)
        elif kind in ("QUANTIZE", "DEQUANTIZE"):
            self._trace_type_conversion(operator)
        else:
            self._trace_data_movement(operator_index, operator)

    def _trace_arithmetic(self, operator: TfliteOperator) -> None:
        is_traced_first = operator.inputs[0] in self.tracer.traced
        source, other = operator.inputs if is_traced_first else operator.inputs[::-1]
        value = self._constant(other).astype(np.float64)
        self.tracer.arithmetic(
            operator.name.title(), operator.outputs[0], source, value, is_traced_first
        )

    def _trace_type_conversion(self, operator: TfliteOperator) -> None:
        """Trace a DEQUANTIZE as a scaling; a QUANTIZE of floats gives the range of its input."""
        source = operator.inputs[0]
        result = operator.outputs[0]
        before, after = self.graph.tensors[source], self.graph.tensors[result]
        if operator.name == "DEQUANTIZE":
            scale = before.quantization.scales[0]
            zero = before.quantization.zero_points[0]
            self.tracer.scale(result, source, scale, -scale * zero)
        elif not before.quantization.scales:
            scale = after.quantization.scales[0]
            zero = after.quantization.zero_points[0]
            limits = np.iinfo(after.type.lower())
            self.tracer.set_range(source, (limits.min - zero) * scale, (limits.max - zero) * scale)

    def _trace_data_movement(self, operator_index: int, operator: TfliteOperator) -> None:
        """Trace an operator that only casts, moves or selects elements; ignore any other."""
        kind = operator.name
        tracer = self.tracer
        source = operator.inputs[0]
        result = operator.outputs[0]
        tensor = self.graph.tensors[result]
        if kind == "CAST" and tensor.type != "BOOL":  # a truth value is not affine in a number
            tracer.trace_cast(result, source, real=tensor.type.startswith("FLOAT"))
        elif kind in _RESHAPES:
            tracer.rearrange(result, source, lambda x: x.reshape(tensor.shape))
        elif kind == "TRANSPOSE":
            order = self._constant(operator.inputs[1]).tolist()
            tracer.rearrange(result, source, lambda x: x.transpose(order))
        elif kind == "CONCATENATION":
            tracer.trace_concat(
                result, operator.inputs, self._axis(operator_index, "ConcatenationOptions")
            )
        elif kind in ("SLICE", "STRIDED_SLICE"):
            parts = self._read_slices(operator_index, operator)
            tracer.rearrange(result, source, lambda x: x[parts].reshape(tensor.shape))
        elif kind in ("SPLIT", "SPLIT_V"):
            shapes = [self.graph.tensors[index].shape for index in operator.outputs]
            # The data is input 1 of SPLIT, but input 0 of SPLIT_V.
            tracer.split(operator.outputs, operator.inputs[kind == "SPLIT"], shapes)
        elif kind == "GATHER":
            indices = self._constant(operator.inputs[1])
            axis = self._axis(operator_index, "GatherOptions")
            tracer.rearrange(result, source, lambda x: np.asarray(x.take(indices, axis)))
        elif kind in _MOVES:
            for output in operator.outputs:
                tracer.rearrange(output, source, None)

    def _read_slices(self, operator_index: int, operator: TfliteOperator) -> tuple[slice, ...]:
        """Return a Python slice for each axis of a SLICE or STRIDED_SLICE."""
        starts, ends, *rest = (self._constant(index).tolist() for index in operator.inputs[1:])
        if not rest:  # SLICE has sizes
            sizes = self.graph.tensors[operator.outputs[0]].shape
            return tuple(
                slice(begin, begin + size) for begin, size in zip(starts, sizes, strict=True)
            )
        options = self._read_builtin_options(operator_index, "StridedSliceOptions")
        return tuple(
            slice(start, start + 1 or None)
            if options.ShrinkAxisMask() >> axis & 1
            else slice(
                None if options.BeginMask() >> axis & 1 else start,
                None if options.EndMask() >> axis & 1 else end,
                step,
            )
            for axis, (start, end, step) in enumerate(zip(starts, ends, rest[0], strict=True))
        )
