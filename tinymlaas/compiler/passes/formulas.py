"""Joins element-wise float steps into formulas, and formulas with the layer before them.

An *operand* is a tensor's number with the strides by which a formula reads it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import replace
from itertools import pairwise
from math import prod

from tinymlaas.compiler.layers import Layer, ReshapeLayer
from tinymlaas.compiler.layers.float32 import ActivationF32Layer, BinaryF32Layer, ConvolutionF32
from tinymlaas.compiler.layers.formulas import ActivatedF32Layer, FormulaF32Layer, to_formula
from tinymlaas.compiler.layers.matmul import MatMulF32Layer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.passes.fusion import drop_unread
from tinymlaas.compiler.strides import Shape, contiguous, merge

_MAX_TERMS = 16
_MAX_OPERANDS = 6  # each takes a register


def fuse_formulas(program: Program, can_fuse: Callable[[Layer], bool]) -> Program:
    """Return `program` with fused steps in the place of those whose layers `can_fuse`.

    A fused step runs where its last part did. A program with state stays as it is, since a step in
    between might change what an earlier part reads.
    """
    if any(value.persistent for value in program.values.values()):
        return program
    program = drop_unread(_to_formula_steps(program, can_fuse))

    def join_head(first: Step, second: Step) -> Step | None:
        is_head = isinstance(first.layer, ConvolutionF32 | MatMulF32Layer)
        return _join_head(first, second) if is_head and can_fuse(first.layer) else None

    return _join_steps(_join_steps(program, _join_formulas), join_head)


def _to_formula_steps(program: Program, can_fuse: Callable[[Layer], bool]) -> Program:
    """Turn element-wise steps into formulas, which read a reshaped tensor's source directly."""
    sources: dict[int, int] = {}
    steps = []
    for step in program.steps:
        layer = step.layer
        inputs = tuple(sources.get(number, number) for number in step.inputs)
        if isinstance(layer, ReshapeLayer) and not layer.apart:
            source, target = program.values[inputs[0]], program.values[step.outputs[0]]
            if (source.dtype, source.nbytes) == (target.dtype, target.nbytes):
                sources[step.outputs[0]] = inputs[0]
        if isinstance(layer, ActivationF32Layer | BinaryF32Layer) and can_fuse(layer):
            steps.append(replace(step, layer=to_formula(layer), inputs=inputs))
        else:
            steps.append(step)
    return replace(program, steps=tuple(steps))


def _join_steps(program: Program, join: Callable[[Step, Step], Step | None]) -> Program:
    """Let each formula take in the steps whose results only it reads, as far as `join` can."""
    steps = dict(enumerate(program.steps))
    writers = {step.outputs[0]: index for index, step in steps.items()}
    readers = defaultdict[int, set[int]](set)
    for index, step in steps.items():
        for number in step.inputs:
            readers[number].add(index)

    def take_in_one(index: int) -> bool:
        second = steps[index]
        private = (n for n in second.inputs if readers[n] == {index} and n not in program.outputs)
        for earlier in sorted({writers[n] for n in private if n in writers}, reverse=True):
            if joined := join(steps[earlier], second):
                for number in steps.pop(earlier).inputs:
                    readers[number] = readers[number] - {earlier} | {index}
                steps[index] = joined
                return True
        return False

    for index in range(len(program.steps)):
        while isinstance(steps[index].layer, FormulaF32Layer) and take_in_one(index):
            pass
    return replace(program, steps=tuple(steps.values()))


