"""Runs a module through a vendor compiler's own simulator or chip.

The compiler is given neither the model nor the expected outputs.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol, runtime_checkable

from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.contract.module.chips import Ran, RunTask
from tinymlaas.contract.module.manifest import Level
from tinymlaas.module.verify import harness_streams
from tinymlaas.module.verify.harness_streams import Sample
from tinymlaas.module.verify.run import ModuleInterface
from tinymlaas.module.verify.run_job import RunResult
from tinymlaas.sandbox.job_files import Files

_SHOWN_FOLDERS = (
    "include/",
    "lib/",
    "src/",
)  # the folders of the archive that the compiler is given


@runtime_checkable
class VendorRunner(Protocol):
    """A vendor's compiler that can also run its modules, through the ``run`` command."""

    @property
    def name(self) -> str:
        """The compiler's name."""

    def run(self, task: RunTask, files: Files) -> tuple[Ran, bytes]:
        """Return ``ran.json`` and ``outputs.bin``; `files` are those that `task` names.

        Raises:
            UnsupportedModel: it cannot run this module.
            CompilerCrashed: it crashed, hung, or broke the interface.
        """


def run_on_chip(
    runner: VendorRunner,
    members: Mapping[str, bytes],
    name: str,
    target: CapabilityClass,
    options: dict[str, str],
    boundary: ModuleInterface,
    samples: Sequence[Sample],
    *,
    sequence: bool = True,
) -> tuple[RunResult, Ran]:
    """Run the module with these `members` of its archive on `samples`; see `run_module`.

    Raises:
        CompilerCrashed: the outputs have the wrong size, or see `VendorRunner.run`.
    """
    task = RunTask(
        name=name,
        target=target,
        options=options,
        inputs=boundary.inputs,
        outputs=boundary.outputs,
        arena=boundary.arena,
        samples=len(samples),
        reset=boundary.stateful and not sequence,
    )
    inputs, outputs = ([tensor.spec for tensor in side] for side in (task.inputs, task.outputs))
    files = {
        f"{task.module}/{p}": data for p, data in members.items() if p.startswith(_SHOWN_FOLDERS)
    }
    raw = (data for sample in samples for data in harness_streams.to_bytes(sample, inputs))
    run_report, stream = runner.run(task, files | {task.samples_file: b"".join(raw)})
    size = sum(spec.nbytes for spec in outputs)
    if len(stream) != size * len(samples):
        raise CompilerCrashed(
            f"{runner.name}: run wrote {len(stream):,} bytes of outputs, but {len(samples):,} "
            f"samples have {size * len(samples):,}"
        )
    result = RunResult(
        outputs=tuple(
            harness_streams.parse_outputs(stream, number * size, outputs)
            for number in range(len(samples))
        ),
        instructions=None,
        instructions_by_sample=(),
        stack_bytes=run_report.stack_bytes,
        machine=run_report.machine,
        simulator=f"run by the compiler {runner.name} in {run_report.simulator}",
        level=Level.SIMULATED,
    )
    return result, run_report
