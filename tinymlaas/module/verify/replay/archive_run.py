"""Runs a module from its archive alone, in the simulator or on a board.

The *golden* inputs and outputs are the test vectors in the archive. Its *certificate* records how
the module was verified when it was built, and with which tolerance.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import pairwise
from pathlib import Path

from tinymlaas.contract.accelerators import GPU
from tinymlaas.contract.compiler_names import FAST_REGION, INSTEAD_OF_TFLM, WITHOUT_ARMS_KERNELS
from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd
from tinymlaas.contract.models.board_limits import BoardLimits
from tinymlaas.contract.models.evaluation import EVERY_OUTPUT, Meaning
from tinymlaas.contract.models.heads import Head
from tinymlaas.contract.module.compiler import CompiledLayer
from tinymlaas.contract.module.manifest import (
    Level,
    Verification,
)
from tinymlaas.contract.module.measurement import Measurement
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples import ModelTensors
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import (
    QUANTIZED_TOLERANCE,
    compare,
    float_tolerances,
    is_within,
    tolerances,
)
from tinymlaas.models.tflite.tflm_operators import STATEFUL_METHODS
from tinymlaas.models.tolerance import widen_tolerances
from tinymlaas.module.archive import Archive
from tinymlaas.module.archive_layout import header_path, library_path, simulator_library
from tinymlaas.module.golden_vectors import Vectors, decode_golden, split_samples
from tinymlaas.module.record import class_names_of, has_record, read_record
from tinymlaas.module.updatable import CONSTANTS_PATH
from tinymlaas.module.verify import harness_streams
from tinymlaas.module.verify.board.links import open_link
from tinymlaas.module.verify.board.session import run_on_board
from tinymlaas.module.verify.chip_run import VendorRunner, run_on_chip
from tinymlaas.module.verify.harness_streams import Sample
from tinymlaas.module.verify.run import CannotSimulate, RunResult, run_module
from tinymlaas.module.verify.run_job import RunJob
from tinymlaas.module.verify.simulators import host
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of

_TIMEOUT = 300.0  # seconds
_MACS_PER_INSTRUCTION = 4  # the most, with vectors of floats
# How the interface in a stored module calls its compiler's init, of which no manifest tells.
_INIT_CALL = b"  const int32_t status = "
Runners = Callable[[str], object]
"""Returns the compiler of a name, or raises a UsageError."""
BoardRun = Callable[[Archive, Sequence[Sample], Collection[int]], RunResult]
"""Runs samples on a board, and resets the module before those with the given numbers."""


def get_io_tensors(archive: Archive, *, quantised: bool | None = None) -> ModelTensors:
    """Describe an archived module's inputs and outputs, for loading a user's samples.

    `quantised` says whether those samples are already quantised.
    """
    inputs, outputs = _input_output_specs(archive)
    record = read_record(archive)
    tensors = ModelTensors.of(
        inputs,
        outputs,
        class_names_of(record),
        beside_float=record.from_float,
        quantised=quantised,
        front_end=archive.manifest.front_end,
        gaps=record.missing_values,
        sensor=record.sensor,
        columns=record.columns,
    )
    # One score is evaluated as the header splits it.
    head = Head.SIGNED if record.open_split else Head.LOGIT if record.logit else Head.OTHER
    tensors = replace(tensors, head=head, known_headings=record.known_headings)
    predicts_values = record.meanings == {EVERY_OUTPUT: Meaning.VALUES} and not tensors.classes
    tensors = replace(tensors, predicts_values=predicts_values)
    tensors = tensors.with_windows(record.training.windows if record.training else None)
    if record.training and record.training.stream:
        tensors = replace(tensors, background=record.training.stream.background)
    # Features of motion need a rate, so `train` assumes one for recordings that state none.
    trained = None if archive.manifest.is_streaming else record.training or record.readings
    if trained and tensors.front_end and tensors.front_end.features.kind == "motion":
        return replace(tensors, has_nominal_rate=True, trained_rate=trained.rate)
    return tensors


def run_archive(
    archive: Archive,
    samples: Sequence[Sequence[Array]],
    cache: Path,
    *,
    sequence: bool = True,
    thorough: bool = False,
    runners: Runners | None = None,
    resets: Sequence[int] = (),
    arena: bytes | None = None,
    trace_all: bool = False,
    arena_samples: Sequence[int] = (),
    layers: tuple[CompiledLayer, ...] | None = None,
    skip_repeats: bool = False,
) -> RunResult:
    """Link the archive's library with the harness and run it on `samples`; see `run_module`.

    A module that a vendor's compiler has run is run by that again, which `runners` finds.

    Raises:
        CannotSimulate: no simulator here runs the module's core.
        RunFailed: the module crashed or did not end.
        ToolchainError: a toolchain or simulator is missing or failed.
        VerificationError: the archive has no library, or one without TFLM's interpreter.
    """
    _reject_source_only_module(archive)
    manifest = archive.manifest.model_copy(update={"stateful": may_keep_state(archive)})
    if manifest.chip is not None and manifest.chip.run_by:
        runner = _find_vendor_runner(manifest.compiler.name, manifest.chip.name, runners)
        # The interface of compilers has no reset within a sequence, so each is a run of its own.
        runs = [
            run_on_chip(
                runner,
                members=archive.members,
                name=manifest.name,
                target=manifest.target,
                options=manifest.compiler.options,
                boundary=archive.manifest,
                samples=samples[first:end],
                sequence=sequence,
            )[0]
            for first, end in pairwise([0, *filter(None, resets), len(samples)])
        ]
        return merge_runs(runs)
    library = partial(simulator_library, core=archive.manifest.target.core)
    module = _ArchivedModuleFiles(_read_file(archive, library), _read_file(archive, header_path))
    instructions = (manifest.verification and manifest.verification.instructions) or 0
    return run_module(
        module,
        manifest.name,
        manifest.target,
        manifest,
        samples,
        cache=cache,
        # The archive may be a stranger's, and must not set the sandbox's limits at will.
        macs=min(_MACS_PER_INSTRUCTION * instructions, BoardLimits().macs),
        sequence=sequence,
        thorough=thorough,
        resets=resets,
        arena=arena,
        slow_arena=FAST_REGION in manifest.compiler.options,
        trace_all=trace_all,
        arena_samples=arena_samples,
        layers=layers,
        skip_repeats=skip_repeats,
    )


def merge_runs(runs: Sequence[RunResult]) -> RunResult:
    """Merge consecutive runs of one module into one result.

    The outputs are concatenated. The instruction count and the stack use are the largest of any
    run.
    """
    counts = [run.instructions for run in runs if run.instructions is not None]
    stacks = [run.stack_bytes for run in runs if run.stack_bytes is not None]
    return replace(
        runs[0],
        outputs=tuple(outputs for run in runs for outputs in run.outputs),
        instructions=max(counts, default=None),
        instructions_by_sample=tuple(n for run in runs for n in run.instructions_by_sample),
        stack_bytes=max(stacks, default=None),
        measurement=_merge_measurements([run.measurement for run in runs if run.measurement]),
    )


def _merge_measurements(parts: Sequence[Measurement]) -> Measurement | None:
    """Merge board measurements: keep the first, with the minimum and maximum cycles of all."""
    if not parts:
        return None
    cycles = [n for part in parts for n in (part.min_cycles, part.max_cycles) if n is not None]
    extremes = {"min_cycles": min(cycles, default=None), "max_cycles": max(cycles, default=None)}
    merged_measurement = parts[0].model_copy(update=extremes)
    if unsteady := next((part for part in parts if part.unsteady), None):
        return merged_measurement.model_copy(update={"unsteady": True, "remarks": unsteady.remarks})
    return merged_measurement


def _find_vendor_runner(compiler: str, chip: str, runners: Runners | None) -> VendorRunner:
    with contextlib.suppress(UsageError):
        if runners is not None and isinstance(runner := runners(compiler), VendorRunner):
            return runner
    raise CannotSimulate(
        f"only the compiler {compiler} runs a module for {chip}: name its folder in "
        "TINYMLAAS_COMPILERS"
    )


def _reject_source_only_module(archive: Archive) -> None:
    if archive.manifest.compiler.calls_users_cmsis_nn:
        raise VerificationError(f"this module cannot be run: {WITHOUT_ARMS_KERNELS}")
    if archive.manifest.compiler.name == "tflm" and not any(
        path.startswith("src/tflm/") for path in archive.members
    ):
        raise VerificationError(
            "this module cannot be run: it is source code without TFLM's interpreter, and was "
            f"never run itself: {INSTEAD_OF_TFLM}"
        )


def may_keep_state(archive: Archive) -> bool:
    """Return whether a module keeps state.

    The manifests of the oldest stored modules do not say, so their sources are searched. That can
    err towards state, since an init may have other work too.
    """
    manifest = archive.manifest
    if has_record(archive):  # manifests told of state before there were records
        return manifest.stateful
    if manifest.stateful or manifest.target.accelerator == GPU or manifest.chip:
        return manifest.stateful
    if isinstance(manifest.front_end, ImageFrontEnd):  # its init clears the pointer to a frame
        return False
    if CONSTANTS_PATH in archive.members:  # it is updatable, so its manifest says
        return False
    if manifest.compiler.name == "tflm":
        source = archive.members.get(f"src/{manifest.name}_model.cc", b"")
        return any(f".{method}()".encode() in source for method in STATEFUL_METHODS)
    return _INIT_CALL in archive.members.get(f"src/{manifest.name}_module.c", b"")


@dataclass(frozen=True)
class _ArchivedModuleFiles:
    """A module's files, taken from an archive."""

    library: bytes
    header: bytes


