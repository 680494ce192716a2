"""Builds the CPU's part of a module whose tensors an accelerator's compiler has already placed.

The accelerator reads and writes its tensors at fixed offsets at the start of the arena. What only
our own kernels need (state, a stream's window, scratch) goes behind that.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

from tinymlaas.compiler.build import assemble
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.layers import ExternalCallLayer, Layer, ReshapeLayer
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.memory.arena import Layout
from tinymlaas.compiler.memory.layout_check import check_layout
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.models.model import ModelSummary

CACHE_LINE = 32  # of the Cortex-M55 and M85
# Our own layout is replaced, so it need not be small, nor keep outputs off inputs.
SWITCHES = Switches(off=frozenset({"in-place", "placement", "reshape-removal", "separate-io"}))

# The arena offset in bytes of each placed tensor, by the tensor's number.
Offsets = Mapping[int, int]


def round_up_to_cache_lines(size: int) -> int:
    """Round `size` up to whole cache lines."""
    return -(-size // CACHE_LINE) * CACHE_LINE


def accelerator_call(function: str, inputs: int, outputs: int) -> Layer:
    """Return the layer that calls ``void function(uint8_t *arena)``, which the caller defines."""
    return ExternalCallLayer(
        function,
        ((function, f"void {function}(uint8_t *arena);"),),
        (("uint8_t", "scratch", 0),),  # its scratch is placed at the start of the arena
        inputs,
        outputs,
        scratch_bytes=0,
        alignment=1,
        preserved=(),
    )


def first_free_offset(
    program: Program, offsets: Offsets, number: int, occupants: Iterable[int]
) -> int:
    """Return the lowest offset at which value `number` overlaps none of the `occupants`."""
    start = 0
    for low, high in _byte_ranges(program, offsets, occupants):
        if start + program.values[number].nbytes > low:
            start = max(start, round_up_to_cache_lines(high))
    return start


def move_outputs_off_inputs(program: Program, offsets: Offsets) -> tuple[Program, dict[int, int]]:
    """Append copy steps that move any output which overlaps an input to a free place in
    the arena.
    """
    moved = dict(offsets)
    outputs = list(program.outputs)
    inputs = _byte_ranges(program, offsets, program.inputs)
    overlapping = [
        position
        for position, number in enumerate(outputs)
        if any(
            start < input_end and input_start < end
            for start, end in _byte_ranges(program, offsets, [number])
            for input_start, input_end in inputs
        )
    ]
    program = program.with_output_copies(overlapping)
    for position in overlapping:
        outputs[position] = copy = program.outputs[position]
        moved[copy] = first_free_offset(program, moved, copy, (*program.inputs, *outputs))
    return program, moved


def placed_end_offset(program: Program, offsets: Offsets) -> int:
    """Return the arena offset at which the last of the accelerator-placed tensors ends."""
    operands = (number for step in program.steps for number in (*step.inputs, *step.outputs))
    used = {*program.inputs, *program.outputs, *operands}
    changing = (n for n in used if program.values[n].data is None)
    temporary = (n for n in changing if not program.values[n].persistent)
    return max((end for _, end in _byte_ranges(program, offsets, temporary)), default=0)


def build_around_placed_tensors(
    program: Program,
    entry: str,
    target: CapabilityClass,
    offsets: Offsets,
    reserved: int,
    *,
    switches: Switches = SWITCHES,
    overlap: bool = False,
) -> BuiltModule:
    """Build the module of `program` around tensors that an accelerator's compiler has placed.

    Those keep their `offsets` in the first `reserved` bytes of the arena. With `overlap`, outputs
    may overwrite inputs.

    Raises:
        Failure: the layout would compute wrong results.
    """
    built = assemble(program, entry, target, switches)
    layout = _layout_with_fixed_offsets(built, offsets, reserved)
    calls = _external_calls(built.program)
    check_layout(built.program, built.module.codes, layout, overlap=overlap, self_planned=calls)
    return replace(built, module=replace(built.module, layout=layout), arena_bytes=layout.size)


def no_streaming_note(summary: ModelSummary, compiler: str) -> tuple[str, ...]:
    """Return a note for the user if `compiler` recomputes layers that ours would have streamed."""
    if summary.stream is None or summary.stream.macs >= summary.macs:
        return ()
    return (f"with {compiler} no layer streams: each hop computes the whole window",)


def _byte_ranges(
    program: Program, offsets: Offsets, numbers: Iterable[int]
) -> list[tuple[int, int]]:
    placed = (number for number in numbers if number in offsets)
    return sorted((offsets[n], offsets[n] + program.values[n].nbytes) for n in placed)


def _external_calls(program: Program) -> set[int]:
    return {i for i, step in enumerate(program.steps) if isinstance(step.layer, ExternalCallLayer)}


def _layout_with_fixed_offsets(built: BuiltModule, offsets: Offsets, end: int) -> Layout:
    """Return an arena layout that keeps `offsets`, and puts other tensors and scratch
    after `end`.
    """
    planned_layout = built.layout
    steps = built.program.steps
    new_offsets = {n: offsets[n] for n in planned_layout.values if n in offsets}
    values = built.program.values
    unplaced_numbers = sorted(
        {*planned_layout.values, *planned_layout.persistent} - set(new_offsets)
    )
    for number in (n for n in unplaced_numbers if not values[n].last):
        new_offsets[number], end = end, end + round_up_to_cache_lines(values[number].nbytes)
    # All kernels share one scratch buffer. Values marked `last`, such as a camera frame, follow it.
    size = end + round_up_to_cache_lines(max(code.scratch_bytes for code in built.module.codes))
    for number in (n for n in unplaced_numbers if values[n].last):
        new_offsets[number] = round_up_to_cache_lines(size)
        size = new_offsets[number] + values[number].nbytes
    return replace(
        planned_layout,
        values={number: new_offsets[number] for number in planned_layout.values},
        persistent={number: new_offsets[number] for number in planned_layout.persistent},
        scratch=dict.fromkeys(planned_layout.scratch, end)
        | dict.fromkeys(_external_calls(built.program), 0),
        size=size,
        # A reshape needs no code if its result lies where its input does.
        elided=frozenset(
            index
            for index, step in enumerate(steps)
            if isinstance(step.layer, ReshapeLayer)
            and new_offsets.get(step.inputs[0]) == new_offsets[step.outputs[0]]
        ),
    )
