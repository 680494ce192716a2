"""Runs a module in Verilator: its own driver and test bench, on its own Verilog."""

from __future__ import annotations

import json
import re
import tempfile
from pathlib import Path

from tinymlaas.contract.module.chips import Ran, RunTask
from tinymlaas.workers.compilers.fpga.compile_model import CLOCK_FILE
from tinymlaas.workers.compilers.fpga.sources import FOLDER, VERILOG
from tinymlaas.workers.compilers.fpga.tools import run_tool
from tinymlaas.workers.compilers.plugin_program import print_progress

_RUNTIME = ("verilated.cpp", "verilated_threads.cpp")  # Verilator 4 has only the first


def simulate(task: RunTask, given: Path, out: Path) -> Ran:
    """Run an FPGA module in Verilator on the samples in `given`, and write ``outputs.bin``."""
    module = given / task.module
    design = module / "src" / FOLDER
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        print_progress("building the simulation with Verilator")
        bench = _compile_test_bench(task.name, module, folder)
        samples, start = (given / task.samples_file).read_bytes(), 0
        whole = sum(each.spec.nbytes for each in task.inputs)
        for number, size in enumerate(each.spec.nbytes for each in task.inputs):
            parts = (samples[at : at + size] for at in range(start, len(samples), whole))
            (folder / f"input_{number}.bin").write_bytes(b"".join(parts))
            start += size
        print_progress(f"simulating {task.samples:,} samples")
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
    verilate = ["verilator", "--cc", "--prefix", "Vdesign", "--Mdir", str(folder)]
    verilate += ["--x-initial", "unique", "-Wno-fatal", "--top-module", f"{name}_engine"]
    run_tool([*verilate, *(f"{name}_{each}" for each in VERILOG[:-1])], design)
    headers = Path(run_tool(["verilator", "--getenv", "VERILATOR_ROOT"], design).strip(), "include")
    runtime = [headers / each for each in _RUNTIME if (headers / each).exists()]
    model = [*sorted(folder.glob("Vdesign*.cpp")), design / f"{name}_simulated.cpp"]
    includes = [f"-I{each}" for each in (headers, headers / "vltstd", folder, module / "include")]
    # The runtime is large and does little, so it is not optimised.
    for unit, level, paths in (("runtime", "-O0", runtime), ("model", "-O1", model)):
        (folder / f"{unit}.cc").write_text("".join(f'#include "{each}"\n' for each in paths))
        run_tool(["g++", "-c", "-w", level, *includes, f"{unit}.cc"], folder)
    driver = [design / f"{name}_bench.c", *sorted((module / "src").glob("*.c"))]
    run_tool(["gcc", "-c", "-O1", "-ffp-contract=off", *includes, *map(str, driver)], folder)
    run_tool(["g++", "-pthread", "-o", "bench", *map(str, sorted(folder.glob("*.o")))], folder)
    return folder / "bench"
