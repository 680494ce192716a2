"""Removes transpositions that cancel, also around element-wise layers and reductions.

Such layers give the same numbers in any order of their elements. So they work on the tensor as it
was before the transposition, which is put off until another layer needs it. There it often meets
its inverse. A group of connected layers is rewritten only if less is moved afterwards.

Tensors are walked by nested loops, given as `counts` and element `strides`, outermost first.
`merge` joins the loops that form one run, and returns the new counts and strides. A transposition
is a `MoveLayer` with one strided copy, its *region*.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from math import prod

from tinymlaas.compiler.layers import ElementwiseLayer, MoveLayer, ReduceLayer, Region, ReshapeLayer
from tinymlaas.compiler.layers.constant_evaluation import strided_indices
from tinymlaas.compiler.layers.float32 import BinaryF32Layer, ReduceF32Layer
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.layers.strips import PER_ELEMENT
from tinymlaas.compiler.strides import Shape, contiguous, merge, permute_axes

_Binary = ElementwiseLayer | BinaryF32Layer
_Reduction = ReduceLayer | ReduceF32Layer
_MIN_RUN = 8  # elements; vector kernels are slow if a broadcast leaves them shorter runs
_RUN_COST = 4  # beginning a run of a copy takes as long as copying so many bytes


class _NeedsOwnOrder(Exception):
    """A step cannot work on its inputs as they were before their transposition."""


@dataclass(frozen=True)
class _View:
    """A tensor that is not stored: loops of `counts` and `strides` find it in the tensor `base`.

    `cause` is the transposition that has been put off.
    """

    base: int
    counts: Shape
    strides: Shape
    cause: Step

    @property
    def is_in_order(self) -> bool:
        """Whether the tensor has the same bytes as its base."""
        return len(merge(self.counts, self.strides)[0]) < 2

    def locate(self, stride: int) -> int:
        """Return the stride in the base for one in the tensor, which stays within one loop."""
        # `edge` is a loop's stride in the tensor, and `step` its stride in the base.
        for edge, step in zip(contiguous(self.counts), self.strides, strict=True):
            if edge <= stride:
                return stride // edge * step
        return 0


def cancel_transposes(program: Program) -> Program:
    """Return `program` with fewer or smaller transpositions, and the same results."""
    readers = defaultdict[int, list[Step]](list)
    for step in program.steps:
        for number in step.inputs:
            readers[number].append(step)
    values = dict(program.values)
    next_number = max(values, default=0) + 1
    replaced = dict[Step, list[Step]]()
    for group in _find_groups(program):
        members = set(group)
        results = (step.outputs[0] for step in group)
        needed_results = [
            n for n in results if n in program.outputs or not members.issuperset(readers[n])
        ]
        rewriter = _GroupRewriter(program, next_number)
        steps = _keep_needed({step: rewriter.rewrite(step) for step in group}, needed_results)
        if _estimate_moves(
            s for replacement in steps.values() for s in replacement
        ) < _estimate_moves(group):
            replaced |= steps
            values |= rewriter.added
            next_number += len(rewriter.added)
    rewritten = tuple(new for step in program.steps for new in replaced.get(step, [step]))
    return replace(program, values=values, steps=rewritten) if replaced else program


def _find_groups(program: Program) -> Iterator[list[Step]]:
    """Yield the connected sets of transpositions and of the steps behind them in any order."""
    groups = dict[int, list[Step]]()  # by each result of their steps
    for step in program.steps:
        if not _takes_any_order(program, step):
            continue
        joined = {id(groups[n]): groups[n] for n in step.inputs if n in groups}
        if not joined and not isinstance(step.layer, MoveLayer):
            continue
        # As in union-find, the smaller groups are merged into the largest.
        group, *smaller_groups = sorted(joined.values(), key=len, reverse=True) or [[]]
        for member in (step, *(other_step for other in smaller_groups for other_step in other)):
            group.append(member)
            groups[member.outputs[0]] = group
    step_indices = {step: position for position, step in enumerate(program.steps)}
    for group in {id(members): members for members in groups.values()}.values():
        yield sorted(group, key=step_indices.__getitem__)


def _takes_any_order(program: Program, step: Step) -> bool:
    """Return whether `step` is a transposition, or a step that one can be moved past."""
    values = [program.values[number] for number in (*step.inputs, *step.outputs)]
    if len(values) < 2 or any(value.persistent or not value.nbytes for value in values):
        return False
    layer = step.layer
    if isinstance(layer, ReshapeLayer):
        return not layer.apart and values[0].dtype is values[-1].dtype
    if isinstance(layer, MoveLayer):
        return _is_transposition(layer, values[0])
    return isinstance(layer, (*PER_ELEMENT, _Binary, _Reduction))


def _is_transposition(layer: MoveLayer, source: Value) -> bool:
    """Return whether `layer` copies each element of the non-constant `source` exactly once."""
    if len(layer.regions) != 1 or layer.fill is not None or source.data is not None:
        return False
    (region,) = layer.regions
    counts, (reads, writes) = merge(region.counts, region.source_strides, region.target_strides)
    order = _sort_loops(reads)
    reads_each_once = permute_axes(reads, order) == contiguous(permute_axes(counts, order))
    covers_source = prod(counts) == layer.size == prod(source.shape)
    same_type = layer.itemsize == source.dtype.itemsize
    return covers_source and same_type and reads_each_once and writes == contiguous(counts)


def _keep_needed(steps: dict[Step, list[Step]], results: Iterable[int]) -> dict[Step, list[Step]]:
    """Return the replacements of `steps` without those that none of the `results` depends on."""
    needed = set(results)
    needed_steps = {old: list[Step]() for old in steps}
    for old in reversed(steps):
        for step in reversed(steps[old]):
            if step.outputs[0] in needed:
                needed.update(step.inputs)
                needed_steps[old].insert(0, step)
    return needed_steps


def _estimate_moves(steps: Iterable[Step]) -> int:
    """Return the time that the transpositions among `steps` take, in bytes of a plain copy."""
    total = 0
    for step in steps:
        if not isinstance(layer := step.layer, MoveLayer):
            continue
        counts, (reads,) = merge(layer.regions[0].counts, layer.regions[0].source_strides)
        run = counts[-1] if reads[-1:] == (1,) else 1
        total += layer.size * layer.itemsize + _RUN_COST * layer.size // run
    return total


def _split_loops(
    counts: Shape, operands: Sequence[tuple[Shape, _View | None]]
) -> tuple[Shape, list[Shape]]:
    """Return loops that do what those of `counts` do, but have strides in the views' bases.

    Each operand has its strides in the given loops, and its view unless it is stored.

    Raises:
        _NeedsOwnOrder: a reshape has cut the axes where no such loops can follow.
    """
    loops = list[tuple[int, int, int]]()  # each is a part of `axis`: (axis, count, step)
    for axis, count in enumerate(counts):
        # Cut the axis wherever it passes from one loop of a view to the next.
        cuts = {1, count}
        for strides, view in operands:
            for edge in contiguous(view.counts) if view else ():
                if strides[axis] < edge < strides[axis] * count:
                    if edge % strides[axis]:
                        raise _NeedsOwnOrder
                    cuts.add(edge // strides[axis])
        for outer, inner in pairwise(sorted(cuts, reverse=True)):
            if outer % inner:
                raise _NeedsOwnOrder
            loops.append((axis, outer // inner, inner))
    located = []
    for strides, view in operands:
        loop_strides = tuple(strides[axis] * step for axis, _, step in loops)
        located.append(tuple(map(view.locate, loop_strides)) if view else loop_strides)
    return tuple(count for _, count, _ in loops), located


def _pack_strides(counts: Shape, used: Sequence[int]) -> Shape:
    """Return the strides of a contiguous tensor that has only the `used` ones of these loops."""
    sizes = [count if is_used else 1 for count, is_used in zip(counts, used, strict=True)]
    steps = zip(contiguous(sizes), used, strict=True)
    return tuple(step if is_used else 0 for step, is_used in steps)


def _sort_loops(strides: Shape) -> Shape:
    """Return the indices of the loops, from the largest stride to the smallest."""
    return tuple(sorted(range(len(strides)), key=lambda axis: -strides[axis]))


class _GroupRewriter:
    """Replaces the steps of one group in turn. New tensors are `added`, from number `first` on."""

    def __init__(self, program: Program, first: int) -> None:
        self.added = dict[int, Value]()
        self._values = program.values
        self._first = first
        # By tensor number, the results whose transposition has been put off.
        self._views = dict[int, _View]()

    def rewrite(self, step: Step) -> list[Step]:
        """Return the steps that replace `step`. The last stores its result, which few will read."""
        if not isinstance(step.layer, MoveLayer) and not self._views.keys() & step.inputs:
            return [step]
        try:
            steps, view = self._postpone(step)
        except _NeedsOwnOrder:
            return [step]
        (result,) = step.outputs
        if not view.is_in_order:
            self._views[result] = view
        return [*steps, self._copy(view, result)]

    def _postpone(self, step: Step) -> tuple[list[Step], _View]:
        """Return the steps that compute the numbers of `step`, and where its result then lies."""
        layer = step.layer
        view = self._views.get(step.inputs[0])
        if isinstance(layer, MoveLayer):
            (region,) = layer.regions
            counts, (strides,) = _split_loops(region.counts, [(region.source_strides, view)])
            counts, (strides,) = merge(counts, strides)
            return [], _View(view.base if view else step.inputs[0], counts, strides, step)
        if isinstance(layer, ReshapeLayer):
            return [], self._views[step.inputs[0]]
        if isinstance(layer, _Reduction):
            return self._reduce(step, layer)
        if isinstance(layer, _Binary):
            return self._map_elements(step, layer.shape, layer.strides)
        size = prod(self._value(step.outputs[0]).shape)
        return self._map_elements(step, (size,), [(1,)] * len(step.inputs))

    def _map_elements(
        self, step: Step, shape: Shape, operand_strides: Sequence[Shape]
    ) -> tuple[list[Step], _View]:
        """Compute an element-wise step in the order in which a whole operand is stored."""
        views = [self._views.get(number) for number in step.inputs]
        counts, strides = _split_loops(shape, list(zip(operand_strides, views, strict=True)))
        # The first transposed operand that is not broadcast decides the order.
        full_operands = (
            (view, view_strides)
            for view, view_strides in zip(views, strides, strict=True)
            if all(view_strides)
        )
        leading_view, leading_strides = next(
            (candidate for candidate in full_operands if candidate[0]), (None, ())
        )
        if leading_view is None:
            raise _NeedsOwnOrder
        order = _sort_loops(leading_strides)
        loops = permute_axes(counts, order)
        strides = [permute_axes(view_strides, order) for view_strides in strides]
        packed = [_pack_strides(loops, view_strides) for view_strides in strides]
        layer = step.layer
        if isinstance(layer, _Binary):
            # The innermost loop must not become too short.
            run = merge(loops, *packed)[0][-1]
            if run < min(_MIN_RUN, merge(shape, *operand_strides)[0][-1]):
                raise _NeedsOwnOrder
            layer = replace(layer, shape=loops, strides=(packed[0], packed[1]))
        steps = list[Step]()
        inputs = list[int]()
        # Bring each operand into that order, by a copy if necessary.
        for number, view, loop_strides in zip(step.inputs, views, strides, strict=True):
            read = [
                (count, stride) for count, stride in zip(loops, loop_strides, strict=True) if stride
            ]
            operand = _View(
                base=view.base if view else number,
                counts=tuple(count for count, _ in read),
                strides=tuple(stride for _, stride in read),
                cause=leading_view.cause,
            )
            inputs.append(self._store_in_order(operand, steps))
        result = self._add_like(step.outputs[0], self._value(leading_view.base).shape)
        steps.append(replace(step, layer=layer, inputs=tuple(inputs), outputs=(result,)))
        return steps, replace(leading_view, base=result)

    def _reduce(self, step: Step, layer: _Reduction) -> tuple[list[Step], _View]:
        """Compute a reduction whose results keep the order in which its input is stored."""
        view = self._views[step.inputs[0]]

        def locate(axes: Sequence[tuple[int, int]]) -> tuple[Shape, Shape]:
            axis_strides = tuple(stride for _, stride in axes)
            counts, (strides,) = _split_loops(
                tuple(count for count, _ in axes), [(axis_strides, view)]
            )
            return counts, strides

        counts, strides = locate(layer.kept)
        order = _sort_loops(strides)
        kept_axes = tuple((counts[axis], strides[axis]) for axis in order)
        reduced = list(zip(*locate(layer.reduced), strict=True)) or [(1, 1)]
        if isinstance(layer, ReduceLayer):  # floats are still added in the same order
            reduced.sort(key=lambda axis: -axis[1])
        shape = permute_axes(counts, order)
        result = self._add_like(step.outputs[0], shape)
        layer = replace(layer, kept=kept_axes, reduced=tuple(reduced))
        # The strides that find the result's original axes in the reordered result.
        written = tuple(contiguous(shape)[order.index(axis)] for axis in range(len(order)))
        counts, (written,) = merge(counts, written)
        computed = replace(step, layer=layer, inputs=(view.base,), outputs=(result,))
        return [computed], _View(result, counts, written, view.cause)

    def _store_in_order(self, view: _View, steps: list[Step]) -> int:
        """Return a tensor with the elements of `view`; append a copy to `steps` if it needs one."""
        if view.is_in_order:
            return view.base
        number = self._add_like(view.base, view.counts)
        if (data := self._value(view.base).data) is None:
            steps.append(self._copy(view, number))
        else:
            moved = data.ravel()[strided_indices(view.counts, view.strides)].reshape(view.counts)
            self.added[number] = replace(self.added[number], data=moved)
        return number

    def _copy(self, view: _View, target: int) -> Step:
        """Return the step that stores the elements of `view` in tensor `target`."""
        value = self._value(target)
        step = replace(view.cause, inputs=(view.base,), outputs=(target,))
        if view.is_in_order:
            return replace(step, layer=ReshapeLayer(value.nbytes))
        region = Region(0, view.counts, view.strides, contiguous(view.counts))
        return replace(step, layer=MoveLayer(prod(view.counts), value.dtype.itemsize, (region,)))

    def _add_like(self, number: int, shape: Shape) -> int:
        """Add a tensor of `shape` with the name and type of tensor `number`; return its number."""
        old = self._value(number)
        new = self._first + len(self.added)
        self.added[new] = Value(old.name, shape, old.dtype)
        return new

    def _value(self, number: int) -> Value:
        return self.added.get(number) or self._values[number]
