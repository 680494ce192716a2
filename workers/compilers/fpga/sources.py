"""Writes the module's text: Verilog, memories, pins, the driver and the test bench."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from math import prod
from pathlib import Path

import jinja2

from tinymlaas.contract.module.compiler import ArenaTensor, CompileTask
from tinymlaas.workers.compilers.fpga.board import FpgaChip, Pll
from tinymlaas.workers.compilers.fpga.layers import EngineOperation
from tinymlaas.workers.compilers.fpga.lowering import EngineNetwork, InputOrOutput
from tinymlaas.workers.compilers.fpga.tables import Tables
from tinymlaas.workers.compilers.fpga.tools import BitstreamFlow
from tinymlaas.workers.compilers.plugin_program import Arena

FOLDER = "fpga"
VERILOG = ("lane.v", "requantiser.v", "engine.v", "top.v")
_ALIGNMENT = 16
_REQUANTISER_MULTIPLIERS = 4  # hardware multipliers that the rescaling of sums to int8 takes
_UART_BITS_PER_BYTE = 10  # with the start and stop bits


def _signed_verilog_literal(value: int, bits: int) -> str:
    """Return a Verilog literal; beyond `bits` the value wraps around, as the register does."""
    sign = "-" if value < 0 else ""
    return f"{sign}{bits}'d{abs(value) % (1 << bits)}"


_TEMPLATES = jinja2.Environment(  # noqa: S701 - no HTML, and none of the user's words
    loader=jinja2.FileSystemLoader(Path(__file__).parent / "templates"),
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    keep_trailing_newline=True,
)
_TEMPLATES.filters |= {"signed": _signed_verilog_literal, "less_one": lambda count: count - 1}


class Driver:
    """The host-side C driver of an FPGA module, and the layout of its arena."""

    def __init__(self, task: CompileTask, network: EngineNetwork) -> None:
        """Lay out the driver's arena: model inputs, outputs, and the FPGA's transfer buffers."""
        self.name = task.name
        self.arena = Arena(_ALIGNMENT)
        self.inputs = self.arena.place(task.summary.inputs)
        self.outputs = self.arena.place(task.summary.outputs)
        # An "end" is one of the network's inputs or outputs.
        ends = (*network.inputs, *network.outputs)
        # The names of the operators that the driver computes itself, such as SOFTMAX.
        self.steps = list(dict.fromkeys(step.name for end in ends for step in end.steps))
        self.bytes_in = sum(end.size for end in network.inputs)
        self.bytes_out = sum(end.size for end in network.outputs)
        # The arena offsets of the bytes that go to the FPGA, and of those that come back.
        self.sent = self.arena.alloc(self.bytes_in)
        self.received = self.arena.alloc(self.bytes_out)
        # The C calls before and after the exchange with the FPGA.
        self.before = list(_io_calls(network.inputs, self.inputs, self.sent, sending=True))
        self.after = list(_io_calls(network.outputs, self.outputs, self.received, sending=False))

    def render_files(self) -> dict[str, str]:
        """Return the FPGA driver's C source, then the header of its link to the FPGA, by name."""
        return {
            f"{self.name}_{template}": _render(template, vars(self))
            for template in ("driver.c", "link.h")
        }

    def uart_seconds(self, board: FpgaChip) -> float:
        """Return how long the inputs and outputs take on the UART."""
        return _UART_BITS_PER_BYTE * (self.bytes_in + self.bytes_out) / board.baud


def _io_calls(
    ends: Sequence[InputOrOutput], tensors: Sequence[ArenaTensor], stream: int, *, sending: bool
) -> Iterator[str]:
    """Yield the C calls that move tensors to or from the transfer buffer at offset `stream`.

    A tensor's steps work in place, except for the last, which writes to the destination.
    """
    for end, tensor in zip(ends, tensors, strict=True):
        source, target = (tensor.offset, stream) if sending else (stream, tensor.offset)
        if not end.steps:
            yield f"memcpy(arena + {target}, arena + {source}, {end.size})"
        for number, step in enumerate(end.steps, 1):
            destination = target if number == len(end.steps) else source
            arguments = ", ".join(map(str, step.arguments))
            yield f"{step.name.lower()}(arena + {source}, arena + {destination}, {arguments})"
        stream += end.size


def render_design(
    driver: Driver, tables: Tables, board: FpgaChip, pll: Pll | None
) -> tuple[dict[str, str], BitstreamFlow]:
    """Render the FPGA design's files, and return them with the tool flow for its bitstream."""
    name = driver.name
    clock_hz = board.design_clock_hz(pll)
    verilog = [f"{name}_{template}" for template in VERILOG]
    flow = BitstreamFlow(name, board, verilog, clock_hz)
    lane_bits = tables.lanes.bit_length() - 1
    # A generous bound on the cycles of one inference, for timeouts. It also holds where the other
    # end of a stream stalls. Each row is a layer, whose loop counts multiply to its steps.
    most_cycles = sum(16 * prod(row.counts) * (1 + row.pause) + 1000 for row in tables.rows)
    # The variables of the templates. A lane is one of the engine's parallel multipliers.
    facts = vars(driver) | {
        "t": tables,
        "board": board,
        "pll": pll,
        "clock_hz": clock_hz,
        "bit_cycles": round(clock_hz / board.baud),
        # The lanes that get one of the FPGA's hardware multipliers.
        "hard_lanes": min(board.has.multipliers - _REQUANTISER_MULTIPLIERS, tables.lanes),
        "has_maximum": any(row.layer.kind is EngineOperation.MAXIMUM for row in tables.rows),
        "most_cycles": most_cycles,
        "patience_ms": 2000 + round(1000 * (driver.uart_seconds(board) + most_cycles / clock_hz)),
        "verilog": verilog,
        "pins": flow.pins,
        "bitstream": flow.bitstream,
        "commands": map(shlex.join, flow.commands),
        # Widths in bits of: a lane's number (L), a tensor byte's address (A), a weight word's
        # address (W), a scale's address (S), a position (P), a loop counter (C), and a layer's
        # number (N).
        "L": lane_bits,
        "A": lane_bits + _index_bit_width(tables.words),
        "W": _index_bit_width(len(tables.weights)),
        "S": _index_bit_width(len(tables.scales)),
        "P": tables.position_bits,
        "C": _index_bit_width(max(count for row in tables.rows for count in row.counts)),
        "N": _index_bit_width(len(tables.rows)),
    }
    prefixed_templates = (*VERILOG, "bench.c", "serial.c", "simulated.cpp")
    files = {f"{name}_{template}": _render(template, facts) for template in prefixed_templates}
    files |= {template: _render(template, facts) for template in ("Makefile", "README.md")}
    files[flow.pins] = _render("pins", facts)
    # A line is one memory word. Its bytes are reversed, so that lane 0 gets the lowest bits.
    files[f"{name}_weights.hex"] = "".join(f"{w[::-1].tobytes().hex()}\n" for w in tables.weights)
    # From the highest bit down: bias (32 bits), multiplier (31), left shift (5), right shift (5).
    files[f"{name}_scales.hex"] = "".join(
        f"{(row.bias % 2**32) << 41 | row.multiplier << 10 | row.left << 5 | row.right:019x}\n"
        for row in tables.scales
    )
    return files, flow


def _index_bit_width(count: int) -> int:
    return max(count - 1, 1).bit_length()


def _render(template: str, facts: dict[str, object]) -> str:
    return _TEMPLATES.get_template(f"{template}.j2").render(facts)
