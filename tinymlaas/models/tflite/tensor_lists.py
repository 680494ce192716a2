"""Replaces TensorFlow's tensor lists of a fixed length by tensors with one row for each item.

A recurrent layer with an open batch collects its steps in such a list. The list's operators
(tensorflow/core/ops/list_ops.cc) need TensorFlow's Flex delegate, which neither LiteRT nor a
microcontroller has. The result is what the converter writes for a fixed batch.

The file has neither the lengths of its lists nor the shapes of their items. So LiteRT first runs a
trial model for each loop. It ends with that loop, whose lists hold only their latest item, so no
list is allocated before its size has been checked.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from math import prod
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.tflite.appending import Appender
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.models.tflite.loop_shapes import Shape, run_on_zeros
from tinymlaas.models.tflite.loop_steps import CountedLoop, LoopAnalysis
from tinymlaas.models.tflite.model import TfliteGraph, TfliteModel, read_tflite

_LIST = "VARIANT"
_PREFIX = "CUSTOM.FlexTensorList"
# The limits on the numbers in one list, and in all lists together.
_MAX_ELEMENTS = 1 << 22
_MAX_TOTAL_ELEMENTS = 1 << 23
_MAX_LOOPS = 64  # that fill lists; each takes a trial
_OTHER_USE = "are not simply read or filled by one loop"
_UNROLL = "unroll=True in its recurrent layers"
_FULL_SIZE = "the full size for each tf.TensorArray, and without dynamic_size=True"


@dataclass(frozen=True)
class _LoopList:
    """A list that one WHILE reads or fills. All fields but `position` are indices of operators.

    Attributes:
        loop: The WHILE, in the main graph.
        position: The list's index among the loop's variables.
        source: The Reserve or FromTensor that makes it, in the main graph. Loops may share one.
        reads: Each GetItem, in the loop's body.
        write: The SetItem in the loop's body, if the loop fills the list.
        stacks: Each Stack that reads it after the loop, in the main graph.
    """

    loop: int
    position: int
    source: int
    reads: tuple[int, ...]
    write: int | None
    stacks: tuple[int, ...]


def has_tensor_lists(model: TfliteModel) -> bool:
    """Return whether any subgraph of `model` has a tensor list."""
    return any(x.type == _LIST for graph in model.graphs for x in graph.tensors)


def replace_tensor_lists(data: bytes, inputs: Mapping[int, Shape]) -> bytes:
    """Return the TFLite model `data` without lists, for these shapes of its `inputs` (by index).

    The shapes that the result declares are not yet right; see `set_shapes_by_running`.

    Raises:
        UnsupportedModel: a list is not used as a recurrent layer uses it, or is too large.
    """
    model = read_tflite(data)
    analysis = LoopAnalysis(data)
    try:
        lists = list(_find_lists(model))
        _require_no_other_use(model, lists)
        shapes: dict[_LoopList, Shape] = {}
        filled = [tensor_list for tensor_list in lists if tensor_list.write is not None]
        if len({tensor_list.loop for tensor_list in filled}) > _MAX_LOOPS:
            raise _refusal(f"may be filled by at most {_MAX_LOOPS} loops", "a fixed batch size")
        for _, group in groupby(filled, lambda tensor_list: tensor_list.loop):
            measured = list(group)
            trial = run_on_zeros(_Rewriter(data, model).rewrite(lists, shapes, measured), inputs)
            shapes |= _measure_lists(trial, model, analysis, measured)
            if sum(map(prod, shapes.values())) > _MAX_TOTAL_ELEMENTS:
                reason = f"may hold at most {_MAX_TOTAL_ELEMENTS:,} numbers together"
                raise _refusal(reason, "shorter sequences")
        return _Rewriter(data, model).rewrite(lists, shapes)
    except (IndexError, ValueError):  # an operator has the wrong operands
        raise _refusal("are malformed") from None


def _refusal(reason: str, change: str = _UNROLL) -> UnsupportedModel:
    return UnsupportedModel(
        f"the model has TensorFlow's tensor lists (Flex operators), which {reason}: "
        f"convert it again with {change}"
    )


def _find_readers(graph: TfliteGraph, tensor: int, kind: str) -> tuple[int, ...]:
    """Return the indices of the list operators of `kind`, such as "Stack", that read `tensor`."""
    return tuple(
        operator_index
        for operator_index, operator in enumerate(graph.operators)
        if operator.name == _PREFIX + kind and operator.inputs[0] == tensor
    )


def _find_lists(model: TfliteModel) -> Iterator[_LoopList]:
    """Yield the lists of the main graph's loops; refuse one that is not just read or filled."""
    main = model.graphs[0]
    writers = {
        x: operator_index
        for operator_index, operator in enumerate(main.operators)
        for x in operator.outputs
    }
    for operator_index, loop in enumerate(main.operators):
        for position, x in enumerate(loop.inputs if loop.name == "WHILE" else ()):
            if main.tensors[x].type != _LIST:
                continue
            body = model.graphs[loop.subgraphs[1]]
            before, after = body.inputs[position], body.outputs[position]
            source = main.operators[writers[x]].name if x in writers else ""
            writes = _find_readers(body, before, "SetItem")
            written = [body.operators[writer].outputs[0] for writer in writes]
            if source == _PREFIX + "Reserve" and written == [after]:
                stacks = _find_readers(main, loop.outputs[position], "Stack")
                yield _LoopList(operator_index, position, writers[x], (), writes[0], stacks)
            elif source == _PREFIX + "FromTensor" and before == after:
                reads = _find_readers(body, before, "GetItem")
                yield _LoopList(operator_index, position, writers[x], reads, None, ())
            else:
                raise _refusal(_OTHER_USE)


