"""Places every value in the arena: finds lifetimes and shared buffers, then calls `planner`.

The arena is the one block of RAM that a module has, and a *value* is a tensor of its program.

Values share a buffer where that saves a copy: a reshape and its input, an element-wise or
pointwise result and an operand that nothing reads afterwards, a concatenation and its parts, a
tensor and its slices.
An output never shares bytes with an input, unless the option ``separate-io`` is off (`overlap`).

`codes` are the kernels of the steps. A `Part` of a buffer is (bytes, first step, last step). A
`MoveLayer` consists of strided copies, its *regions*. A `StripsLayer` is a cascade of layers that
run a few rows at a time; it may write `room` bytes, which can be more than its result.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import accumulate, pairwise
from math import prod

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.geometry import geometry_of
from tinymlaas.compiler.layers import ConvLayer, MoveLayer, Region, ReshapeLayer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.layers.strips import StripsLayer
from tinymlaas.compiler.memory.planner import Buffer, Part, plan
from tinymlaas.compiler.strides import merge
from tinymlaas.compiler.switches import Switches

_SCRATCH_ALIGNMENT = 16
_TENSOR_ALIGNMENT = 4


@dataclass(frozen=True)
class Layout:
    """The arena: its `size`, and the offsets in bytes of values and of each step's scratch.

    `elided` are the numbers of the steps that need no code, since their result is in place already.

    A module with two memories still has one range of offsets, and `size` covers both. Offsets below
    `slow_bytes` are in the arena, and those in the range `fast` are in the fast RAM.
    """

    values: Mapping[int, int]
    scratch: Mapping[int, int]
    size: int
    elided: frozenset[int]
    persistent: Mapping[int, int]
    fast: range = range(0)
    slow_bytes: int = 0

    @property
    def arena_bytes(self) -> int:
        """The size of the arena that firmware must provide, not counting any fast RAM."""
        return self.slow_bytes if self.fast else self.size


@dataclass(frozen=True)
class Buffers:
    """The buffers that a program needs, before the planner has given them offsets.

    `values` maps a value's number to the index of its buffer and its offset in that buffer.
    `scratch` maps a step's index to the index of its scratch buffer.
    """

    program: Program
    buffers: Sequence[Buffer]
    values: Mapping[int, tuple[int, int]]
    scratch: Mapping[int, int]
    elided: frozenset[int]

    def arena_bytes(self, end: int) -> int:
        """Return the arena's size, with its unshared values, if the buffers take `end` bytes."""
        return _place_dedicated_tensors(self.program, end)[1]

    def to_layout(self, offsets: Sequence[int], end: int) -> Layout:
        """Return the layout with the buffers at `offsets`, and unshared values from `end` on."""
        values = {n: offsets[buffer] + offset for n, (buffer, offset) in self.values.items()}
        scratch = {index: offsets[buffer] for index, buffer in self.scratch.items()}
        unshared, size = _place_dedicated_tensors(self.program, end)
        persistent = {
            n: offset for n, offset in unshared.items() if self.program.values[n].persistent
        }
        values |= {n: offset for n, offset in unshared.items() if n not in persistent}
        return Layout(values, scratch, size, self.elided, persistent)


