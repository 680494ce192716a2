"""Runs yosys, nextpnr and the packers, and reads what they report."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Sequence
from importlib.metadata import entry_points
from pathlib import Path

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.exit_status import pass_on_outside_signal
from tinymlaas.contract.module.compiler import Resource
from tinymlaas.workers.compilers.fpga import yosys_path
from tinymlaas.workers.compilers.fpga.board import FpgaChip

NETLIST = "netlist.json"
_ROUTED = "routed.txt"
_CELLS = "cells.json"
_REPORT = "report.json"
BLOCK_RAMS = "block RAMs"
# The cells of yosys and of nextpnr for each resource, and how many of it one takes.
_CELLS_BY_RESOURCE = {
    "LUTs": {"LUT4": 1, "CCU2C": 2, "TRELLIS_DPR16X4": 6, "SB_LUT4": 1}
    | {"TRELLIS_COMB": 1, "ICESTORM_LC": 1},
    BLOCK_RAMS: {"DP16KD": 1, "PDPW16KD": 1, "SB_RAM40_4K": 1, "ICESTORM_RAM": 1},
    "multipliers": {"MULT18X18D": 1, "SB_MAC16": 1, "ICESTORM_DSP": 1},
}
# The yosys script for each FPGA family. That for iCE40 maps multiplications to DSP cells itself.
# Not `synth_ice40 -dsp`: that moves registers into the multipliers, which yosys 0.23 then loses.
_SYNTHESIS = {
    "ecp5": "synth_ecp5 -top {top}",
    "ice40": "synth_ice40 -top {top} -run :coarse; opt_expr; opt_clean; wreduce t:$mul; "
    "techmap -map +/mul2dsp.v -map +/ice40/dsp_map.v -D DSP_A_MAXWIDTH=16 -D DSP_B_MAXWIDTH=16 "
    "-D DSP_NAME=$__MUL16X16 t:$mul; synth_ice40 -top {top} -run coarse:",
}
# A line of nextpnr's utilisation report: a cell's name, used / available, and a percentage.
_USED = re.compile(r"^Info:\s+(\w+):\s+(\d+)/\s*\d+\s+\d+%$", re.MULTILINE)
_SHOWN_LINES = 30  # how much of the end of a failed tool's output goes into the log


class ToolFailed(Exception):
    """An FPGA tool such as yosys exited with an error; `output` is all that it printed."""

    def __init__(self, tool: str, output: str) -> None:
        """Use the first error line of the failed tool's `output` as the message."""
        lines = output.splitlines()
        errors = (line for line in lines if "error" in line.lower())
        super().__init__(f"{tool}: {next(errors, lines[-1] if lines else 'it printed nothing')}")
        self.output = output


def run_tool(command: Sequence[str], folder: Path, **variables: str) -> str:
    """Run an FPGA tool in `folder` with extra environment `variables`, and return its output.

    Raises:
        ToolFailed: it has failed.
        SystemExit: it has crashed.
    """
    tool, *arguments = command
    # YoWASP's programs are scripts, which need not be in PATH.
    for script in entry_points(group="console_scripts", name=tool):
        start = f"import {script.module} as tool; tool.{script.attr}()"
        command = [sys.executable, "-c", start, *arguments]
    ended = subprocess.run(
        command,
        cwd=folder,
        env=os.environ | variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        check=False,
    )
    output = ended.stdout.decode(errors="replace")
    pass_on_outside_signal(ended.returncode)
    if ended.returncode:
        print(*output.splitlines()[-_SHOWN_LINES:], sep="\n", file=sys.stderr)
        if ended.returncode < 0:  # a crash of the tool, which is no bug of ours
            sys.exit(f"{tool} crashed with signal {-ended.returncode}")
        raise ToolFailed(tool, output)
    return output