def _read_file(archive: Archive, path_of: Callable[[str], str]) -> bytes:
    """Return the archive's file whose path `path_of` derives from the module's name."""
    path = path_of(archive.manifest.name)
    if path not in archive.members:
        raise VerificationError(
            f"the archive has no {path}: it cannot be run. Fetch or compile the module again"
        )
    return archive.members[path]


def replay_golden(archive: Archive, cache: Path, runners: Runners | None = None) -> Verification:
    """Run the golden inputs again; return the new verification.

    Raises:
        VerificationError: the module was never run, or its outputs are beyond the tolerance.
    """
    _reject_source_only_module(archive)
    certificate = archive.manifest.verification
    if certificate is None:
        raise VerificationError(
            "the module was built but never run: there is nothing to repeat. Compile it again on a "
            "machine that has its simulator"
        )
    if certificate.level is Level.HOST and not archive.manifest.target.accelerator:
        raise VerificationError(
            f"the module itself was never run (its numbers are those of {certificate.simulator}): "
            "there is nothing to repeat. Test the module on your board"
        )
    golden = decode_golden(archive.members)
    run = run_archive(archive, split_samples(golden.inputs, golden.samples), cache, runners=runners)
    return verify_golden(archive, golden, run)


def replay_on_board(archive: Archive, address: str, patience: float) -> Verification:
    """Run the golden inputs on the board at `address`, which runs the module's harness.

    Whether `address` is a board, and no simulator, cannot be checked; the user says so.

    Raises:
        UsageError: `address` is neither a device nor a TCP address.
        Failure: the board is silent for `patience` seconds, or reports a failure.
        VerificationError: it runs another module, or its outputs are beyond the tolerance.
    """
    golden = decode_golden(archive.members)
    samples = split_samples(golden.inputs, golden.samples)
    return verify_golden(
        archive, golden, make_serial_runner(address, patience)(archive, samples, ())
    )