class _BufferGroups:
    """Groups the tensors that share an arena buffer; each lies at an offset in its group's root."""

    def __init__(self, program: Program, codes: Sequence[KernelCode], *, overlap: bool) -> None:
        """Find the lifetime and alignment of each tensor. At first no two share a buffer."""
        self.program = program
        self.inputs = frozenset(() if overlap else program.inputs)  # these always stay roots
        self.outputs = frozenset(() if overlap else program.outputs)
        # By tensor: the first and last step at which it is live, and its alignment in bytes. Step
        # -1 is before the inference. `parent` has the tensor that it lies in, and its offset there.
        self.first: dict[int, int] = {}
        self.last: dict[int, int] = {}
        self.align: dict[int, int] = {}
        self.parent: dict[int, tuple[int, int]] = {}
        for number, value in program.values.items():
            if value.data is None and not value.has_own_memory:
                self.align[number] = max(_TENSOR_ALIGNMENT, value.dtype.itemsize)
        end = len(program.steps)
        for number in program.inputs:
            self._extend_lifetime(number, -1)
        for index, (step, code) in enumerate(zip(program.steps, codes, strict=True)):
            for number in (*step.inputs, *step.outputs):
                self._extend_lifetime(number, index)
                if number in self.align:
                    self.align[number] = max(
                        self.align[number], code.alignment, code.best_alignment
                    )
        for number in program.outputs:
            self._extend_lifetime(number, end)
        # Each entry is (tensor, bytes, first step, last step), as they are before any merging.
        self._needed = [(n, self.size(n), self.first[n], self.last[n]) for n in self.first]
        self.overrun = set[int]()  # the steps of these values write beyond their ends
        for index, step in enumerate(program.steps):
            if isinstance(step.layer, StripsLayer) and step.layer.room > self.size(step.outputs[0]):
                self._needed.append((step.outputs[0], step.layer.room, index, index))
                self.overrun.add(step.outputs[0])
        self.joinable = {  # these may be computed at their place in a concatenation
            step.inputs[r.source]
            for step in program.steps
            if isinstance(step.layer, MoveLayer) and len(step.layer.regions) > 1
            for r in step.layer.regions
            if _copies_all(r, self.size(step.inputs[r.source]), step.layer.itemsize)
        }

    def _extend_lifetime(self, number: int, moment: int) -> None:
        if number in self.align:
            self.first[number] = min(self.first.get(number, moment), moment)
            self.last[number] = max(self.last.get(number, moment), moment)

    def find_root(self, number: int) -> tuple[int, int]:
        """Return the tensor whose buffer holds tensor `number`, and the byte offset in
        that buffer.
        """
        offset = 0
        while number in self.parent:
            number, step = self.parent[number]
            offset += step
        return number, offset

    def is_planned(self, number: int) -> bool:
        """Return whether the memory planner places tensor `number`, unlike constants and state."""
        return number in self.first

    def try_alias(self, target: int, source: int, offset: int = 0) -> bool:
        """Make tensor `target` share the buffer of `source` at byte `offset`; False if
        it cannot.
        """
        root, start = self.find_root(source)
        fits = self.is_planned(source) and (start + offset) % self.align[target] == 0
        fits &= not (target in self.outputs and root in self.inputs)
        if fits:
            self.merge_buffers(target, root, start + offset)
        return fits

    def merge_buffers(self, inner: int, outer: int, offset: int) -> None:
        """Merge the buffer of tensor `inner` into that of tensor `outer`, at byte `offset`."""
        self.parent[inner] = (outer, offset)
        self.first[outer] = min(self.first[outer], self.first[inner])
        self.last[outer] = max(self.last[outer], self.last[inner])
        self.align[outer] = max(self.align[outer], self.align[inner])

    def size(self, number: int) -> int:
        """Return the bytes of value `number`."""
        return self.program.values[number].nbytes

    def buffers(self) -> dict[int, Buffer]:
        """Return the size, lifetime and alignment of each shared buffer, keyed by its
        root tensor.
        """
        parts: dict[int, list[Part]] = {n: [] for n in self.first if n not in self.parent}
        # For each buffer, how many of its first bytes the caller uses for inputs and outputs.
        callers = dict.fromkeys(parts, 0)
        for number, size, first, last in self._needed:
            root, offset = self.find_root(number)
            parts[root].append((offset + size, first, last))
            if number in self.inputs or number in self.outputs:
                callers[root] = max(callers[root], offset + self.size(number))
        return {
            n: Buffer(
                max(buffer_parts)[0],
                self.first[n],
                self.last[n],
                self.align[n],
                callers[n],
                _usage_over_time(buffer_parts),
            )
            for n, buffer_parts in parts.items()
        }


def _usage_over_time(parts: list[Part]) -> tuple[Part, ...]:
    """Return how many bytes of a shared buffer are in use over time: the largest live part."""
    if len(parts) == 1:
        return (parts[0],)
    # Sweep over time. The part that starts next is at the end of `waiting`, and `live` is a heap of
    # (-bytes, last step) with the largest part on top.
    waiting = sorted(parts, key=lambda part: -part[1])
    live = list[tuple[int, int]]()
    usage: list[Part] = []
    for first, end in pairwise(sorted({boundary for _, a, b in parts for boundary in (a, b + 1)})):
        while waiting and waiting[-1][1] <= first:
            size, _, last = waiting.pop()
            heappush(live, (-size, last))
        while live and live[0][1] < first:
            heappop(live)
        size = -live[0][0] if live else 0
        # An interval of the same size as the previous one is merged with it.
        since = usage.pop()[1] if usage and usage[-1][0] == size else first
        usage.append((size, since, end - 1))
    return tuple(usage)


