"""Groups the steps of a program, so that each group is one GPU kernel.

A launch takes about as long as a small layer. So an element-wise step joins the kernel that
computes its latest operand, and a copy such as a transposition or a concatenation is made by the
kernels that compute its sources. A reshape is no step at all. Tensors are known by their numbers.
"""

from __future__ import annotations

from dataclasses import replace
from math import prod

from tinymlaas.compiler.layers import MoveLayer, ReshapeLayer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.workers.compilers.gpu.groups import Copy, Group
from tinymlaas.workers.compilers.gpu.kernels.elements import FORMULAS, reads_same_index
from tinymlaas.workers.compilers.gpu.regions import IndexMap

_MAX_COPIES = 8  # of one kernel, whose every thread tests whether each of them takes its results


def find_reshaped(program: Program) -> dict[int, int]:
    """Map each tensor to the one that holds its elements: itself, or a reshape's first source."""
    holders = {number: number for number in program.values}
    for step in program.steps:
        if isinstance(step.layer, ReshapeLayer):
            holders[step.outputs[0]] = holders[step.inputs[0]]
    return holders


def group_steps(program: Program, holders: dict[int, int]) -> list[Group]:
    """Return the kernels' groups in their order. Their steps read only the `holders` of tensors."""
    groups: list[Group] = []
    last_writers: dict[int, int] = {}  # the position of the group that completes each tensor
    for original_step in program.steps:
        if isinstance(original_step.layer, ReshapeLayer):
            continue
        step = replace(original_step, inputs=tuple(holders[n] for n in original_step.inputs))
        size = prod(program.values[step.outputs[0]].shape)
        sources = {n: groups[last_writers[n]] for n in step.inputs if n in last_writers}
        position = max((last_writers[number] for number in sources), default=-1)
        if sources and _can_follow(step, size, groups[position]):
            groups[position].followers.append(step)
        elif copies := _find_copies(step, sources):
            for copy in copies:
                sources[copy.source].copies.append(copy)
        else:
            position = len(groups)
            is_elementwise = type(step.layer) in FORMULAS
            groups.append(Group(size, followers=[step]) if is_elementwise else Group(size, step))
        last_writers |= dict.fromkeys(step.outputs, position)
    return groups


def _can_follow(step: Step, size: int, group: Group) -> bool:
    """Return whether each thread of `group` holds all that `step` needs of the group's outputs."""
    if type(step.layer) not in FORMULAS or size != group.size:
        return False
    outputs = group.outputs
    return all(
        number in group.results and reads_same_index(step.layer, position)
        for position, number in enumerate(step.inputs)
        if number in outputs
    )


def _find_copies(step: Step, sources: dict[int, Group]) -> list[Copy]:
    """Return the copies by which the groups of its `sources` can do all of a step's work."""
    if not isinstance(step.layer, MoveLayer) or step.layer.fill is not None:
        return []
    if sum(prod(region.counts) for region in step.layer.regions) != step.layer.size:
        return []  # one region overwrites another, so their order matters
    copies = list[Copy]()
    for region in step.layer.regions:
        source = step.inputs[region.source]
        group = sources.get(source)
        if group is None or source not in group.results:
            return []
        if len(group.copies) + sum(sources[x.source] is group for x in copies) >= _MAX_COPIES:
            return []
        index_map = IndexMap.from_source(region, group.size)
        if index_map is None:
            return []
        copies.append(Copy(source, step.outputs[0], index_map))
    return copies