def _join_formulas(first: Step, second: Step) -> Step | None:
    """Return one step for two formulas; None unless the second reads each element in its place."""
    before, after = first.layer, second.layer
    if not isinstance(before, FormulaF32Layer) or not isinstance(after, FormulaF32Layer):
        return None
    shape = _find_common_shape(before, after)
    if shape is None or len(before.terms) + len(after.terms) > _MAX_TERMS:
        return None
    first_operands = list(zip(first.inputs, _spread_strides(before, shape), strict=True))
    second_operands = list(zip(second.inputs, _spread_strides(after, shape), strict=True))
    between = (first.outputs[0], contiguous(shape))
    operands = list(dict.fromkeys(x for x in first_operands + second_operands if x != between))
    if len(operands) > _MAX_OPERANDS or any(number == between[0] for number, _ in operands):
        return None
    # What each old operand and term is called in the joined formula.
    second_start = len(operands) + len(before.terms)
    first_numbers = [*map(operands.index, first_operands), *range(len(operands), second_start)]
    second_numbers = [
        *(second_start - 1 if x == between else operands.index(x) for x in second_operands),
        *range(second_start, second_start + len(after.terms)),
    ]
    joined = FormulaF32Layer(
        shape,
        tuple(strides for _, strides in operands),
        _renumber(before, first_numbers).terms + _renumber(after, second_numbers).terms,
    )
    inputs = tuple(number for number, _ in operands)
    return replace(second, layer=joined, inputs=inputs, origin=_join_origins(first, second))


def _join_head(first: Step, second: Step) -> Step | None:
    """Return one step for a layer and a formula; None unless that can follow row by row."""
    head, formula = first.layer, second.layer
    assert isinstance(head, ConvolutionF32 | MatMulF32Layer)  # noqa: S101 - for the type checker
    assert isinstance(formula, FormulaF32Layer)  # noqa: S101 - for the type checker
    if isinstance(head, MatMulF32Layer):
        shape = (prod(head.outer) * head.rows, head.columns)
    else:
        shape = (prod(head.output_shape[:3]), head.output_shape[3])
    cuts = _list_cuts(formula)
    if max(cuts) != prod(shape) or not cuts <= {1, shape[1], prod(shape)}:
        return None
    second_operands = list(zip(second.inputs, _spread_strides(formula, shape), strict=True))
    between = (first.outputs[0], second_operands[second.inputs.index(first.outputs[0])][1])
    operands = list(dict.fromkeys([between, *second_operands]))
    is_read_in_order = merge(shape, between[1]) == merge(shape, contiguous(shape))
    if not is_read_in_order or any(number == between[0] for number, _ in operands[1:]):
        return None
    term_numbers = range(len(operands), len(operands) + len(formula.terms))
    terms = _renumber(formula, [*map(operands.index, second_operands), *term_numbers]).terms
    joined = FormulaF32Layer(shape, tuple(strides for _, strides in operands), terms)
    return replace(
        first,
        layer=ActivatedF32Layer(head, joined),
        inputs=(*first.inputs, *(number for number, _ in operands[1:])),
        outputs=second.outputs,
        origin=_join_origins(first, second),
    )


def _join_origins(first: Step, second: Step) -> str:
    """Name a fused step by its first and its last operator."""
    start = first.origin.partition(" to ")[0]
    end = second.origin.rpartition(" to ")[2]
    return start if start == end else f"{start} to {end}"


def _renumber(formula: FormulaF32Layer, numbers: list[int]) -> FormulaF32Layer:
    terms = (replace(x, operands=tuple(numbers[n] for n in x.operands)) for x in formula.terms)
    return replace(formula, terms=tuple(terms))


def _list_cuts(formula: FormulaF32Layer) -> set[int]:
    """Return the numbers of elements after which one of the formula's loops ends, and 1."""
    counts, _ = merge(formula.shape, *formula.strides)
    return {prod(counts), *contiguous(counts)}


def _find_common_shape(first: FormulaF32Layer, second: FormulaF32Layer) -> Shape | None:
    """Return the fewest loops that split those of both formulas; None if there are none."""
    cuts = sorted(_list_cuts(first) | _list_cuts(second), reverse=True)
    if prod(first.shape) != prod(second.shape) or any(a % b for a, b in pairwise(cuts)):
        return None
    return tuple(outer // inner for outer, inner in pairwise(cuts))


def _spread_strides(formula: FormulaF32Layer, shape: Shape) -> Iterable[Shape]:
    """Yield the strides of each input over `shape`, whose axes split the formula's loops."""
    counts, steps = merge(formula.shape, *formula.strides)
    for input_steps in steps:
        loops = [*zip(contiguous(counts), input_steps, strict=True), (1, 0)]
        # An axis lies in the outermost loop whose turns are no longer than its own.
        yield tuple(
            next(step * (size // turn) for turn, step in loops if turn <= size)
            for size in contiguous(shape)
        )
