"""Compiles a model for an FPGA in this process, and runs the result in Verilator."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from tests.fuzz.graphs.tflite_graph import TfliteGrower
from tests.support.compiler.operators.running import Oracle
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.chips import Ran, RunTask
from tinymlaas.contract.module.compiler import Compiled, CompileTask
from tinymlaas.models.summary import summarise
from tinymlaas.module.toolchain import c_interface
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.fpga.compile_model import compile_model
from tinymlaas.workers.compilers.fpga.simulation import simulate
from tinymlaas.workers.compilers.fpga.tools import run_tool

NAME = "net"


def compiled(
    model: bytes, folder: Path, board: str, lanes: int, until: str = "verilog", **chip: object
) -> Compiled:
    """Write the module into ``folder/module``; `chip` changes the board's profile."""
    target = catalog.get(board).capability_class()
    task = CompileTask(
        name=NAME,
        model="model.tflite",
        format=ModelFormat.TFLITE,
        summary=summarise(model, ModelFormat.TFLITE),
        target=target.model_copy(update={"chip": target.chip | chip}),
        options={"multipliers": str(lanes), "until": until},
    )
    for part in ("src", "include"):
        (folder / "module" / part).mkdir(parents=True)
    (folder / task.model).write_bytes(model)
    made = compile_model(task, folder / task.model, folder / "module" / "src")
    (folder / "module" / "include" / f"{NAME}.h").write_text(
        c_interface.generate_header(NAME, made)
    )
    (folder / "module" / "src" / f"{NAME}_module.c").write_text(
        c_interface.generate_source(NAME, made)
    )
    return made


def assert_as_tflm(
    model: bytes, made: Compiled, folder: Path, samples: Sequence[Sequence[np.ndarray]]
) -> Ran:
    """Lint the module in `folder`, and compare what it gives with the real TFLM."""
    design = folder / "module" / "src" / "fpga"
    verilog = sorted(each.name for each in design.glob("*.v"))
    assert run_tool(["verilator", "--lint-only", "-Wall", *verilog], design) == ""
    (folder / "inputs.bin").write_bytes(b"".join(x.tobytes() for each in samples for x in each))
    task = RunTask(
        name=NAME,
        target=catalog.get("icebreaker").capability_class(),
        options=made.options,
        inputs=made.inputs,
        outputs=made.outputs,
        arena=made.arena,
        samples=len(samples),
    )
    ran, oracle = simulate(task, folder, folder), Oracle(model)
    with (folder / "outputs.bin").open("rb") as got:
        for sample in samples:
            for number, want in enumerate(oracle.run(sample, len(made.outputs))):
                found = np.frombuffer(got.read(want.nbytes), want.dtype).reshape(want.shape)
                np.testing.assert_array_equal(found, want, f"output {number}")
        assert got.read() == b""
    return ran


def grower(*shape: int) -> tuple[TfliteGrower, str]:
    n = TfliteGrower(np.random.default_rng(0), quantised=True)
    n.float_ends = False
    return n, n.input(shape)
