"""Runs a module in Verilator: its own driver and test bench, on its own Verilog."""

from __future__ import annotations

import functools
import json
import re
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tinymlaas.contract.module.chips import Ran, RunTask
from tinymlaas.workers.compilers.fpga.compile_model import CLOCK_FILE
from tinymlaas.workers.compilers.fpga.sources import FOLDER, VERILOG
from tinymlaas.workers.compilers.fpga.tools import run_tool
from tinymlaas.workers.compilers.plugin_program import print_progress

_RUNTIME = ("verilated.cpp", "verilated_threads.cpp")  # Verilator 4 has only the first


def simulate(task: RunTask, task_folder: Path, out: Path) -> Ran:
    """Run an FPGA module in Verilator on the samples in `task_folder`; write ``outputs.bin``."""
    module = task_folder / task.module
    design = module / "src" / FOLDER
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        print_progress("building the simulation with Verilator")
        bench = _compile_test_bench(task.name, module, folder)
        samples = (task_folder / task.samples_file).read_bytes()
        # A sample holds all inputs one after another. The bench wants one file for each input.
        start = 0
        sample_bytes = sum(tensor.spec.nbytes for tensor in task.inputs)
        for number, size in enumerate(tensor.spec.nbytes for tensor in task.inputs):
            parts = (
                samples[offset : offset + size]
                for offset in range(start, len(samples), sample_bytes)
            )
            (folder / f"input_{number}.bin").write_bytes(b"".join(parts))
            start += size
        print_progress(f"simulating {task.samples:,} samples")
        # The bench takes the inputs' folder, a serial port (none here), and the output file.
        command = [str(bench), scratch, "none", str(out / "outputs.bin")]
        printed = run_tool([*command, "reset"] if task.reset else command, design)
    clock = design / CLOCK_FILE
    return Ran(
        machine="verilator",
        simulator=" ".join(run_tool(["verilator", "--version"], design).split()[:2]),
        cycles=max(map(int, re.findall(r"^(\d+) cycles$", printed, re.MULTILINE)), default=None),
        clock_hz=json.loads(clock.read_bytes())["clock_hz"] if clock.exists() else None,
    )


def _compile_test_bench(name: str, module: Path, folder: Path) -> Path:
    """Compile the bench without `make`, which cannot start programs in the sandbox."""
    design = module / "src" / FOLDER
    # Translate the engine to C++. The last Verilog file, the top level, is not simulated.
    verilate = ["verilator", "--cc", "--prefix", "Vdesign", "--Mdir", str(folder)]
    verilate += ["--x-initial", "unique", "-Wno-fatal", "--top-module", f"{name}_engine"]
    run_tool([*verilate, *(f"{name}_{file_name}" for file_name in VERILOG[:-1])], design)
    headers = Path(run_tool(["verilator", "--getenv", "VERILATOR_ROOT"], design).strip(), "include")
    (folder / "runtime.o").write_bytes(_compile_runtime(headers))
    model = [*sorted(folder.glob("Vdesign*.cpp")), design / f"{name}_simulated.cpp"]
    includes = [
        f"-I{include_folder}"
        for include_folder in (headers, headers / "vltstd", folder, module / "include")
    ]
    _compile_as_one_unit(model, ["-O1", *includes], folder)
    # Compile the bench and the module's C driver, and link everything.
    driver = [design / f"{name}_bench.c", *sorted((module / "src").glob("*.c"))]
    run_tool(["gcc", "-c", "-O1", "-ffp-contract=off", *includes, *map(str, driver)], folder)
    run_tool(["g++", "-pthread", "-o", "bench", *map(str, sorted(folder.glob("*.o")))], folder)
    return folder / "bench"


@functools.cache
def _compile_runtime(headers: Path) -> bytes:
    """Return the object file of Verilator's runtime, which is the same for every design."""
    sources = [headers / file_name for file_name in _RUNTIME if (headers / file_name).exists()]
    # The runtime is large and does little, so it is not optimised.
    flags = ["-O0", f"-I{headers}", f"-I{headers / 'vltstd'}"]
    with tempfile.TemporaryDirectory() as scratch:
        return _compile_as_one_unit(sources, flags, Path(scratch)).read_bytes()


def _compile_as_one_unit(sources: Sequence[Path], flags: Sequence[str], folder: Path) -> Path:
    """Compile C++ `sources` together, so that their headers are read once; return the object."""
    (folder / "joined.cc").write_text("".join(f'#include "{source}"\n' for source in sources))
    run_tool(["g++", "-c", "-w", *flags, "joined.cc"], folder)
    return folder / "joined.o"
