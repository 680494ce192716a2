"""Builds the CPU's part of a module whose tensors an accelerator's compiler has already placed.

The accelerator reads and writes its tensors at fixed offsets at the start of the arena. What only
our own kernels need (state, a stream's window, scratch) goes behind that.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

from tinymlaas.compiler.build import assemble
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.layers import ExternalCallLayer, Layer, MoveLayer, Region, ReshapeLayer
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
    program: Program, offsets: Offsets, number: int, occupants: Iterable[int], start: int = 0
) -> int:
    """Return the lowest offset from `start` at which value `number` overlaps no `occupants`."""
    for low, high in _byte_ranges(program, offsets, occupants):
        if start + program.values[number].nbytes > low:
            start = max(start, round_up_to_cache_lines(high))
    return start


def move_outputs_off_inputs(
    program: Program, offsets: Offsets, accelerator_bytes: int, max_bytes: int
) -> tuple[Program, dict[int, int]]:
    """Give each output that overlaps an input a free place in the arena.

    An output of the core is written there at once, if that place ends within `max_bytes`. Any other
    gets a copy step at the end. Until its last call, the accelerator may keep tensors that no step
    lists anywhere in the first `accelerator_bytes`.
    """
    new_offsets = dict(offsets)
    copied_positions = []
    for position, number in enumerate(program.outputs):
        if not _overlaps_input(program, new_offsets, number):
            continue
        direct_offsets = _place_core_output(program, new_offsets, number, accelerator_bytes)
        if direct_offsets and direct_offsets[number] + program.values[number].nbytes <= max_bytes:
            new_offsets |= direct_offsets
        else:
            copied_positions.append(position)
    for position in copied_positions:
        program, offset = _copy_output(program, new_offsets, position, max_bytes)
        new_offsets[program.outputs[position]] = offset
    return program, new_offsets


def _overlaps_input(program: Program, offsets: Offsets, number: int) -> bool:
    return any(
        start < input_end and input_start < end
        for start, end in _byte_ranges(program, offsets, [number])
        for input_start, input_end in _byte_ranges(program, offsets, program.inputs)
    )


def _place_core_output(
    program: Program, offsets: Offsets, number: int, accelerator_bytes: int
) -> dict[int, int]:
    """Return a free offset for an output, and for the tensors of which it is a reshape.

    The result is empty if they cannot move: an input, or a tensor that the accelerator addresses.
    """
    views = [number]
    while (writer := program.find_producer(views[-1])) and isinstance(writer.layer, ReshapeLayer):
        if writer.inputs[0] not in offsets or program.values[writer.inputs[0]].persistent:
            break
        views += writer.inputs
    calls = [program.steps[index] for index in _external_calls(program)]
    addressed = {operand for call in calls for operand in (*call.inputs, *call.outputs)}
    if writer is None or not addressed.isdisjoint(views):
        return {}
    later_steps = program.steps[program.steps.index(writer) :]
    operands = (operand for step in later_steps for operand in (*step.inputs, *step.outputs))
    occupants = {*program.inputs, *program.outputs, *operands}.difference(views)
    precedes_call = any(call in later_steps for call in calls)
    start = round_up_to_cache_lines(accelerator_bytes) if precedes_call else 0
    return dict.fromkeys(views, first_free_offset(program, offsets, number, occupants, start))


def _copy_output(
    program: Program, offsets: Offsets, position: int, max_bytes: int
) -> tuple[Program, int]:
    """Append a step that copies the output at `position`; return the program and the copy's offset.

    Small C libraries' memmove copies byte by byte. So the copy overlaps the original only if that
    saves RAM which the arena would otherwise need beyond `max_bytes`.
    """
    original = program.outputs[position]
    nbytes = program.values[original].nbytes
    program = program.with_output_copies([position])
    occupants = (*program.inputs, *program.outputs)
    offset = first_free_offset(program, offsets, original, (*occupants, original))
    lowest_offset = first_free_offset(program, offsets, original, occupants)
    if offset + nbytes > max_bytes and lowest_offset < offset:
        return program, lowest_offset
    layer = MoveLayer(nbytes, 1, (Region(0, (nbytes,), (1,), (1,), 0, 0),))
    steps = (*program.steps[:-1], replace(program.steps[-1], layer=layer))
    return replace(program, steps=steps), offset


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
