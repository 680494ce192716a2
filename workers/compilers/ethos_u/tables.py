"""Makes each function of one int8 value, such as SiLU, one lookup table on the Ethos-U.

The NPU looks values up while it writes a layer's result, so such a table costs almost no time. The
table is computed with our kernels' arithmetic, and therefore equals TensorFlow Lite Micro.

Vela, Arm's compiler, takes no table from a TFLite file. But it folds two multiplications by
constants into a table (`LutFoldingImpl` in its constant_propagation.cpp). So it gets such a pair, a
*placeholder*, whose constants give a table that no other function has: the *marker*. In Vela's
result, each marker that a command stream loads is then replaced by the real table.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import product

import numpy as np

from tinymlaas.compiler.layers import ReshapeLayer
from tinymlaas.compiler.layers.lookup_tables import EVERY_INT8
from tinymlaas.compiler.layers.step_check import internal_error
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.lower.tensor_checks import require_affine
from tinymlaas.compiler.passes.tables_of_chains import Function, find_function
from tinymlaas.compiler.passes.tables_of_floats import tabulate_floats
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Affine, Graph, Operator, Tensor, constant, constant_like
from tinymlaas.models.graph.operators import FUSED, traits
from tinymlaas.module.verify.ethos_u.commands import decode
from tinymlaas.workers.compilers.ethos_u.placement import computed_from_constants
from tinymlaas.workers.compilers.ethos_u.vela import VelaOutput

_TABLE_BYTES = len(EVERY_INT8)
# Vela makes limits or a scale of a neighbouring layer out of one of these, which needs no table.
_FREE_ALONE = ("MAXIMUM", "MINIMUM", "QUANTIZE", "RELU6")
# For these, Vela loads the table of a transposition to an address beyond the NPU's own RAM.
_SMALL_NPUS = ("ethos-u55-32", "ethos-u55-64")
_MAX_SCALE = 2.0**30  # Vela keeps scales, and here their inverses, as fixed-point numbers
# The product of two of these is steeper than any, so that two markers in a row give no third.
_SLOPES = [sign * size for size in range(12, 128) for sign in (1, -1)]


@dataclass(frozen=True, eq=False)
class TabulatedModel:
    """A model's operators, with placeholders for its functions of one int8 value.

    Attributes:
        operators: All operators that the outputs and the variables need, in their order.
        placeholder_indices: The positions of the placeholders' multiplications among them.
        tables: The real table for each marker.
    """

    operators: list[Operator]
    placeholder_indices: set[int]
    tables: dict[bytes, bytes]


def tabulate_functions(graph: Graph, program: Program, accelerator: str) -> TabulatedModel:
    """Replace the functions of one int8 value in `graph`, which was lowered to `program`."""
    functions = _find_functions(graph, tabulate_floats(program, unary_only=False))
    placeholders = _Placeholders()
    needed_tensors = set(graph.outputs)
    operators = list[Operator]()
    for operator in reversed(graph.operators):
        if operator.outputs and needed_tensors.isdisjoint(operator.outputs):
            continue
        parts = [operator]
        if operator.outputs and operator.outputs[0] in functions:
            source, table = functions[operator.outputs[0]]
            is_alone = all(x is source or x.data is not None for x in operator.inputs)
            moves = _moves_before(graph, source)
            # An operation has one activation, but after a transposition Vela gives a U85 two.
            is_second = "u85" in accelerator and _transposes_activation(graph, moves, functions)
            # Vela's commands give wrong results for a table directly after such a slice.
            is_strided = any(move.name == "STRIDED_SLICE" for move in moves)
            if is_second or not (is_alone and operator.name in _FREE_ALONE):
                copies = is_second or is_strided or (bool(moves) and accelerator in _SMALL_NPUS)
                parts = placeholders.build(source, operator.outputs[0], table, copies) or parts
        needed_tensors.update(x for part in parts for x in part.inputs)
        operators += reversed(parts)
    operators.reverse()
    indices = {n for n, operator in enumerate(operators) if operator in placeholders.operators}
    return TabulatedModel(operators, indices, placeholders.tables)


def _moves_before(graph: Graph, x: Tensor) -> list[Operator]:
    """Return the operators that only move data and lead to `x`, the nearest first."""
    moves = []
    while (writer := graph.writers.get(x)) and traits(writer.name).moves:
        moves.append(writer)
        x = next((operand for operand in writer.inputs if operand.data is None), writer.inputs[0])
    return moves


def _transposes_activation(
    graph: Graph, moves: list[Operator], functions: Container[Tensor]
) -> bool:
    """Return whether `moves` transpose the result of a function, or of a layer's activation."""
    if not any(move.name == "TRANSPOSE" for move in moves):
        return False
    layers = (graph.writers[x] for x in moves[-1].inputs if x in graph.writers)
    return any(layer.outputs[0] in functions or layer.option(FUSED) for layer in layers)