def plan_arena(program: Program, codes: Sequence[KernelCode], switches: Switches) -> Layout:
    """Plan the arena: give an offset to each tensor of `program` and to its kernels' scratch."""
    needed = collect_buffers(program, codes, switches)
    placement = plan(needed.buffers)
    return needed.to_layout(placement.offsets, placement.size)


def collect_buffers(program: Program, codes: Sequence[KernelCode], switches: Switches) -> Buffers:
    """Return the buffers for the values of `program` and the scratch of its kernels."""
    groups, elided = _group_shared_buffers(program, codes, switches)
    roots = groups.buffers()
    numbers = {root: number for number, root in enumerate(roots)}
    values = {}
    for value in groups.first:
        root, offset = groups.find_root(value)
        values[value] = numbers[root], offset
    buffers = [*roots.values()]
    scratch = {}
    for index, code in enumerate(codes):
        if code.scratch_bytes and index not in elided:
            scratch[index] = len(buffers)
            buffers.append(Buffer(code.scratch_bytes, index, index, _SCRATCH_ALIGNMENT))
    return Buffers(program, buffers, values, scratch, elided)


def live_bytes(program: Program, codes: Sequence[KernelCode], switches: Switches) -> list[int]:
    """Return the bytes of the values that live during each step, without scratch."""
    groups, _ = _group_shared_buffers(program, codes, switches)
    changes = [0] * (len(program.steps) + 2)
    for size, first, last in (part for b in groups.buffers().values() for part in b.parts):
        changes[max(first, 0)] += size
        changes[last + 1] -= size
    return list(accumulate(changes[:-2]))


def carried_bytes(program: Program, codes: Sequence[KernelCode], switches: Switches) -> list[int]:
    """Return for each step the bytes of the tensors that are already live when it starts."""
    groups, _ = _group_shared_buffers(program, codes, switches)
    changes = [0] * (len(program.steps) + 2)
    for buffer in groups.buffers().values():
        before = 0
        for size, first, last in buffer.parts:
            # At a part's first step, only the bytes that the previous part used too are carried.
            for carried_size, since, final_step in (
                (min(size, before), first, first),
                (size, first + 1, last),
            ):
                changes[max(since, 0)] += carried_size
                changes[final_step + 1] -= carried_size
            before = size
    return list(accumulate(changes[:-2]))


def _group_shared_buffers(
    program: Program, codes: Sequence[KernelCode], switches: Switches
) -> tuple[_BufferGroups, frozenset[int]]:
    """Return the tensors grouped by shared buffer, and the steps that then need no code."""
    groups = _BufferGroups(program, codes, overlap=switches.overlap)
    elided: set[int] = set()
    results = set(groups.outputs)  # and the same bytes under other shapes
    for step in reversed(program.steps):
        if isinstance(step.layer, ReshapeLayer) and step.outputs[0] in results:
            results.add(step.inputs[0])
    for index, (step, code) in enumerate(zip(program.steps, codes, strict=True)):
        layer = step.layer
        target = step.outputs[0]
        if not groups.is_planned(target) or target in groups.parent:
            continue
        if isinstance(layer, ReshapeLayer):
            is_removable = switches.is_on("reshape-removal") and not layer.apart
            if is_removable and groups.try_alias(target, step.inputs[0]):
                elided.add(index)
        elif isinstance(layer, MoveLayer):
            alias_rules = (
                (_alias_slice, _alias_concat_inputs) if switches.is_on("placement") else ()
            )
            if any(rule(groups, step, layer) for rule in alias_rules):
                elided.add(index)
        elif switches.is_on("in-place") and code.in_place:
            # A result on an input would have to be copied afterwards.
            barred = groups.inputs if target in results else ()
            # `preserved` are the positions of the inputs that the kernel must not overwrite.
            _compute_in_place(groups, step, index, code.preserved, barred)
    return groups, frozenset(elided)


