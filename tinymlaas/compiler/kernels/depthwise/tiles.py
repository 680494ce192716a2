"""Depthwise convolutions of any window for cores without vectors: several outputs at a time.

Neighbouring outputs of a row share each load of a weight and of an input. For the dual MAC the
plane is of int16, and a channel's weights are first spread into the pairs that meet its words.

The plane is the padded image of one channel, in scratch. A `sweep` is the layer as the kernel
passes over it: as it is, or with height and width exchanged.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from typing import Literal, NamedTuple

from tinymlaas.compiler.kernels.common.any_weights import add_general_fallback, pack_int8_constants
from tinymlaas.compiler.kernels.common.code import KernelCode, body_of
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.int16 import (
    INT16_IN_AND_OUT,
    add_int16_fallback,
    pack_int16_constants,
)
from tinymlaas.compiler.kernels.common.isa import Family, Isa
from tinymlaas.compiler.kernels.common.pack import copy_unroll_factor, round_up
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.kernels.depthwise.plane import PaddedChannel
from tinymlaas.compiler.kernels.depthwise.sweep import DepthwiseView
from tinymlaas.compiler.layers import DepthwiseLayer, DepthwiseS16Layer
from tinymlaas.compiler.packers.fold import FoldedLayer
from tinymlaas.compiler.packers.int8_plain import pack_compact

_POINTERS = 3  # registers: inputs, weights, and the end of the loop
_DSP_REGISTERS = 12  # that a compiler can give to inline assembly
_MAX_UNROLLED = 140  # instructions; a tile has to stay in a cache of 1 KiB, as STM32's is
_MAX_ROW_LENGTH = 600  # the most instructions in one iteration of a tile's loop
_MIN_TAPS = 12  # with no more, ARMv6-M spends its time on scaling, and a tile gains nothing
_FARTHEST = 1024  # how many operands the 12-bit offset of a load can reach

# An input ("x") or a weight ("w"), and its index.
Operand = tuple[Literal["x", "w"], int]
# The output pixel that a product is added to, and its two operands.
Product = tuple[int, Operand, Operand]


class Load(NamedTuple):
    """An instruction that loads element `index_` of the inputs ("x") or weights ("w") to a
    register.
    """

    register: int
    source: str
    index_: int


class Multiply(NamedTuple):
    """An instruction that adds the product of two registers to an output pixel's accumulator."""

    output: int
    x: int
    w: int


