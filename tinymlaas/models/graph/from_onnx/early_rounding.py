"""Computes on int8 what a model leaves in float between DequantizeLinear and QuantizeLinear.

Some exporters, such as Ultralytics's, quantise only the inputs and outputs of convolutions. Each
QUANTIZE is therefore moved towards the int8 tensors that its input comes from:

* Rounding before an operator that only moves, selects or clamps values gives the same integers.
* A function of one int8 value becomes a LOOKUP, which also gives the same integers.
* A sum is computed on int8 if its rounded operands keep it within one step.

A QUANTIZE stays where it is if any other operator is on the way. A *target* is a scale and a zero
point to which a float tensor is rounded.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container
from dataclasses import replace
from math import inf

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Affine, Graph, Operator, Tensor, constant, indices
from tinymlaas.models.graph.from_onnx.int8_functions import SLICES, Int8Function, find_function
from tinymlaas.models.graph.from_onnx.quantisation import EVERY_INT8, int8_codes
from tinymlaas.models.graph.from_onnx.values import INT8, Values
from tinymlaas.models.graph.operators import traits

_CLAMPS = ("CLIP", "RELU")
_SUMS = ("ADD", "SUB")
# Each target takes a table and a tensor. In a DenseNet, their number would grow quadratically.
_MAX_TARGETS = 8
# The largest sum of the steps of a sum's rounded operands, in steps of its result. Each operand is
# off by half its step, so the sum is off by less than one step before it is rounded.
_MAX_OPERAND_STEPS = 1.8
# TFLite's int8 ADD keeps 20 bits below its operands' steps, so a much finer result is not exact.
_MAX_SCALE_RATIO = 2**10


def round_early(values: Values) -> Graph:
    """Return the graph of `values`, with int8 operators before each QUANTIZE where possible."""
    float_sums = set[Tensor]()
    while True:
        rounding = _EarlyRounding(values, float_sums)
        graph = rounding.rewrite()
        # A sum that is still needed in float is not computed a second time, and less exactly.
        repeated_sums = rounding.int8_sums.intersection(graph.writers)
        if not repeated_sums:
            return graph
        float_sums |= repeated_sums


def _is_rounding(operator: Operator) -> bool:
    if operator.name != "QUANTIZE":
        return False
    x = operator.inputs[0]
    return x.dtype == FLOAT and x.data is None and operator.outputs[0].dtype == INT8


def _list_passed_inputs(operator: Operator) -> list[Tensor]:
    """Return the inputs that may be rounded in place of the result of `operator`."""
    name = operator.name
    if name == "RESAMPLE":
        passes = all(np.isin(matrix, (0, 1)).all() for matrix in operator.options["matrices"])
    else:
        passes = traits(name).moves or name in ("GATHER", "MAX_POOL_2D", *_CLAMPS)
    return [x for x in operator.inputs if passes and x.dtype == FLOAT]


def _collect_targets(graph: Graph) -> dict[Tensor, list[Affine]]:
    """Return the targets of each float tensor that is rounded, at once or later."""
    targets = defaultdict[Tensor, list[Affine]](list)
    for operator in reversed(graph.operators):
        result = operator.outputs[0]
        if _is_rounding(operator) and result.affine:
            inputs = operator.inputs
            new_targets = [result.affine]
        elif result in targets:
            inputs = _list_passed_inputs(operator)
            new_targets = targets[result]
        else:
            continue
        for x in inputs:
            targets[x] = [*dict.fromkeys(targets[x] + new_targets)][-_MAX_TARGETS:]
    return dict(targets)


def _fit_affine(reals: Array) -> Affine | None:
    """Return the finest quantisation whose range holds `reals` and 0; None if there is none."""
    low = min(float(reals.min()), 0.0)
    high = max(float(reals.max()), 0.0)
    scale = (high - low) / 255
    if not (np.isfinite(reals).all() and scale > np.finfo(FLOAT).tiny):
        return None
    return Affine.of(scale, -128 - round(low / scale))


class _EarlyRounding:
    """Adds an int8 form of each float tensor for each of its targets, and keeps those that serve.

    Attributes:
        int8_sums: The float results of the sums that have got an int8 form.
    """

    def __init__(self, values: Values, float_sums: Container[Tensor]) -> None:
        """Begin a new graph, in which the sums that give `float_sums` stay in float."""
        self.int8_sums = set[Tensor]()
        self._values = values
        self._float_sums = float_sums
        self._graph = Graph(values.graph.inputs)
        self._functions: dict[Tensor, Int8Function] = {}
        self._rounded: dict[tuple[Tensor, Affine], Tensor] = {}

    def rewrite(self) -> Graph:
        """Return the new graph; the old one if no QUANTIZE can be moved."""
        old_graph = self._values.graph
        graph = self._graph
        targets = _collect_targets(old_graph)
        upstream = old_graph.subgraph(list(targets)).writers
        # The results of the replaced operators stay, since they stand for tensors of the file.
        kept_results = dict[Tensor, Tensor]()
        has_moved = False
        for operator in old_graph.operators:
            result = operator.outputs[0]
            graph.origin = operator.origin
            x = None
            if _is_rounding(operator) and result.affine:
                x = self._rounded.get((operator.inputs[0], result.affine))
            if x is None:
                graph.append(operator)
                if result in upstream:
                    self._add_int8_forms(operator, targets.get(result, []))
                continue
            has_moved = True
            if x in kept_results or x in old_graph.writers or x in graph.inputs:
                x = graph.add_move("RESHAPE", x, indices(x.shape), shape=x.shape)
            kept_results[x] = result
        if not has_moved:
            return old_graph
        return graph.with_tensors(kept_results).subgraph(old_graph.outputs)

    def _add_int8_forms(self, operator: Operator, targets: list[Affine]) -> None:
        result = operator.outputs[0]
        first = len(self._graph.operators)
        if function := find_function(self._values, self._graph, operator, self._functions):
            self._functions[result] = function
        for target in targets:
            if x := self._round_result(operator, target):
                self._rounded[result, target] = x
        for added in self._graph.operators[first:]:
            added.outputs[0].name = result.name

    def _round_result(self, operator: Operator, target: Affine) -> Tensor | None:
        """Add int8 operators for the result of `operator`, rounded to `target`, or return None."""
        result = operator.outputs[0]
        if operator.name == "DEQUANTIZE":
            return self._requantise(operator.inputs[0], target)
        # A table is best next to the layer that computes its source, which can apply it. But the
        # parts of a split often have different targets, so each part gets its own.
        is_function = result in self._functions
        if _list_passed_inputs(operator) and not (
            is_function and operator.name in (*SLICES, *_CLAMPS)
        ):
            return self._round_inputs(operator, target)
        if is_function:
            return self._tabulate(result, target)
        return self._add_sum(operator, target) if operator.name in _SUMS else None

    def _add_lookup(
        self, x: Tensor, results: Array, target: Affine, function: Graph | None = None
    ) -> Tensor:
        """Add a LOOKUP; see `expand_lookups.expand` for its options."""
        table = int8_codes(results, target)
        result = self._graph.add(
            "LOOKUP", x, table=table, results=results, function=function, exact=True
        )
        result.affine = target
        return result

    def _requantise(self, x: Tensor, target: Affine) -> Tensor | None:
        if x.dtype != INT8 or x.affine is None:
            return None
        if target.equals(x.affine):
            return x
        return self._add_lookup(x, x.affine.dequantise(EVERY_INT8), target)

    def _tabulate(self, x: Tensor, target: Affine) -> Tensor:
        function = self._functions[x]
        table = self._add_lookup(function.source, function.results, target, function.to_graph())
        return self._graph.reshape(table, x.shape)

    def _round_inputs(self, operator: Operator, target: Affine) -> Tensor | None:
        """Add `operator` on its rounded inputs, if all have an int8 form."""
        inputs = []
        for x in operator.inputs:
            if x.dtype != FLOAT:
                inputs.append(x)
            elif x.data is not None:
                inputs.append(replace(constant(int8_codes(x.data, target), INT8), affine=target))
            elif (x, target) in self._rounded:
                inputs.append(self._rounded[x, target])
            else:
                return None
        if operator.name in _CLAMPS:
            bounds = operator.options.get("low", 0), operator.options.get("high", inf)
            return self._add_lookup(inputs[0], target.dequantise(EVERY_INT8).clip(*bounds), target)
        shape = operator.outputs[0].shape
        return self._graph.add_move(operator.name, *inputs, shape=shape, **operator.options)

    def _add_sum(self, operator: Operator, target: Affine) -> Tensor | None:
        """Add an int8 ADD or SUB of dequantised tensors or functions, if it is exact enough."""
        if operator.outputs[0] in self._float_sums:
            return None
        operands = []
        rounding_steps = 0.0
        for x in operator.inputs:
            dequantisation = self._graph.find_producer(x, "DEQUANTIZE")
            if dequantisation and dequantisation.inputs[0].dtype == INT8:
                operands.append(dequantisation.inputs[0])
            elif x in self._functions and (affine := _fit_affine(self._functions[x].results)):
                operands.append(self._tabulate(x, affine))
                rounding_steps += float(affine.scale / target.scale)
            else:
                return None
        largest_scale = max(x.affine.scale for x in operands if x.affine)
        if rounding_steps > _MAX_OPERAND_STEPS or largest_scale > _MAX_SCALE_RATIO * target.scale:
            return None
        self.int8_sums.add(operator.outputs[0])
        result = self._graph.add(operator.name, *operands)
        result.affine = target
        return result