def _find_functions(graph: Graph, program: Program) -> dict[Tensor, tuple[Tensor, bytes]]:
    """Return the source and the table of each tensor that is a function of another.

    The source is the nearest tensor that must be stored anyway, because a layer of another kind
    reads it. So a table is never the only reader of another, and Vela does not fold the two.
    """
    # Vela would compute a placeholder on constants itself.
    constant_tensors = computed_from_constants(graph)
    tensors = {x.number: x for x in graph.tensors()}
    unfit_numbers = {
        n for n, x in tensors.items() if x in constant_tensors or not _suits_placeholder(x)
    }
    from_start: dict[int, Function] = {}
    stored_numbers = set[int]()
    for step in program.steps:
        operands = (n for n in (*step.inputs, *step.outputs) if program.values[n].data is None)
        is_fit = unfit_numbers.isdisjoint(operands)
        if is_fit and (function := find_function(program, step, from_start)):
            from_start[step.outputs[0]] = function
        else:
            stored_numbers.update(step.inputs)
    from_stored: dict[int, Function] = {}
    functions = {}
    for step in program.steps:
        if not (step.outputs and (number := step.outputs[0]) in from_start):
            continue
        source, table = find_function(program, step, from_stored) or from_start[number]
        if number not in stored_numbers:
            from_stored[number] = source, table
        if number in tensors and source in tensors and not isinstance(step.layer, ReshapeLayer):
            functions[tensors[number]] = tensors[source], table.astype(np.int8).tobytes()
    return functions


def _suits_placeholder(x: Tensor) -> bool:
    """Return whether Vela takes a multiplication of `x` or to `x`, which must have an axis."""
    if x.element_type is not DType.INT8 or not x.shape or x.affine is None:
        return False
    return len(x.affine.scales) == 1 and bool(1 / _MAX_SCALE < x.affine.scale < _MAX_SCALE)


class _Placeholders:
    """Builds placeholders. Equal tables share a marker, so that they are stored once.

    Attributes:
        operators: The multiplications of all placeholders so far.
        tables: The real table for each marker.
    """

    def __init__(self) -> None:
        self.operators = set[Operator]()
        self.tables: dict[bytes, bytes] = {}
        self._unused_ramps = product(range(-128, 128), _SLOPES)
        self._ramps: dict[tuple[bytes, int, int], tuple[int, int] | None] = {}

    def build(self, source: Tensor, result: Tensor, table: bytes, copies: bool) -> list[Operator]:
        """Return operators from `source` to `result`; none if all markers are taken.

        With `copies`, the table belongs to a copy of the source, and not to the layer before.
        """
        source_affine = require_affine(source, DType.INT8)
        result_affine = require_affine(result, DType.INT8)
        key = table, source_affine.zero_point, result_affine.zero_point
        if key not in self._ramps:
            self._ramps[key] = self._choose_marker(*key)
        if (ramp := self._ramps[key]) is None:
            return []
        middle_zero, slope = ramp
        # With these scales both multipliers are 1, so nothing is rounded.
        first = replace(constant(slope, np.int8), affine=Affine.of(1 / source_affine.scale))
        second = replace(constant(1, np.int8), affine=Affine.of(result_affine.scale))
        parts = Graph([source])
        if copies:
            source = parts.add_move(
                "MAXIMUM", source, constant_like(source, -128), shape=source.shape
            )
        middle = parts.add("MUL", source, first)
        middle.affine = Affine.of(1, middle_zero)
        last = parts.add("MUL", middle, second)
        last.affine = result_affine
        operators = parts.with_tensors({parts.reshape(last, result.shape): result}).operators
        self.operators.update(operator for operator in operators if operator.name == "MUL")
        return operators

    def _choose_marker(
        self, table: bytes, source_zero: int, result_zero: int
    ) -> tuple[int, int] | None:
        """Return the zero point between the multiplications and the slope of a new marker."""
        for middle_zero, slope in self._unused_ramps:
            middle = np.clip((EVERY_INT8 - source_zero) * slope + middle_zero, -128, 127)
            marker = np.clip(middle - middle_zero + result_zero, -128, 127).astype(np.int8)
            if marker[0] != marker[-1] and marker.tobytes() not in self.tables:
                self.tables[marker.tobytes()] = table
                return middle_zero, slope
        return None


def write_tables(
    optimised: VelaOutput, tables: Mapping[bytes, bytes], accelerator: str
) -> VelaOutput:
    """Return Vela's result with the real table in place of each marker.

    Raises:
        Failure: the command streams do not load exactly the markers.
    """
    if not tables:
        return optimised
    offsets = {
        offset
        for operator in optimised.npu_operators
        if (payload := operator.inputs[0].data) is not None
        for offset in _table_offsets(payload.tobytes(), accelerator)
    }
    weights = bytearray(optimised.weights)
    markers = {offset: bytes(weights[offset : offset + _TABLE_BYTES]) for offset in offsets}
    if set(markers.values()) != tables.keys():
        raise internal_error("Vela has not stored the lookup tables that it was given")
    for offset, marker in markers.items():
        weights[offset : offset + _TABLE_BYTES] = tables[marker]
    array = optimised.npu_operators[0].inputs[1]
    filled_array = replace(array, data=np.frombuffer(weights, np.uint8))
    return replace(optimised, graph=optimised.graph.with_tensors({array: filled_array}))


def _table_offsets(payload: bytes, accelerator: str) -> Iterator[int]:
    """Yield the offset in the weights of each int8 table that a command stream loads."""
    for operation in decode(payload, accelerator):
        # Bit 8 of the destination's region means the NPU's own RAM, which holds the tables.
        loads_table = operation.kind == "DMA" and operation.bits("DMA_DST_REGION", 8, 1)
        if loads_table and operation.bits("DMA_LEN") == _TABLE_BYTES:
            yield operation.bits("DMA_SRC")