@dataclass(frozen=True, eq=False)
class Tile:
    """The inner loop of a depthwise kernel that computes `outputs` adjacent pixels at once.

    It has `spare` registers for operands, which are int16 `pairs` or single values.
    """

    sweep: DepthwiseView
    outputs: int
    pairs: bool
    spare: int

    @property
    def plane(self) -> PaddedChannel:
        """The layout of one padded input channel in the depthwise kernel's scratch."""
        return PaddedChannel(self.sweep.g, align=1 + self.pairs)

    @property
    def pitch(self) -> int:
        """The distance in the scratch input, in loaded operands, between rows of the window."""
        return self.sweep.g.dilation_y * self.plane.width // (1 + self.pairs)

    @cached_property
    def _row_multiplications(self) -> list[tuple[int, int, tuple[int | None, ...]]]:
        """The multiplications of one window row: output pixel, input operand, and
        weight positions.
        """
        g = self.sweep.g
        parts = 1 + self.pairs
        multiplications = []
        for output in range(self.outputs):
            taps = {output * g.step_x + tap * g.dilation_x: tap for tap in range(g.window_width)}
            for turn, operand in enumerate(dict.fromkeys(position // parts for position in taps)):
                # The weight position that meets each part of the input `operand`, or None.
                met = tuple(taps.get(operand * parts + part) for part in range(parts))
                multiplications.append((turn, output, operand, met))
        # The outputs take turns: first each one's first multiplication, then each one's second.
        return [mac[1:] for mac in sorted(multiplications, key=lambda mac: mac[:2])]

    @cached_property
    def words(self) -> list[tuple[int | None, ...]]:
        """The window positions packed into each weight operand of a row; None stands for zero."""
        return list(dict.fromkeys(met for _, _, met in self._row_multiplications))

    @cached_property
    def rows(self) -> int:
        """The number of window rows that one iteration of the kernel's loop handles: all,
        or one.
        """
        height = self.sweep.g.window_height
        has_few_registers = self.spare < 3
        fits_unrolled = (
            height * len(self._build_instructions(1)) <= _MAX_UNROLLED
            and height * self.pitch < _FARTHEST
        )
        return height if fits_unrolled and not has_few_registers else 1

    @cached_property
    def steps(self) -> list[Load | Multiply]:
        """The load and multiply instructions of one iteration of the depthwise kernel's loop."""
        return self._build_instructions(self.rows)

    def _build_instructions(self, rows: int) -> list[Load | Multiply]:
        """Return the loads and multiplications of `rows` window rows, in their order."""
        number = {met: n for n, met in enumerate(self.words)}
        count = len(self.words)
        products: list[Product] = [
            (output, ("x", row * self.pitch + operand), ("w", row * count + number[met]))
            for row in range(rows)
            for output, operand, met in self._row_multiplications
        ]
        return list(_order_instructions(products, self.spare))

    @property
    def cycles(self) -> int:
        """An estimate of the cycles that the depthwise kernel takes for one channel with
        this tile.
        """
        g = self.sweep.g
        turns = self.sweep.g.window_height // self.rows
        # In half cycles: 3 for a load, 2 for a dual MAC, and 4 for a plain multiply and add.
        turn_cycles = (
            sum(3 if isinstance(s, Load) else 2 if self.pairs else 4 for s in self.steps) // 2
        )
        # The constants are overheads: 6 cycles for a turn of a loop or for a row, and 12 for a
        # tile.
        tile_cycles = turns * (turn_cycles + (6 if turns > 1 else 0)) + 12
        spreading_cycles = 3 * g.window_height * len(self.words) if self.pairs else 0
        return (
            g.out_height * (-(-g.out_width // self.outputs) * tile_cycles + 6)
            + 6 * g.height
            + spreading_cycles
        )


def _order_instructions(products: Sequence[Product], registers: int) -> Iterator[Load | Multiply]:
    """Order multiplications and register loads so that loads come in batches, which
    Arm pipelines.
    """
    register_of: dict[Operand, int] = {}
    for index, (output, x, w) in enumerate(products):
        if x not in register_of or w not in register_of:
            # Look ahead for as many distinct operands as there are registers. Keep those that are
            # loaded already, and load the others into the remaining registers.
            ahead = products[index : index + 8 * registers]
            coming = dict.fromkeys(operand for product in ahead for operand in product[1:])
            next_operands = list(islice(coming, registers))
            register_of = {
                operand: register_of[operand] for operand in next_operands if operand in register_of
            }
            free = (n for n in range(registers) if n not in register_of.values())
            for new_operand in (
                candidate for candidate in next_operands if candidate not in register_of
            ):
                register_of[new_operand] = next(free)
                yield Load(register_of[new_operand], *new_operand)
        yield Multiply(output, register_of[x], register_of[w])


def _candidate_tiles(sweep: DepthwiseView, isa: Isa) -> Iterator[Tile]:
    """Yield a tile for each number of outputs that suits the registers and the loads' offsets."""
    g = sweep.g
    pairs = isa.family is Family.DSP
    registers = _DSP_REGISTERS if pairs else isa.registers
    if 2 * g.window_width > _MAX_ROW_LENGTH or (g.window_width * g.dilation_x) > _FARTHEST // 2:
        return
    for outputs in range(1, min(g.out_width, 8 if registers > _DSP_REGISTERS else 4) + 1):
        # With pairs, each tile of a row must begin at a whole word of inputs.
        aligned = not pairs or outputs == g.out_width or outputs * g.step_x % 2 == 0
        tile = Tile(sweep, outputs, pairs, max(2, registers - _POINTERS - outputs))
        near = max(outputs * g.step_x, tile.pitch) < _FARTHEST // 2
        if aligned and near and len(tile.steps) <= _MAX_ROW_LENGTH:
            yield tile


def kernel(
    layer: DepthwiseLayer | DepthwiseS16Layer, function: str, context: KernelContext
) -> KernelCode | None:
    """Return the tiled depthwise kernel for scalar cores; None if unsuited or over the budget."""
    if (sweep := DepthwiseView.from_layer(layer, context)) is None:
        return None
    tiles = [
        *_candidate_tiles(sweep, context.isa),
        *_candidate_tiles(sweep.transpose(), context.isa),
    ]
    small = sweep.itemsize == 1 and sweep.weights[0].size <= _MIN_TAPS
    if small and not context.isa.long_multiply:
        return None
    if not tiles:
        return context.decline("its window is too wide")
    tile = min(tiles, key=lambda candidate: candidate.cycles)
    g = tile.sweep.g
    plane = tile.plane
    # The biases and scales: a `FoldedLayer` for int8. Only for int16 is `sweep.layer` set.
    numbers = sweep.numbers
    # The last tile of a row computes outputs that are not there, and reads on into the next.
    size = plane.width * plane.height + (-g.out_width % tile.outputs) * g.step_x + tile.pairs
    size = round_up(size * (2 if tile.pairs else sweep.itemsize), 4)
    # The plane, and for the dual MAC one channel's weights as words.
    scratch = size + (4 * g.window_height * len(tile.words) if tile.pairs else 0)
    if scratch > context.budget.max_bytes:
        return None
    # If signed bytes are slow to load, the plane holds x + 128.
    unsigned_input = sweep.itemsize == 1 and not context.isa.signed_loads
    if isinstance(numbers, FoldedLayer):
        layout = {"turned": tile.sweep.turned_rows, "unsigned_input": unsigned_input}
        constants = pack_int8_constants(function, pack_compact, numbers, **layout)
        in_and_out = "in, out"
    elif sweep.layer:
        constants = pack_int16_constants(
            function, sweep.layer, "tiles", context, turned=tile.sweep.turned
        )
        in_and_out = INT16_IN_AND_OUT
    routine = render_shared(
        "depthwise/fast_tiles.c.j2",
        f"tk_depthwise_{tile.sweep.name}",
        tile=tile,
        size=size,
        flipped=unsigned_input,
        unroll=copy_unroll_factor(g.width),
    )
    arguments = (
        in_and_out,
        "scratch",
        f"{function}_weights",
        f"{function}_params",
        *sweep.runtime_numbers,
    )
    code = KernelCode(
        function,
        body_of([f"{routine.name}({', '.join(arguments)});"]),
        constants,
        scratch_bytes=scratch,
        snippets=(
            *(dsp_snippets() if tile.pairs else ()),
            *requant.snippets(not isinstance(numbers, FoldedLayer) or numbers.narrow, context.isa),
            routine,
        ),
        in_place=g.output_fits,
        library=("nn_narrow_s16.h",) if sweep.itemsize == 2 else (),
    )
    code = add_int16_fallback(code, sweep.layer, context) if sweep.layer else code
    return add_general_fallback(code, numbers) if isinstance(numbers, FoldedLayer) else code
