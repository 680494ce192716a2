"""Compiles a model to Verilog and, as far as the option `until` says, on to a bitstream."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from importlib.metadata import version
from math import inf
from pathlib import Path

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.module.compiler import ArenaPlan, Compiled, CompileTask, OwnMemory, Resource
from tinymlaas.workers.compilers.fpga import tflite_file
from tinymlaas.workers.compilers.fpga.board import FpgaChip, read_fpga_board
from tinymlaas.workers.compilers.fpga.lowering import lower
from tinymlaas.workers.compilers.fpga.sources import FOLDER, Driver, render_design
from tinymlaas.workers.compilers.fpga.tables import Tables, build_tables
from tinymlaas.workers.compilers.fpga.tools import BLOCK_RAMS, resources_fit
from tinymlaas.workers.compilers.plugin_program import print_progress

CLOCK_FILE = "clock.json"
_MAX_ROUTINGS = 3  # attempts at place and route, each for a slower clock
_CLOCK_MARGIN = 0.97  # share of the clock reached, since the next routing may be slower
_MAX_LUT_MEMORY_BITS = 1 << 14  # yosys may make a smaller memory of LUTs


@dataclass(frozen=True)
class _Design:
    """An FPGA design's files by name, the resources that it needs, and a note for the user."""

    files: Mapping[str, str | bytes]
    resources: tuple[Resource, ...] = ()
    note: str = ""


def compile_model(task: CompileTask, model: Path, out: Path) -> Compiled:
    """Compile a model to an FPGA design and its C driver, and write the files into `out`.

    If the design is too large for the FPGA, the result reports the resources that it needs.

    Raises:
        UnsupportedModel: the engine cannot compute the model, or the design cannot be routed.
    """
    board = read_fpga_board(task.target)
    # A lane is one multiplier with its accumulator. The lanes work in parallel.
    lanes = int(task.options["multipliers"])
    network = lower(tflite_file.read(model.read_bytes()), lanes)
    tables = build_tables(network.layers, lanes)
    driver = Driver(task, network)
    design = _build_design(driver, tables, board, task.options["until"])
    # Unpacking gives the names of the two files, of which the first is the driver's C source.
    source, _ = driver.render_files()
    _write_files(out, driver.render_files())
    _write_files(out / FOLDER, design.files)
    driver_note = f"the driver computes {', '.join(driver.steps)}" if driver.steps else ""
    uart_time = f"{1000 * driver.uart_seconds(board):.3g} ms at {board.baud:,} baud"
    timing_note = f"the time is the FPGA's alone, without the driver's and the UART's ({uart_time})"
    return Compiled(
        compiler="fpga",
        version=version("tinymlaas"),
        entry=f"{task.name}_on_fpga",
        inputs=driver.inputs,
        outputs=driver.outputs,
        arena=ArenaPlan(size=driver.arena.size, alignment=driver.arena.alignment),
        sources=(source,),
        extras=tuple(f"{FOLDER}/{file_name}" for file_name in sorted(design.files)),
        weight_bytes=0,
        options=task.options,
        notes=tuple(filter(None, (driver_note, timing_note, design.note))),
        driver_symbols=(f"{task.name}_fpga_exchange",),
        resources=design.resources,
        own_memory=_block_ram_use(tables, board, design.resources),
    )


def _min_block_rams(tables: Tables, board: FpgaChip) -> int:
    """Return the block RAMs that the memories need even if synthesis wastes none."""
    # Each large memory takes whole block RAMs.
    large = (bits for bits in tables.memory_bits if bits > _MAX_LUT_MEMORY_BITS)
    return sum(-(-bits // board.has.block_ram_bits) for bits in large)


def _block_ram_use(tables: Tables, board: FpgaChip, resources: Sequence[Resource]) -> OwnMemory:
    """Return the FPGA design's block RAM use in bytes: as synthesised, or a lower bound."""
    block_counts = (resource.used for resource in resources if resource.name == BLOCK_RAMS)
    block_bytes = board.has.block_ram_bits // 8
    needed = block_bytes * next(block_counts, _min_block_rams(tables, board))
    _, weight_bits, scale_bits = tables.memory_bits
    return OwnMemory(
        needed_bytes=needed,
        available_bytes=block_bytes * board.has.block_rams,
        weight_bytes=min((weight_bits + scale_bits) // 8, needed),
        channel_multiple=tables.lanes,
    )


def _build_design(driver: Driver, tables: Tables, board: FpgaChip, last_step: str) -> _Design:
    """Generate the design, and run the tools up to `last_step`, as long as the design fits.

    If the routed design is too slow for its clock, it is generated again for a slower one.
    """
    min_block_rams = _min_block_rams(tables, board)
    if min_block_rams > board.has.block_rams:
        return _Design(
            {}, (Resource(name=BLOCK_RAMS, used=min_block_rams, available=board.has.block_rams),)
        )
    max_hz = inf
    for _ in range(_MAX_ROUTINGS):
        pll = board.choose_pll(max_hz)
        clock_hz = board.design_clock_hz(pll)
        files, flow = render_design(driver, tables, board, pll)
        if last_step == "verilog":
            return _Design(files, note="it was not synthesised, so it may not fit")
        with tempfile.TemporaryDirectory() as scratch:
            folder = Path(scratch)
            _write_files(folder, files)
            print_progress("synthesising with yosys")
            resources = flow.synthesise(folder)
            if last_step == "netlist" or not resources_fit(resources):
                return _Design(
                    files, resources, "it was not routed, so it has no clock or bitstream"
                )
            print_progress(f"placing and routing for {clock_hz / 1e6:g} MHz with nextpnr")
            resources, achieved_hz = flow.route(folder)
            if not resources_fit(resources):
                return _Design(files, resources)
            if achieved_hz >= clock_hz:
                print_progress("packing the bitstream")
                clock = json.dumps({"clock_hz": clock_hz, "fastest_hz": round(achieved_hz)})
                routed: dict[str, str | bytes] = {**files, CLOCK_FILE: f"{clock}\n"}
                routed[flow.bitstream] = flow.pack(folder)
                note = (
                    f"nextpnr allows up to {achieved_hz / 1e6:.1f} MHz; it has not run on hardware"
                )
                return _Design(routed, resources, note)
        max_hz = _CLOCK_MARGIN * achieved_hz
        slower_hz = board.design_clock_hz(board.choose_pll(max_hz))
        if slower_hz >= clock_hz or not board.supports_uart_at(slower_hz):
            break
    raise UnsupportedModel(
        f"the FPGA design misses its clock: "
        f"routed, it reaches {achieved_hz / 1e6:.1f} of {clock_hz / 1e6:g} MHz. "
        "Give the board a slower clock"
    )


def _write_files(folder: Path, files: Mapping[str, str | bytes]) -> None:
    folder.mkdir(exist_ok=True)
    for name, content in files.items():
        (folder / name).write_bytes(content.encode() if isinstance(content, str) else content)