class BitstreamFlow:
    """The FPGA tool flow from Verilog to a bitstream: synthesis, place and route, packing."""

    def __init__(self, name: str, board: FpgaChip, verilog: Sequence[str], clock_hz: int) -> None:
        """Assemble the yosys, nextpnr and packer command lines for an FPGA `board`."""
        self._board = board
        family = board.has.family
        # The names of the file that assigns the pins, and of the bitstream's file.
        self.pins = f"{name}.lpf" if family == "ecp5" else f"{name}.pcf"
        self.bitstream = f"{name}.bit" if family == "ecp5" else f"{name}.bin"
        synthesis = _SYNTHESIS[family].format(top=f"{name}_top")
        script = f"{synthesis} -json {NETLIST}; tee -q -o {_CELLS} stat -json"
        route = [f"yowasp-nextpnr-{family}", f"--{board.device}", "--json", NETLIST]
        route += ["--freq", f"{clock_hz / 1e6:g}", "--timing-allow-fail", "--report", _REPORT]
        if family == "ecp5":
            route += ["--package", board.package.upper(), "--speed", str(board.speed)]
            route += ["--lpf", self.pins, "--textcfg", _ROUTED]
            pack = ["yowasp-ecppack", "--compress"]
        else:
            route += ["--package", board.package.lower(), "--pcf", self.pins, "--asc", _ROUTED]
            pack = ["yowasp-icepack"]
        # The three commands synthesise, place and route, and pack, in this order.
        self.commands = (
            # -e makes a warning of conflicting drivers fatal: yosys would go on without some logic.
            ["yosys", "-q", "-e", "conflict", "-p", script, *verilog],
            route,
            [*pack, _ROUTED, self.bitstream],
        )

    def synthesise(self, folder: Path) -> tuple[Resource, ...]:
        """Synthesise the Verilog with yosys, and return the FPGA resources that it uses."""
        try:
            run_tool(self.commands[0], folder)
        except ToolFailed as error:
            if not yosys_path.is_proc_self_exe_error(error.output):
                raise
            run_tool(self.commands[0], folder, **yosys_path.build_preload_environment(folder))
        cells = json.loads((folder / _CELLS).read_bytes())["design"]["num_cells_by_type"]
        return self._resources_from_cells(cells)

    def route(self, folder: Path) -> tuple[tuple[Resource, ...], float]:
        """Place and route with nextpnr; return the resources used and the maximum clock in Hz.

        The clock is 0 if the design does not fit the FPGA.

        Raises:
            UnsupportedModel: nextpnr refuses the profile's pins, or finds no routes.
        """
        try:
            output = run_tool(self.commands[1], folder)
        except ToolFailed as error:
            used = self._resources_from_cells(dict(_USED.findall(error.output)))
            if resources_fit(used):
                raise UnsupportedModel(str(error)) from None
            return used, 0
        clocks = json.loads((folder / _REPORT).read_bytes())["fmax"].values()
        fastest = 1e6 * min(clock["achieved"] for clock in clocks)
        return self._resources_from_cells(dict(_USED.findall(output))), fastest

    def pack(self, folder: Path) -> bytes:
        """Pack the routed FPGA design into a bitstream, and return its bytes."""
        run_tool(self.commands[2], folder)
        return (folder / self.bitstream).read_bytes()

    def _resources_from_cells(self, cells: dict[str, int | str]) -> tuple[Resource, ...]:
        """Return how much of each resource is used, given the number of `cells` of each type."""
        has = self._board.has
        return tuple(
            Resource(
                name=name,
                used=sum(
                    int(cells.get(cell, 0)) * units
                    for cell, units in _CELLS_BY_RESOURCE[name].items()
                ),
                available=available,
            )
            for name, available in zip(
                _CELLS_BY_RESOURCE, (has.luts, has.block_rams, has.multipliers), strict=True
            )
        )


def resources_fit(resources: Sequence[Resource]) -> bool:
    """Return whether the FPGA has enough LUTs, block RAMs and multipliers for a design."""
    return all(resource.used <= (resource.available or 0) for resource in resources)