def run_with_board(
    on_board: BoardRun,
    archive: Archive,
    samples: Sequence[Sample],
    *,
    sequence: bool,
    resets: Collection[int] = (),
) -> RunResult:
    """Run `samples` by `on_board`, with the same resets as `run_archive` makes in a simulator."""
    reset_indices = set(resets if sequence else range(len(samples))) - {0}
    return on_board(archive, samples, reset_indices if may_keep_state(archive) else ())


def make_serial_runner(address: str, patience: float, progress: Progress | None = None) -> BoardRun:
    """Return a function that runs a module's samples on the board at the serial port `address`."""

    def run(archive: Archive, samples: Sequence[Sample], resets: Collection[int]) -> RunResult:
        with open_link(address) as link:
            inputs, outputs = _input_output_specs(archive)
            return run_on_board(
                link,
                archive.digest,
                inputs,
                outputs,
                samples,
                patience,
                resets=resets,
                progress=progress,
            )

    return run


def make_golden_run_job(archive: Archive, cache: Path) -> RunJob:
    """Build the job that runs a Linux or WebAssembly module on its golden inputs."""
    manifest = archive.manifest
    golden = decode_golden(archive.members)
    inputs, outputs = map(tuple, _input_output_specs(archive))
    samples = split_samples(golden.inputs, golden.samples)
    run_targets = (host.build_target(manifest.target, cache, count_instructions=False),)
    return RunJob(
        name=manifest.name,
        target=manifest.target,
        library=_read_file(archive, library_path),
        header=_read_file(archive, header_path),
        inputs=inputs,
        outputs=outputs,
        samples=samples,
        run_targets=run_targets,
        timeout=_TIMEOUT,
    )


