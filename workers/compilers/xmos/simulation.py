"""Runs a module's optimised model in XMOS's interpreter for the host."""

from __future__ import annotations

from importlib.metadata import version
from pathlib import Path

from tinymlaas.contract.module.chips import Ran, RunTask
from tinymlaas.workers.compilers.plugin_program import read_samples, report_vendor_crash
from tinymlaas.workers.compilers.xmos.compile_model import (
    PACKAGE,
    optimised_model_name,
    read_tensor_arena_bytes,
)

_INTERPRETER = "XMOS's interpreter"


def simulate(task: RunTask, task_folder: Path, out: Path) -> Ran:
    """Run the samples in `task_folder` through XMOS's C model of the vector unit."""
    from xmos_ai_tools.xinterpreters import TFLMHostInterpreter

    sources = task_folder / task.module / "src"
    model = sources / optimised_model_name(task.name)
    with report_vendor_crash(_INTERPRETER):
        interpreter = TFLMHostInterpreter()
        interpreter.set_model(model_path=str(model))
    outputs = [details["index"] for details in interpreter.get_output_details()]
    with (out / "outputs.bin").open("wb") as file:
        for sample in read_samples(task_folder / task.samples_file, [t.spec for t in task.inputs]):
            for number, tensor in enumerate(sample):
                interpreter.set_tensor(number, tensor)
            with report_vendor_crash(_INTERPRETER):
                interpreter.invoke()
            file.writelines(interpreter.get_tensor(index).tobytes() for index in outputs)
    weights = model.stat().st_size  # the chip copies its program from flash to RAM
    return Ran(
        machine="xcore-host-interpreter",
        simulator=f"TFLMHostInterpreter of {PACKAGE} {version(PACKAGE)}",
        flash_bytes=weights,
        ram_bytes=weights + read_tensor_arena_bytes(sources, task.name) + task.arena.size,
        size_level="estimated",
    )
