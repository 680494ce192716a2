"""Verifies an arena layout by simulating the program: no tensor is overwritten while needed.

It knows nothing of the planner's lifetimes and groups, only when each byte was last written.

Tensors are named by their numbers. An *elided* step is a copy that has no code, since its result is
in place already. A kernel that works `in_place` may write over any input but its `preserved` ones.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Sequence

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.layers import MoveLayer, ReshapeLayer
from tinymlaas.compiler.layers.step_check import internal_error, tensor_label
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.layers.strips import StripsLayer
from tinymlaas.compiler.memory.arena import Layout, may_grow

# These stand in for a value's number: a kernel's scratch, and all the bytes that a layer in strips
# may write from the start of its output.
_SCRATCH = -1
_ROOM = -2
_SCRATCH_ALIGNMENT = 16


def check_layout(
    program: Program,
    codes: Sequence[KernelCode],
    layout: Layout,
    *,
    overlap: bool = False,
    self_planned: Collection[int] = (),
) -> None:
    """Simulate one inference to verify that the arena layout never overwrites a live tensor.

    With `overlap`, outputs may overwrite inputs.

    The steps `self_planned` come from the maker of the layout: they may overwrite their operands.

    Raises:
        Failure: the layout is wrong; the reason names the step and the tensor.
    """
    arena = _SimulatedArena(program, layout)
    arena.record_writes(layout.persistent, "the setup")
    arena.record_writes(program.inputs, "an input")
    arena.check_reads((*layout.persistent, *program.inputs), "the inference")
    for index, (step, code) in enumerate(zip(program.steps, codes, strict=True)):
        state_outputs = [number for number in step.outputs if number in layout.persistent]
        arena.check_reads((*step.inputs, *state_outputs), step.origin)
        if index in layout.elided:
            arena.check_elided_copy(step)
        else:
            # A copy is a memmove.
            anywhere = index in self_planned or isinstance(step.layer, ReshapeLayer)
            arena.run(step, code, layout.scratch.get(index), anywhere=anywhere)
    if not overlap:
        arena.record_writes(program.inputs, "the next input")
    arena.check_reads(program.outputs, "the caller")
    arena.check_reads(layout.persistent, "the next inference")


class _SimulatedArena:
    """A simulated arena that records which write last touched each range of bytes."""

    def __init__(self, program: Program, layout: Layout) -> None:
        self._program = program
        self._size = layout.size
        self._spans = {
            number: (offset, offset + program.values[number].nbytes)
            for number, offset in {**layout.values, **layout.persistent}.items()
        }
        # The arena is cut into ranges that begin at the sorted `_starts`. `_writes` has the number
        # of the last write to each range. Writes are numbered in order, and `_writers` names who
        # made each.
        self._starts = [0]
        self._writes = [0]
        self._writers = ["nothing"]
        self._complete: dict[int, int] = {}  # for each value, the last write that belongs to it

    def _label(self, number: int) -> str:
        return "scratch memory" if number < 0 else tensor_label(self._program, number)

    def _byte_range(self, number: int) -> tuple[int, int]:
        start, end = self._spans.get(number, (-1, -1))
        if start < 0 or end > self._size:
            raise internal_error(f"{self._label(number)} has no place inside the arena")
        return start, end

    def _is_non_constant(self, number: int) -> bool:
        return number < 0 or self._program.values[number].data is None

    def record_writes(self, numbers: Iterable[int], writer: str) -> None:
        for number in numbers:
            start, end = self._byte_range(number)
            write_number = self._complete[number] = len(self._writers)
            self._writers.append(writer)
            # Replace the ranges in between by one. What follows `end` keeps its earlier write.
            low, high = bisect_left(self._starts, start), bisect_right(self._starts, end)
            self._writes[low:high] = write_number, self._writes[high - 1]
            self._starts[low:high] = start, end

    def check_reads(self, numbers: Iterable[int], reader: str) -> None:
        for number in filter(self._is_non_constant, numbers):
            start, end = self._byte_range(number)
            low, high = bisect_right(self._starts, start) - 1, bisect_left(self._starts, end)
            last = max(self._writes[low:high], default=0)
            if number not in self._complete:
                raise internal_error(f"{reader} reads {self._label(number)}, which nothing wrote")
            if last > self._complete[number]:
                raise internal_error(
                    f"{self._writers[last]} overwrites {self._label(number)}, which {reader} needs"
                )

    def run(self, step: Step, code: KernelCode, scratch: int | None, *, anywhere: bool) -> None:
        """Simulate a kernel, and check that its outputs and scratch overwrite nothing that it
        reads.
        """
        # With `anywhere`, the kernel copes with any overlap, so its inputs are not checked.
        main_output = step.outputs[:1]
        other_writes = step.outputs[1:]
        for number in filter(self._is_non_constant, (*step.inputs, *step.outputs)):
            unit = max(code.alignment, self._program.values[number].dtype.itemsize)
            if self._byte_range(number)[0] % unit:
                raise internal_error(
                    f"{self._label(number)} is not aligned to {unit} B for {step.origin}"
                )
        if code.scratch_bytes:
            if scratch is None or scratch % _SCRATCH_ALIGNMENT:
                raise internal_error(f"{step.origin} has no aligned scratch memory")
            self._spans[_SCRATCH] = scratch, scratch + code.scratch_bytes
            other_writes = (*other_writes, _SCRATCH)
        operands = () if anywhere else step.inputs
        # Scratch and further outputs must not overlap any input.
        self.record_writes(other_writes, step.origin)
        self.check_reads(operands, step.origin)
        if isinstance(step.layer, StripsLayer):
            start, _ = self._byte_range(main_output[0])
            self._spans[_ROOM] = (start, start + step.layer.room)
            main_output = (_ROOM, *main_output)
        self.record_writes(main_output, step.origin)
        # The main output may overlap only an input that the kernel can overwrite in place.
        intact_inputs = [
            number
            for position, number in enumerate(operands)
            if not (
                code.in_place and position not in code.preserved and self._overwrites(step, number)
            )
        ]
        if (
            step.outputs[0] in intact_inputs
        ):  # a state, which the write above has just made complete
            raise internal_error(
                f"{step.origin} overwrites {self._label(step.outputs[0])} while it reads it"
            )
        self.check_reads((*other_writes, *intact_inputs), step.origin)

    def _overwrites(self, step: Step, operand: int) -> bool:
        """Return whether `step` writes its result exactly in place over the input `operand`."""
        if not self._is_non_constant(operand):
            return False
        (start, end) = self._byte_range(step.outputs[0])
        (begin, stop) = self._byte_range(operand)
        return start == begin and (end <= stop or may_grow(step))

    def check_elided_copy(self, step: Step) -> None:
        """Check that a copy which was optimised away finds its result already in place in the
        arena.
        """
        layer = step.layer
        (target, _) = self._byte_range(step.outputs[0])
        sources = [self._byte_range(number)[0] for number in step.inputs]
        is_in_place = isinstance(layer, ReshapeLayer) and sources == [target]
        if isinstance(layer, MoveLayer) and layer.fill is None:
            # Each strided copy must start at the same address, and step alike, on both sides.
            is_in_place = all(
                target - sources[r.source] == (r.source_offset - r.target_offset) * layer.itemsize
                and all(
                    count == 1 or a == b
                    for count, a, b in zip(
                        r.counts, r.source_strides, r.target_strides, strict=True
                    )
                )
                for r in layer.regions
            )
        if not is_in_place:
            raise internal_error(f"{step.origin} is left out, but its result is not in place")
        self._complete[step.outputs[0]] = len(self._writers) - 1