def _compute_in_place(
    groups: _BufferGroups, step: Step, index: int, preserved: Sequence[int], barred: Collection[int]
) -> None:
    """Let a step compute in place, over an input that no later step reads and that is
    not `barred`.
    """
    target = step.outputs[0]
    min_source_bytes = (
        0 if may_grow(step) and target not in groups.joinable else groups.size(target)
    )
    for source in step.inputs:
        if not groups.is_planned(source) or groups.size(source) < min_source_bytes:
            continue
        root, _ = groups.find_root(source)
        is_last_use = groups.last[root] == index and root != target and root not in barred
        spares_other_inputs = all(_is_identical_or_disjoint(groups, source, n) for n in step.inputs)
        spares_other_inputs &= all(
            groups.find_root(step.inputs[position])[0] != root for position in preserved
        )
        if is_last_use and spares_other_inputs and groups.try_alias(target, source):
            return


def may_grow(step: Step) -> bool:
    """Return whether a kernel of `step` that works in place may write more than it reads."""
    layer = step.layer
    if isinstance(layer, ConvLayer):
        return geometry_of(layer).pointwise and layer.input_shape[0] == 1
    return isinstance(layer, StripsLayer)


def _is_identical_or_disjoint(groups: _BufferGroups, target: int, other: int) -> bool:
    """Return whether overwriting tensor `target` in place leaves input `other` safe to read.

    That holds for two values of the same size at the same place. A smaller one there is broadcast:
    its elements are read again after they have been overwritten.
    """
    (root, start) = groups.find_root(target)
    (base, begin) = groups.find_root(other)
    if root != base or (start == begin and groups.size(target) == groups.size(other)):
        return True
    return start + groups.size(target) <= begin or begin + groups.size(other) <= start


def _copies_all(region: Region, nbytes: int, itemsize: int) -> bool:
    """Return whether `region` copies a whole value as one run of bytes."""
    counts, (reads, writes) = merge(region.counts, region.source_strides, region.target_strides)
    return reads == writes and reads in ((), (1,)) and prod(counts) * itemsize == nbytes


def _alias_slice(groups: _BufferGroups, step: Step, layer: MoveLayer) -> bool:
    """Avoid the copy of a contiguous slice by aliasing it to its source; return whether
    it worked.
    """
    if len(layer.regions) != 1:
        return False
    (region,) = layer.regions
    (target,) = step.outputs
    source = step.inputs[region.source]
    is_contiguous = _copies_all(region, groups.size(target), layer.itemsize)
    return is_contiguous and groups.try_alias(target, source, region.source_offset * layer.itemsize)


def _alias_concat_inputs(groups: _BufferGroups, step: Step, layer: MoveLayer) -> bool:
    """Compute every input at its place in the concatenation, if that is possible for all."""
    # Each input must be copied whole and once, and must not lie in another buffer already. Nor may
    # it be the model's input (live from step -1), become misaligned, or be written beyond its end.
    input_offsets: dict[int, int] = {}
    for region in layer.regions:
        source = step.inputs[region.source]
        offset = region.target_offset * layer.itemsize
        fits = groups.is_planned(source) and _copies_all(
            region, groups.size(source), layer.itemsize
        )
        if layer.fill is not None or not fits or source in input_offsets or source in groups.parent:
            return False
        if groups.first[source] < 0 or offset % groups.align[source] or source in groups.overrun:
            return False
        input_offsets[source] = offset
    for source, offset in input_offsets.items():
        groups.merge_buffers(source, step.outputs[0], offset)
    return True


def _place_dedicated_tensors(program: Program, size: int) -> tuple[dict[int, int], int]:
    """Place the unshared values from offset `size` on; return their offsets and the new size.

    Values marked `last`, a camera frame and its pointer, follow the other persistent ones.
    """
    offsets: dict[int, int] = {}
    for number, value in sorted(
        program.values.items(),
        key=lambda numbered_value: (numbered_value[1].last, numbered_value[0]),
    ):
        if value.has_own_memory:
            size = -(-size // _SCRATCH_ALIGNMENT) * _SCRATCH_ALIGNMENT
            offsets[number] = size
            size += value.nbytes
    return offsets, size
