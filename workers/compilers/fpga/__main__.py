"""Describes the compiler for FPGAs, and answers the plugin interface's calls."""

from __future__ import annotations

import shutil
import subprocess
from importlib.metadata import version
from pathlib import Path

from tinymlaas.contract.accelerators import FPGA
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.module.chips import Ran, RunTask
from tinymlaas.contract.module.compiler import Compiled, CompilerDescription, CompileTask
from tinymlaas.workers.compilers.plugin_program import serve

OPERATORS = """
ADD AVERAGE_POOL_2D CONV_2D DEPTHWISE_CONV_2D DEQUANTIZE EXPAND_DIMS FULLY_CONNECTED LOGISTIC
MAXIMUM MAX_POOL_2D MEAN MINIMUM PAD QUANTIZE RELU RELU6 RESHAPE SOFTMAX SQUEEZE TRANSPOSE
"""
_PROGRAMS = ("yosys", "verilator", "g++")  # Debian's packages have the same names
# Routing takes a minute, so variants with more multipliers are tried only for large models.
# For each number of multipliers, this is the fewest multiply-accumulates that a model must have.
_MIN_MACS = {"16": 50_000, "32": 500_000}


def describe() -> CompilerDescription:
    """Describe the FPGA compiler: its operators, its options, and any tools that are missing."""
    missing_programs = [program for program in _PROGRAMS if shutil.which(program) is None]
    remedy = f"not installed: apt-get install {' '.join(missing_programs)}"
    # The tools' versions go into the compiler's `build`, which identifies its exact code.
    tools = [version(f"yowasp-nextpnr-{family}") for family in ("ecp5", "ice40")]
    if not missing_programs:
        tools.append(subprocess.run(["yosys", "-V"], capture_output=True, check=False).stdout.hex())
    names = OPERATORS.split()
    conditions = {"cores": ["host"], "operators": names, "dtypes": ["int8"]}
    return CompilerDescription.model_validate(
        {
            "name": FPGA,
            "version": version("tinymlaas"),
            "build": digest_of(tools)[:16],
            "cores": ["host"],
            "accelerators": [FPGA],
            "operators": [
                {"format": "tflite", "dtype": "int8", "operators": names, "exact": True},
                {"format": "tflite", "dtype": "float32", "operators": ["QUANTIZE"]},
            ],
            "options": {
                # The first value of an option is its default.
                "multipliers": ["8", "4", "16", "32"],
                "until": ["bitstream", "netlist", "verilog"],
            },
            # Further sets of options to try, each only for models that meet its conditions.
            "conditional_variants": [
                {"options": {"multipliers": count}, "least_macs": macs, **conditions}
                for count, macs in _MIN_MACS.items()
            ],
            "unavailable": {"generated": remedy} if missing_programs else {},
            "runs": True,
            "abilities": {
                "wrapped": True,
                "integers_only": True,
                "own_memory": True,
                "converted_int8": True,
            },
        },
        strict=False,
    )


def _compile(task: CompileTask, model: Path, out: Path) -> Compiled:
    from tinymlaas.workers.compilers.fpga.compile_model import compile_model

    return compile_model(task, model, out)


def _run(task: RunTask, task_folder: Path, out: Path) -> Ran:
    from tinymlaas.workers.compilers.fpga.simulation import simulate

    return simulate(task, task_folder, out)


if __name__ == "__main__":
    serve(describe, _compile, _run)
