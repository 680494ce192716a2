"""Runs a module's kmodel in Kendryte's simulator of the K230."""

from __future__ import annotations

from importlib.metadata import version
from pathlib import Path

from tinymlaas.contract.module.chips import Ran, RunTask
from tinymlaas.workers.compilers.nncase.compile_model import kmodel_name
from tinymlaas.workers.compilers.nncase.runtime import call_nncase
from tinymlaas.workers.compilers.plugin_program import read_samples


def simulate(task: RunTask, task_folder: Path, out: Path) -> Ran:
    """Run the samples in `task_folder`, and write ``outputs.bin``.

    Raises:
        UnsupportedModel: the simulator cannot run the kmodel.
    """
    kmodel = (task_folder / task.module / "src" / kmodel_name(task.name)).read_bytes()

    def write_outputs() -> None:
        import nncase

        simulator = nncase.Simulator()
        simulator.load_model(kmodel)
        with (out / "outputs.bin").open("wb") as file:
            for sample in read_samples(
                task_folder / task.samples_file, [t.spec for t in task.inputs]
            ):
                for number, tensor in enumerate(sample):
                    simulator.set_input_tensor(number, nncase.RuntimeTensor.from_numpy(tensor))
                simulator.run()
                for number in range(len(task.outputs)):
                    file.write(simulator.get_output_tensor(number).to_numpy().tobytes())

    call_nncase(write_outputs, "simulate")
    return Ran(
        machine="k230-simulator",
        simulator=f"nncase-kpu {version('nncase-kpu')}",
        flash_bytes=len(kmodel),
        ram_bytes=len(kmodel) + task.arena.size,
        size_level="estimated",
    )