def _require_no_other_use(model: TfliteModel, lists: Sequence[_LoopList]) -> None:
    """Refuse the model if anything but the operators recorded in `lists` touches a list."""
    main = model.graphs[0]
    if any(main.tensors[x].type == _LIST for x in (*main.inputs, *main.outputs)):
        raise _refusal("are among its inputs or outputs")
    list_operators: set[tuple[int, int | None]] = set()
    for tensor_list in lists:
        body = main.operators[tensor_list.loop].subgraphs[1]
        list_operators.update(
            (0, operator_index)
            for operator_index in (tensor_list.loop, tensor_list.source, *tensor_list.stacks)
        )
        list_operators.update(
            (body, operator_index) for operator_index in (*tensor_list.reads, tensor_list.write)
        )
    for number, graph in enumerate(model.graphs):
        for operator_index, operator in enumerate(graph.operators):
            types = {graph.tensors[x].type for x in (*operator.inputs, *operator.outputs) if x >= 0}
            if _LIST in types and (number, operator_index) not in list_operators:
                raise _refusal(_OTHER_USE)


def _measure_lists(
    trial: Any, model: TfliteModel, analysis: LoopAnalysis, lists: Sequence[_LoopList]
) -> dict[_LoopList, Shape]:
    """Return the length and item shape of one loop's `lists`, from the interpreter of its trial."""
    main = model.graphs[0]
    loop = main.operators[lists[0].loop]
    loop_count = analysis.count(main, loop, lambda index: trial.get_tensor(index).item())
    if loop_count is None:
        raise _refusal("are filled by a loop without a fixed number of steps")
    shapes = {}
    for tensor_list in lists:
        length = trial.get_tensor(main.operators[tensor_list.source].inputs[1]).item()
        shapes[tensor_list] = (
            length,
            *trial.get_tensor(loop.outputs[tensor_list.position]).shape[1:],
        )
        # A list that grows may begin empty.
        if length and not 0 < prod(shapes[tensor_list]) <= _MAX_ELEMENTS:
            raise _refusal(f"must hold 1 to {_MAX_ELEMENTS:,} numbers each")
        if _find_largest_index(model.graphs[loop.subgraphs[1]], tensor_list, loop_count) >= length:
            raise _refusal("are written beyond their end", _FULL_SIZE)
    return shapes


