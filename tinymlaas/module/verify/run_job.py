"""Defines a run: a module, its samples, and the run targets where its code may run.

The "harness" is the C program that feeds the samples to the module. The methods of `RunFolder` run
in the sandbox, in the job's folder: they link the harness and start it. Its output is interpreted
only outside.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.module.measurement import Measurement
from tinymlaas.contract.module.timing import ModuleWork, SampleWork
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.module.toolchain.firmware import LinkInputs, link_image, write_link_inputs
from tinymlaas.module.verify import harness_streams
from tinymlaas.module.verify.avr_chips import Chip
from tinymlaas.module.verify.cycles.trace import TraceRequest
from tinymlaas.module.verify.harness_streams import Array, Commands, Sample
from tinymlaas.module.verify.run_progress import make_size_printer
from tinymlaas.sandbox.job_files import Files
from tinymlaas.system import tools
from tinymlaas.targets.machines import Machine

HARNESS_DIR = Path(__file__).parent / "harness"
# The harness itself is `main`: on the smallest machines, a wrapper's stack frame would count.
_ENTRY = "-Wl,--defsym=main=tinymlaas_harness"
INPUTS = "inputs.bin"
OUTPUTS = "outputs.bin"
NO_STACK = "the stack is deeper than there is room for"  # as the harness's C prints it
_GUEST_FAULT = "qemu: fatal:"  # QEMU prints this before it aborts for a fault such as a lockup


class RunFailed(ToolchainError):
    """The module started but did not finish: a fault, a crash, or a timeout."""

    is_defect = True
    leaves_sandbox = True


class RunTimedOut(RunFailed):
    """The module did not end in time, perhaps only because the machine is busy."""

    is_defect = False
    leaves_sandbox = True


class SimulatorEnded(RunFailed):
    """The simulator ended without blaming the module, as it does when it lacks memory."""

    is_defect = False
    leaves_sandbox = True


class StackTooDeep(RunFailed):
    """The module needs more stack than this machine has left beside its data."""

    is_defect = False
    leaves_sandbox = True


@dataclass(frozen=True)
class StackUse:
    """What a run has found out about a module's stack, in bytes.

    Attributes:
        deepest: The deepest stack of init and all samples.
        bound: The most that the code can take, if that was computed and no call took more.
    """

    deepest: int
    bound: int | None = None

    @property
    def stated(self) -> int:
        """The stack that firmware should reserve."""
        return max(self.deepest, self.bound or 0)


@dataclass(frozen=True)
class RunResult:
    """The outputs and measurements from running a module on samples.

    Attributes:
        outputs: One array for each sample and output.
        instructions: The largest of `instructions_by_sample`; None if they cannot be counted.
        instructions_by_sample: The instructions of each sample, without the cost of counting.
        stack_bytes: The deepest stack of init and all samples.
        machine: The name of what ran the module.
        simulator: The name of its simulator; empty for a board.
        level: Simulated for a simulated machine, measured for the host itself.
        work: The work of the first sample, if it was counted.
        milliseconds: The time of the first sample on a board.
        arena: The module's arena after the last sample, if that was asked for.
        cycles: The cycles of an inference on a board, with warm caches.
        clock_hz: The clock of the board's core.
        timed_by: The name of the clock that measured the time.
        measurement: What a debug probe has measured.
        costs: The instructions of every sample, or its cycles if only these are counted.
        arenas: The module's arena after each sample for which it was asked for.
        sample_work: The work of all samples, if all were traced.
        stack: The use of the stack. It covers all samples, also where `stack_bytes` covers only the
            golden ones.
        samples_on_host: How many samples ran in a build for the host, and not on `machine`.
    """

    outputs: tuple[tuple[Array, ...], ...]
    instructions: int | None
    instructions_by_sample: tuple[int, ...]
    stack_bytes: int | None
    machine: str
    simulator: str
    level: Level
    work: ModuleWork | None = None
    milliseconds: float | None = None
    arena: bytes = b""
    cycles: int | None = None
    clock_hz: int | None = None
    timed_by: str = ""
    measurement: Measurement | None = None
    costs: tuple[int, ...] = ()
    arenas: tuple[bytes, ...] = ()
    sample_work: SampleWork | None = None
    stack: StackUse | None = None
    samples_on_host: int = 0


@dataclass(frozen=True)
class RunTarget:
    """A machine that can run a module (None for the host), with the harness built for it."""

    where: Machine | Chip | None
    target: CapabilityClass
    parts: Files  # the harness's object files
    # The library with which qemu-user or Unicorn counts instructions, or QEMU runs vector ones.
    counter: bytes | None = None


@dataclass(frozen=True)
class HarnessRun:
    """One execution of the test harness: how many samples it ran, and its raw output."""

    samples: int
    stream: bytes


@dataclass(frozen=True)
class JobResult:
    """The raw result of running a module: the index of the machine used, and its outputs."""

    run_target_index: int
    parts: tuple[HarnessRun, ...]
    work: ModuleWork | None = None
    instructions: tuple[int, ...] = ()  # of each sample, if the simulator counts them itself
    cycles: tuple[int, ...] = ()  # likewise
    sample_work: SampleWork | None = None
    stack_bound: int | None = None


@dataclass(frozen=True)
class RunJob:
    """A module, its samples, and the machines that could run it.

    Attributes:
        name: The module's name.
        target: What the module was compiled for.
        library: The content of ``lib<name>.a``.
        header: The content of its header.
        inputs: The module's input tensors.
        outputs: The module's output tensors.
        samples: The inputs of each inference.
        run_targets: The machines, closest to the target first.
        timeout: The seconds that one run of the program may take.
        tracing: What to trace for the cycle model, if anything.
        script: Extra commands for the test harness.
        state_bytes: The size of the arena if one sample passes state on to the next, else 0.
        bounds_stack: Whether to derive a bound on the stack from the code.
    """

    name: str
    target: CapabilityClass
    library: bytes
    header: bytes
    inputs: tuple[TensorSpec, ...]
    outputs: tuple[TensorSpec, ...]
    samples: Sequence[Sample]
    run_targets: tuple[RunTarget, ...]
    timeout: float
    tracing: TraceRequest | None = None
    script: Commands | None = None
    state_bytes: int = 0
    bounds_stack: bool = False


@dataclass(frozen=True)
class RunFolder:
    """A sandbox `folder` in which a module is linked with the harness and run on one machine."""

    job: RunJob
    module: LinkInputs
    folder: Path
    around: tuple[str, ...]  # the files that are linked beside the module

    @classmethod
    def of(cls, job: RunJob, number: int) -> RunFolder:
        """Write the module's files into a work folder for the job's machine with index `number`."""
        run_target = job.run_targets[number]
        module = LinkInputs(job.name, run_target.target, job.library, job.header, run_target.parts)
        folder = Path(f"place{number}")
        guard = job.script.guard if job.script else 0
        return cls(job, module, folder, tuple(write_link_inputs(module, folder, guard)))

    def write_inputs(self, samples: Sequence[Sample], script: Commands | None) -> None:
        """Write `samples` to the input file that the test harness reads."""
        stream = harness_streams.encode(samples, self.job.inputs, self.job.outputs, script)
        (self.folder / INPUTS).write_bytes(stream)

    def link(
        self, script: str | None = None, extra: Sequence[str] = (), objects: Sequence[str] = ()
    ) -> Path:
        """Link the module with the harness and the other `objects`; return the program."""
        around = (*self.around, *objects)
        return link_image(self.module, around, self.folder, script=script, extra=(*extra, _ENTRY))

    def run_command(
        self,
        command: Sequence[str],
        machine_name: str,
        output: Path | None = None,
        is_finished: Callable[[], bool] | None = None,
        *,
        simulated: bool = False,
        progress: Callable[[], int] | None = None,
    ) -> tools.CompletedTool:
        """Run `command` to its end: the module itself, or a simulator that runs it.

        A simulator that writes no file of outputs needs a `progress`; see `run_progress`.

        Raises:
            RunFailed: it did not end in time, or a signal ended it.
        """
        timeout = self.job.timeout
        if simulated and progress is None:
            progress = make_size_printer(self.folder / OUTPUTS)
        try:
            done = tools.run(
                command,
                self.folder,
                timeout,
                output=output,
                is_finished=is_finished,
                progress=progress,
            )
        except tools.TimedOut:
            raise RunTimedOut(
                f"the module did not finish on {machine_name} within {timeout:g} s "
                f"({len(self.job.samples)} samples). "
                "Try again when the machine is less busy, or with fewer samples"
            ) from None
        if done.returncode < 0:
            name = signal.Signals(-done.returncode).name
            if simulated:
                error = RunFailed if _GUEST_FAULT in done.stderr else SimulatorEnded
                raise error(
                    f"the simulator of {machine_name} was ended by {name}: {_error_of(done)}"
                )
            raise RunFailed(
                f"the module crashed on {machine_name}: {name}. Compile the model with another "
                "--compiler, and please report this"
            )
        return done

    def read_result(self, number: int, work: ModuleWork | None = None) -> JobResult:
        """Read the test harness's output file, and return it as the result for all samples."""
        path = self.folder / OUTPUTS
        stream = path.read_bytes() if path.exists() else b""
        return JobResult(number, (HarnessRun(len(self.job.samples), stream),), work)


def _error_of(done: tools.CompletedTool) -> str:
    """Return the error message of a simulator that failed. QEMU has none if it lacks memory."""
    lines = [line for line in done.stderr.splitlines() if line and "warning:" not in line]
    return (
        lines[0]
        if lines
        else (
            "it printed nothing, so it may be out of memory; a Cortex-M55 needs 4GiB "
            "(TINYMLAAS_JOB_MEMORY, or simulate.memory in TINYMLAAS_SANDBOX_LIMITS)"
        )
    )