def replay_over_ssh(
    archive: Archive, destination: str, patience: float, cache: Path
) -> Verification:
    """Run and time the golden inputs on the Linux machine that ssh reaches as `destination`.

    Raises:
        UsageError: the module is not for Linux, or see `ssh.run_over_ssh`.
        VerificationError: the outputs are beyond the tolerance.
    """
    from tinymlaas.module.verify.board.ssh import run_over_ssh

    core = archive.manifest.target.core
    certificate = archive.manifest.verification
    if (chip := archive.manifest.chip) is not None and chip.run_by:
        raise UsageError(f"--ssh cannot reach the {chip.name} that this module needs: use --rerun")
    if family_of(core) is not CoreFamily.LINUX:
        other = "--rerun" if core.hosted else "--serial"
        raise UsageError(f"--ssh is for Linux boards, and this module is for {core}: use {other}")
    if certificate is None or certificate.level is Level.HOST:
        raise UsageError(
            "--ssh needs a module that was linked and run; this one was only built. "
            "Install what 'tinymlaas doctor' lists, and compile the model again"
        )
    run = run_over_ssh(make_golden_run_job(archive, cache), destination, patience)
    return verify_golden(archive, decode_golden(archive.members), run)


def verify_output_file(archive: Archive, stream: bytes, name: str) -> Verification:
    """Check the outputs in a file called `name` that a board has written by semihosting.

    Raises:
        VerificationError: the file is incomplete, or the outputs are beyond the tolerance.
    """
    golden = decode_golden(archive.members)
    try:
        answer = harness_streams.decode(stream, golden.samples, _input_output_specs(archive)[1])
    except harness_streams.BrokenStream as error:
        raise VerificationError(
            f"{name} is not what the harness of this module writes: {error}; did it run to "
            "completion? Run it again, and save all of its output"
        ) from None
    counts = [m.count - answer.empty.count for m in answer.samples]
    has_counts = min(counts, default=0) > 0  # this harness counts instructions or nothing
    run = RunResult(
        outputs=answer.outputs,
        instructions=max(counts) if has_counts else None,
        instructions_by_sample=tuple(counts) if has_counts else (),
        stack_bytes=None,
        machine=f"the board that wrote {name}",
        simulator="",
        level=Level.MEASURED,
    )
    return verify_golden(archive, golden, run)


def verify_golden(archive: Archive, golden: Vectors, run: RunResult) -> Verification:
    """Compare the outputs of `run` with the golden ones, and return the verification.

    The tolerance is the one in the archive's certificate: an exact module has to be exact again.
    So has one whose outputs were proven layer by layer.

    Raises:
        VerificationError: the outputs are beyond the tolerance.
    """
    certificate = archive.manifest.verification
    expected = split_samples(golden.outputs, golden.samples)
    numerics = compare(expected, run.outputs, _tolerances(archive, expected))
    decisive = numerics
    # The module's own outputs, as they were when its layers were checked one by one.
    if golden.proven:
        proven = split_samples(golden.proven, golden.samples)
        decisive = compare(proven, run.outputs, float_tolerances(_input_output_specs(archive)[1]))
    if not is_within(decisive):
        raise VerificationError(
            f"when run again on {run.machine}, the module is off by {decisive.max_rel_error:.2g} "
            f"of the output's range, more than the {decisive.tolerance:g} allowed. "
            "Do not use this module, and please report it"
        )
    return Verification(
        level=run.level,
        machine=run.machine,
        simulator=run.simulator,
        reference=certificate.reference if certificate else "the archive's golden outputs",
        samples=golden.samples,
        instructions=run.instructions,
        stack_bytes=run.stack_bytes,
        numerics=numerics,
        milliseconds=run.milliseconds,
        cycles=run.cycles,
        clock_hz=run.clock_hz,
        timed_by=run.timed_by,
        measurement=run.measurement,
    )


def _tolerances(archive: Archive, expected: Sequence[Sequence[Array]]) -> list[float]:
    """Return the relative tolerance of each output, from the one in the archive's certificate."""
    outputs = _input_output_specs(archive)[1]
    certificate = archive.manifest.verification
    # The certificate has one tolerance for all outputs. It is 0 if all have 0 (see `compare`).
    if certificate is not None and (len(outputs) == 1 or certificate.numerics.tolerance == 0):
        return [certificate.numerics.tolerance] * len(outputs)
    certified_tolerance = certificate.numerics.tolerance if certificate is not None else 0.0
    # An output is `stepped` if it comes from quantised layers, and so may be off by whole steps.
    # The certificate shows that only by its tolerance.
    stepped = certified_tolerance >= QUANTIZED_TOLERANCE
    bounds = widen_tolerances(
        outputs, tolerances(outputs, expected, stepped=stepped), certified_tolerance
    )
    # The steps of the model's layers may have added up to more.
    return [max(bound, certified_tolerance) if stepped and bound else bound for bound in bounds]


def _input_output_specs(archive: Archive) -> tuple[list[TensorSpec], list[TensorSpec]]:
    manifest = archive.manifest
    return [t.spec for t in manifest.inputs], [t.spec for t in manifest.outputs]