def _find_largest_index(
    body: TfliteGraph, tensor_list: _LoopList, loop_count: CountedLoop
) -> float:
    """Return the highest index at which the loop writes the list, which must be a counter."""
    if (
        tensor_list.write is None
        or body.operators[tensor_list.write].inputs[1] not in loop_count.counters
    ):
        raise _refusal(_OTHER_USE)
    index = loop_count.counters[body.operators[tensor_list.write].inputs[1]]
    return max(index.start, index.start + index.increment * (loop_count.steps - 1))


def _make_reshape(editor: Appender, source: int, shape: Shape, result: int) -> Any:
    sizes = editor.add_constant(shape, "int32")
    return editor.make_operator("RESHAPE", source, sizes, result=result)


class _Rewriter:
    """Rewrites one copy of a model."""

    def __init__(self, data: bytes, model: TfliteModel) -> None:
        self._tree = unpack(data)
        self._graphs = model.graphs
        self._editors = [
            Appender(self._tree, graph, prefix="tensor list") for graph in self._tree.subgraphs
        ]
        # By subgraph and operator index. They are put in at the end, since loops may share a body.
        self._replacements: dict[tuple[int, int], list[Any]] = {}

    def rewrite(
        self,
        lists: Sequence[_LoopList],
        shapes: Mapping[_LoopList, Shape],
        measured: Sequence[_LoopList] = (),
    ) -> bytes:
        """Return the model with tensors of these `shapes`, or the trial for `measured` lists."""
        for tensor_list in lists:
            self._replacements[0, tensor_list.source] = []
            if tensor_list.write is None:
                self._replace_reads(tensor_list)
            else:
                self._replace_write(tensor_list, tensor_list.write, shapes.get(tensor_list))
        for tensor_list, shape in shapes.items():
            self._replace_stacks(tensor_list, shape)
        if measured:
            self._end_after_loop(measured)
        self._apply_replacements()
        self._drop_unused_codes()
        return pack(self._tree)

    def _pass_to_loop(self, tensor_list: _LoopList, initial: int, dtype: str, shape: Shape) -> None:
        """Make the tensor `initial` the loop's variable, in place of the list."""
        main = self._editors[0]
        loop = self._graphs[0].operators[tensor_list.loop]
        edited = main.graph.operators[tensor_list.loop]
        edited.inputs = list(edited.inputs)
        edited.inputs[tensor_list.position] = initial
        main.declare(loop.outputs[tensor_list.position], shape, dtype)
        condition, body = (self._editors[number] for number in loop.subgraphs)
        condition.declare(condition.graph.inputs[tensor_list.position], shape, dtype)
        body.declare(body.graph.inputs[tensor_list.position], shape, dtype)
        body.declare(body.graph.outputs[tensor_list.position], shape, dtype)

    def _replace_reads(self, tensor_list: _LoopList) -> None:
        """Pass the tensor that the list was made from to the loop, and read it with GATHERs."""
        main = self._graphs[0]
        rows = main.operators[tensor_list.source].inputs[0]
        self._pass_to_loop(tensor_list, rows, main.tensors[rows].type, main.tensors[rows].shape)
        number = main.operators[tensor_list.loop].subgraphs[1]
        body = self._editors[number]
        for operator_index in tensor_list.reads:
            read = self._graphs[number].operators[operator_index]
            items, index = read.inputs[:2]
            gather = body.make_operator(
                "GATHER", items, index, result=read.outputs[0], table="GatherOptions"
            )
            self._replacements[number, operator_index] = [gather]

    def _replace_write(
        self, tensor_list: _LoopList, operator_index: int, shape: Shape | None
    ) -> None:
        """Replace the SetItem at `operator_index` in the loop's body by a write to a tensor's row.

        `shape` is (length, item shape). It is None in a trial, where the tensor holds only the
        latest item.
        """
        number = self._graphs[0].operators[tensor_list.loop].subgraphs[1]
        body = self._editors[number]
        write = self._graphs[number].operators[operator_index]
        (before, index, item) = write.inputs
        (after,) = write.outputs
        dtype = self._graphs[number].tensors[item].type
        if dtype not in ("FLOAT32", "INT32", "INT64", "BOOL"):
            raise _refusal(f"hold {dtype.lower()}")
        zeros = np.zeros(shape or (1,), dtype.lower())
        initial = self._editors[0].add_constant(zeros, dtype.lower())
        self._pass_to_loop(tensor_list, initial, dtype, zeros.shape)
        if shape is None:
            axis = body.add_constant(0, "int32")
            operators = [body.make_operator("EXPAND_DIMS", item, axis, result=after)]
        elif shape[0] == 1:  # a layer that returns only its last step
            operators = [_make_reshape(body, item, shape, after)]
        else:
            row = body.add_tensor((1, *shape[1:]), dtype)
            first = body.add_tensor((1,), "int32")
            start = body.add_tensor((len(shape),), "int32")
            zero_offsets = [body.add_constant([0], "int32") for _ in shape[1:]]
            operators = [
                _make_reshape(body, item, (1, *shape[1:]), row),
                _make_reshape(body, index, (1,), first),
                body.make_operator(
                    "CONCATENATION",
                    first,
                    *zero_offsets,
                    result=start,
                    table="ConcatenationOptions",
                ),
                body.make_operator("DYNAMIC_UPDATE_SLICE", before, row, start, result=after),
            ]
        self._replacements[number, operator_index] = operators

    def _replace_stacks(self, tensor_list: _LoopList, shape: Shape) -> None:
        """Replace each Stack by a RESHAPE, since the loop's result is a tensor already."""
        main = self._editors[0]
        operators = self._graphs[0].operators
        for operator_index in tensor_list.stacks:
            rows = operators[operator_index].inputs[0]
            stacked = operators[operator_index].outputs[0]
            self._replacements[0, operator_index] = [_make_reshape(main, rows, shape, stacked)]

    def _end_after_loop(self, lists: Sequence[_LoopList]) -> None:
        """Drop all that follows the loop of `lists`, and output their lengths and latest items."""
        main = self._editors[0]
        operators = self._graphs[0].operators
        loop = lists[0].loop
        self._replacements |= {
            (0, operator_index): [] for operator_index in range(loop + 1, len(operators))
        }
        lengths = sorted({operators[tensor_list.source].inputs[1] for tensor_list in lists})
        main.graph.outputs = [
            *lengths,
            *(operators[loop].outputs[tensor_list.position] for tensor_list in lists),
        ]
        self._tree.signatureDefs = None

    def _apply_replacements(self) -> None:
        from ai_edge_litert.schema_py_generated import TensorType

        for number, editor in enumerate(self._editors):
            editor.graph.operators = [
                new
                for operator_index, old in enumerate(editor.graph.operators or ())
                for new in self._replacements.get((number, operator_index), [old])
            ]
            for index, tensor in enumerate(editor.graph.tensors or ()):
                if tensor.type == TensorType.VARIANT:  # nothing uses it any more
                    editor.declare(index, (), "float32")

    def _drop_unused_codes(self) -> None:
        """Remove the names of Flex operators, for which an interpreter would ask for TensorFlow."""
        numbers: dict[int, int] = {}
        for graph in self._tree.subgraphs:
            for operator in graph.operators:
                operator.opcodeIndex = numbers.setdefault(operator.opcodeIndex, len(numbers))
        self._tree.operatorCodes = [self._tree.operatorCodes[old] for old in numbers]
