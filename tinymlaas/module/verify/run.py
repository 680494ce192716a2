"""Runs a module on any number of samples, in a simulator or on the host.

One job of the sandbox links and runs it, however many machines it has to try. From its answer only
the harness's output, the cycles and the number of the machine are used; all else is known outside.

The *harness* is the C program that feeds the samples to the module and measures each call. A
*run target* is a machine that may run it (`RunTarget`); the closest to the target is tried first.
An *order* is a command to the harness for one sample, such as a reset, and the *script* lists them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Protocol

from tinymlaas.contract.accelerators import ETHOS_U, GPU, GPU_STAND_IN
from tinymlaas.contract.compiler_names import NATIVE
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.module.compiler import ArenaPlan, ArenaTensor, CompiledLayer
from tinymlaas.contract.module.manifest import Level, ModuleManifest
from tinymlaas.contract.module.stand_in import OTHER_CORE
from tinymlaas.contract.module.timing import NATIVE_MACHINES
from tinymlaas.module.toolchain import zig_runtime
from tinymlaas.module.toolchain.cross_compilers import (
    check_installed,
    toolchain_for,
    why_cannot_link,
)
from tinymlaas.module.toolchain.firmware import ModuleFiles, firmware_objects, startup_sources
from tinymlaas.module.toolchain.listing import can_disassemble
from tinymlaas.module.toolchain.stack_bound import can_bound_stack
from tinymlaas.module.verify import harness_streams, repeats
from tinymlaas.module.verify.avr_chips import SIMAVR, Chip
from tinymlaas.module.verify.cycles.plugin import get_trace_plugin
from tinymlaas.module.verify.cycles.trace import TraceRequest
from tinymlaas.module.verify.harness_streams import RESET, SHOW, Commands, HarnessOutput, Sample
from tinymlaas.module.verify.machines import CannotSimulate, machines_for
from tinymlaas.module.verify.run_job import (
    HARNESS_DIR,
    HarnessRun,
    JobResult,
    RunFailed,
    RunJob,
    RunResult,
    RunTarget,
    StackUse,
)
from tinymlaas.module.verify.run_progress import make_input_counter
from tinymlaas.module.verify.simulators import bare_metal, host, mspdebug, simavr
from tinymlaas.module.verify.split_run import run_in_parts
from tinymlaas.sandbox import WorkKind
from tinymlaas.sandbox.shared_calls import call_shared
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of, runs_in_qemu_user
from tinymlaas.targets.machines import Machine
from tinymlaas.targets.simulator_choice import UNICORN
from tinymlaas.targets.xtensa import target_of_library

__all__ = ["CannotSimulate", "RunFailed", "RunResult", "run_module"]

_DEFAULT_TIMEOUT = 300.0
_LINK_SECONDS = 120.0  # that a sandbox job gets beyond its program's timeout
_MAX_SECONDS_PER_MAC = 60e-9  # qemu-user takes 7 to 18 ns in floats, on an idle processor
# Bytes on each side of the arena. The small cores have little RAM to spare.
_GUARD = 256
_SMALL_GUARD = 16
_INIT_CALLER_BYTES = 16  # the most stack of the harness's function that calls init


class ModuleInterface(Protocol):
    """A module's interface: inputs, outputs, arena and state. `ModuleManifest` provides it."""

    @property
    def inputs(self) -> tuple[ArenaTensor, ...]:
        """The module's inputs, in order."""

    @property
    def outputs(self) -> tuple[ArenaTensor, ...]:
        """The module's outputs, in order."""

    @property
    def arena(self) -> ArenaPlan:
        """The size and layout of the module's arena, its working memory in RAM."""

    @property
    def stateful(self) -> bool:
        """Whether the module keeps state from one inference to the next."""


def run_module(
    module: ModuleFiles,
    name: str,
    target: CapabilityClass,
    boundary: ModuleInterface,
    samples: Sequence[Sample],
    *,
    cache: Path | None = None,
    timeout: float = _DEFAULT_TIMEOUT,
    macs: int = 0,
    layers: tuple[CompiledLayer, ...] | None = None,
    sequence: bool = True,
    thorough: bool = False,
    resets: Collection[int] = (),
    arena: bytes | None = None,
    slow_arena: bool = False,
    trace_all: bool = False,
    arena_samples: Collection[int] = (),
    skip_repeats: bool = False,
    garbage: Sequence[int] | None = None,
    bound_stack: bool = False,
    on_first_sample: Callable[[JobResult], None] = lambda _: None,
) -> RunResult:
    """Run ``lib<name>.a`` on `samples`, each with one array per input, on the core of `target`.

    `timeout` (seconds) limits one run of the program, and begins anew with each output that a
    simulator writes. The sandbox's limits apply to the whole. In qemu-user both grow with the
    `macs` of an inference.
    `cache` keeps harness objects between calls. No process and no file is left behind. If
    `layers` is given, even as an empty tuple, the first sample is traced for the cycle model. With
    `slow_arena` the trace also counts accesses to the arena. With `trace_all`, every sample is
    traced instead.

    The samples are one `sequence` from init, or else a module with state is reset before each.
    In a sequence, the state is reset before each sample whose index is in `resets`.
    To run a long sequence in parts (see `can_resume`), pass an empty `arena` for the first part,
    and the previous result's `arena` for each later one.
    A `thorough` run also guards the arena and repeats a few samples (see `repeats`). Its
    `instructions` and `stack_bytes` are those of the first five samples.
    With `skip_repeats`, only a module with state repeats any; the caller must check all outputs.
    Any other then runs in parts, and `on_first_sample` gets the result of the first one early.
    With `garbage`, the orders that fill the arena before each sample, it runs in one piece instead.
    The result has the arena after each sample whose index is in `arena_samples`; see
    `can_show_arena`. With `bound_stack`, the result's `stack` has a bound where the code gives one.

    Raises:
        CannotSimulate: no simulator here runs code for the target, or no machine has enough memory.
        RunFailed: the module crashed, reported an error or did not end in time; or a thorough
            run found that it leaves its arena, or gives other outputs for the same sample.
        ToolchainError: a toolchain or simulator is missing or failed.
        ValueError: a sample does not have the shapes and types of the inputs.
    """
    reason = why_cannot_link(target.core)
    if reason is not None:
        raise CannotSimulate(reason)
    check_installed(target.core)
    if runs_in_qemu_user(target.core):
        timeout = max(timeout, _MAX_SECONDS_PER_MAC * macs * len(samples))
    target = target.without_memory()  # a machine has its own, so boards share the run
    inputs = tuple(tensor.spec for tensor in boundary.inputs)
    outputs = tuple(tensor.spec for tensor in boundary.outputs)
    for sample in samples:
        # This raises if the sample has a wrong shape or type.
        harness_streams.to_bytes(sample, inputs)
    # Build the harness for each machine that may run the module, and decide what to trace.
    run_targets = tuple(_run_targets(target_of_library(target, module.library), cache))
    library = module.library
    header = module.header
    run_targets = tuple(_add_runtime(run_target, library, cache) for run_target in run_targets)
    is_traced = (trace_all or layers is not None) and run_targets[0].target.core is target.core
    tracing = _make_trace_request(run_targets[0], layers or (), cache) if is_traced else None
    if tracing is not None:
        tracing = replace(tracing, slow_arena=slow_arena, calls=len(samples) if trace_all else 1)
    # Plan the checks of a thorough run: repeated samples, or garbage that fills the arena.
    stateful = boundary.stateful
    planned_repeats: tuple[repeats.Repeat, ...] = ()
    fills = [0] * len(samples)
    has_independent_samples = thorough and skip_repeats and not stateful and bool(samples)
    if has_independent_samples:
        fills = repeats.plan_fills(len(samples)) if garbage is None else list(garbage)
    elif thorough:
        is_slow_simulator = (
            target.accelerator in ETHOS_U or family_of(target.core) is CoreFamily.MSP430
        )
        planned_repeats = repeats.plan(
            len(samples), stateful=stateful, sequence=sequence, brief=is_slow_simulator
        )
    # Write the script: the orders for the samples, and then those for their repeats.
    script = None
    if thorough or stateful or arena_samples or arena is not None:
        reset_indices = () if not stateful else resets if sequence else range(len(samples))
        orders = (
            *_make_orders(fills, reset_indices, arena_samples),
            *(r.order for r in planned_repeats),
        )
        script = Commands(orders, _guard_bytes(target.core) if thorough else 0)
        if arena is not None:
            script = replace(script, arena=arena, saved=True)
    job = RunJob(
        name,
        target,
        library,
        header,
        inputs,
        outputs,
        [*samples, *(samples[repeat.sample] for repeat in planned_repeats)],
        run_targets,
        timeout,
        tracing,
        script,
        state_bytes=boundary.arena.size if stateful and sequence else 0,
        # An accelerator's driver is only a stand-in here.
        bounds_stack=bound_stack and can_bound_stack(target.core) and not target.accelerator,
    )
    run = partial(_run_in_sandbox, arena_bytes=boundary.arena.size)
    is_split = has_independent_samples and garbage is None
    job_result = run_in_parts(job, run, on_first_sample) if is_split else run(job)
    # Decode and check the harness's output.
    saved_arena = b""
    if arena is not None:
        job_result, saved_arena = _split_off_arena(job_result, boundary.arena.size)
    answers = _checked_harness_outputs(job_result, job, boundary.arena.size)
    if not thorough:
        return replace(_result(job_result, job, answers, len(samples)), arena=saved_arena)
    result = _result(job_result, job, answers, min(len(samples), repeats.FIRST))
    for answer in answers:
        tensors = (*boundary.inputs, *boundary.outputs)
        repeats.check_memory(answer, tensors, boundary.arena.size, result.machine)
    repeats.check_repeats(result.outputs, planned_repeats, boundary.outputs, result.machine)
    return replace(
        result, outputs=result.outputs[: len(samples)], costs=result.costs[: len(samples)]
    )


def _run_in_sandbox(job: RunJob, arena_bytes: int) -> JobResult:
    return call_shared(
        link_and_run,
        job,
        tools=_tool_versions(job),
        step=WorkKind.SIMULATE,
        what="running the module",
        min_seconds=job.timeout + _LINK_SECONDS,
        hears=make_input_counter(_list_output_ends(job, arena_bytes)),
    )


def _make_orders(
    fills: Sequence[int], resets: Collection[int], shown_samples: Collection[int]
) -> list[int]:
    """Return the harness's order for each sample, with its fill. The first needs no reset."""
    resets = set(resets) - {0}
    shown_samples = set(shown_samples)
    return [
        RESET * (n in resets) | SHOW * (n in shown_samples) | fill for n, fill in enumerate(fills)
    ]


def can_show_arena(target: CapabilityClass) -> bool:
    """Return whether the harness for `target` can write out a module's arena during a run."""
    own_harness = family_of(target.core) in (CoreFamily.WASM, CoreFamily.AVR, CoreFamily.MSP430)
    return not (own_harness or target.accelerator or target.vendor_chip)


def can_resume(manifest: ModuleManifest) -> bool:
    """Return whether a module's long run can be split, by saving and restoring its arena.

    Our compiler keeps all state in the arena, and no addresses. Others do not promise that.
    """
    is_own_compiler = manifest.compiler.name in (NATIVE, "cmsis-nn")
    return is_own_compiler and can_show_arena(manifest.target) and not manifest.chip


def _split_off_arena(job_result: JobResult, size: int) -> tuple[JobResult, bytes]:
    """Separate the saved arena of `size` bytes from the harness's answer, which it follows."""
    if len(job_result.parts) != 1 or len(job_result.parts[0].stream) < size:
        raise RunFailed(
            "the harness ended before it had saved the module's arena. Please report this bug"
        )
    (part,) = job_result.parts
    end = len(part.stream) - size
    return replace(job_result, parts=(replace(part, stream=part.stream[:end]),)), part.stream[end:]


def _guard_bytes(core: Core) -> int:
    return _SMALL_GUARD if record_of(core).small else _GUARD


def _tool_versions(job: RunJob) -> list[str]:
    """Return the versions of the toolchain and the simulators that may link and run `job`."""
    linker = toolchain_for(job.run_targets[0].target.core).version()
    return [
        linker,
        *(_machine_names(run_target.where, job.target)[1] for run_target in job.run_targets),
    ]


def link_and_run(job: RunJob) -> JobResult:
    """Link a module with the test harness and run it in its simulator; runs in the sandbox."""
    if job.target.core.hosted:
        return host.run_on_host(job)
    if family_of(job.target.core) is CoreFamily.AVR:
        return simavr.run_in_simavr(job)
    if family_of(job.target.core) is CoreFamily.MSP430:
        return mspdebug.run_in_mspdebug(job)
    return bare_metal.run_on_machine(job)


def _make_trace_request(
    run_target: RunTarget, layers: tuple[CompiledLayer, ...], cache: Path | None
) -> TraceRequest | None:
    """Return what is needed to trace `layers` on `run_target`; None if it cannot be traced."""
    if not isinstance(run_target.where, Machine):
        return None
    if run_target.where.emulator == UNICORN:
        return TraceRequest(b"", layers)
    if not can_disassemble(run_target.target.core):
        return None
    plugin = get_trace_plugin(bare_metal.version(run_target.where), cache)
    return None if plugin is None else TraceRequest(plugin, layers)


def _run_targets(target: CapabilityClass, cache: Path | None) -> Iterator[RunTarget]:
    """Yield the simulated or native machines that can run `target`'s code, closest first.

    Raises:
        CannotSimulate: there are none.
    """
    if target.core.hosted:
        yield host.build_target(target, cache)
        return
    if family_of(target.core) is CoreFamily.MSP430:
        yield RunTarget(None, target, _build_harness(target, mspdebug.SOURCES, (), cache))
        return
    machines = machines_for(target)
    if not machines:
        raise CannotSimulate(
            f"no simulated machine runs code for {target.cpu or target.core.value}. Test the "
            "module on your board"
        )
    for machine in machines:
        if isinstance(machine, Chip):
            chip_target = target.model_copy(update={"cpu": machine.built_for})
            defines = () if machine.built_for == machine.cpu else simavr.STAND_IN_REGISTERS
            yield RunTarget(
                machine, chip_target, _build_harness(chip_target, simavr.SOURCES, defines, cache)
            )
        else:
            parts = _build_harness(
                target, bare_metal.sources(machine), machine.clock.defines, cache
            )
            yield RunTarget(machine, target, parts, bare_metal.get_library(machine, target, cache))


def _add_runtime(run_target: RunTarget, library: bytes, cache: Path | None) -> RunTarget:
    """Return `run_target` with the objects of zig's runtime that module and harness need."""
    runtime = zig_runtime.objects_for(
        [library, *run_target.parts.values()], run_target.target, cache
    )
    return replace(run_target, parts=run_target.parts | runtime)


def _build_harness(
    target: CapabilityClass, sources: Sequence[str], defines: Sequence[str], cache: Path | None
) -> dict[str, bytes]:
    paths = [*startup_sources(target.core), *(HARNESS_DIR / name for name in sources)]
    if target.accelerator in ETHOS_U:
        paths.append(HARNESS_DIR / "ethos_u_driver.c")
    return firmware_objects(paths, target, defines=defines, cache=cache)


def _checked_harness_outputs(
    job_result: JobResult, job: RunJob, arena_bytes: int
) -> list[HarnessOutput]:
    """Return the harness's answers in `job_result`, after checking them.

    Raises:
        RunFailed: a stream is incomplete, or its content is impossible.
    """
    if not 0 <= job_result.run_target_index < len(job.run_targets):
        raise RunFailed("the module was run on an unknown machine. Please report this bug")
    if sum(part.samples for part in job_result.parts) != len(job.samples):
        raise RunFailed("the module was run on the wrong samples. Please report this bug")
    arena_sizes = iter(_list_shown_bytes(job, arena_bytes))
    return [_decode_harness_output(part, job, arena_sizes) for part in job_result.parts]


def _list_shown_bytes(job: RunJob, arena_bytes: int) -> list[int]:
    """Return for each sample the bytes of the arena that the harness writes out after it."""
    orders = job.script.orders if job.script else [0] * len(job.samples)
    return [arena_bytes if order & SHOW else 0 for order in orders]


def _list_output_ends(job: RunJob, arena_bytes: int) -> list[int]:
    """Return the size of the harness's output after each sample."""
    tensors = len(job.inputs) + len(job.outputs) if job.script else None
    arena_sizes = _list_shown_bytes(job, arena_bytes)
    return harness_streams.list_boundaries(job.outputs, tensors, arena_sizes)[1:]


def _result(
    job_result: JobResult, job: RunJob, answers: Sequence[HarnessOutput], measured: int
) -> RunResult:
    """Build a run's result: all outputs, and instructions and stack of the first samples."""
    used_machine = job.run_targets[job_result.run_target_index].where
    has_counts = job.run_targets[0].counter or family_of(job.target.core) is CoreFamily.MSP430
    counts = job_result.instructions if has_counts else ()
    if isinstance(used_machine, Machine):
        counts = tuple(
            n
            for answer in answers
            for n in bare_metal.instruction_counts(answer, used_machine.clock)
        )
    if min(counts, default=0) < 0:
        raise RunFailed(
            "the harness has counted fewer instructions than an empty call takes. "
            "Please report this bug"
        )
    costs = counts or job_result.cycles
    counts = counts[:measured]
    machine, simulator = _machine_names(used_machine, job.target)
    level = Level.MEASURED if machine in NATIVE_MACHINES else Level.SIMULATED
    if job.target.accelerator == GPU:
        machine = GPU_STAND_IN
        level = Level.HOST
    if job.run_targets[job_result.run_target_index].target.core is not job.target.core:
        machine = OTHER_CORE
        level = Level.ESTIMATED
    return RunResult(
        outputs=tuple(outputs for answer in answers for outputs in answer.outputs),
        instructions=max(counts, default=None),
        instructions_by_sample=counts,
        stack_bytes=_max_stack_bytes(answers, measured),
        machine=machine,
        simulator=simulator,
        level=level,
        work=job_result.work,
        costs=costs,
        arenas=tuple(arena for answer in answers for arena in answer.arenas),
        sample_work=job_result.sample_work,
        stack=_check_stack_bound(answers, job_result.stack_bound),
    )


def _machine_names(machine: Machine | Chip | None, target: CapabilityClass) -> tuple[str, str]:
    """Return the names of the machine that runs a module, and of its simulator."""
    if family_of(target.core) is CoreFamily.MSP430:
        return mspdebug.MACHINE, mspdebug.SIMULATOR
    if machine is None:
        return host.identify(target.core)
    if target.accelerator in ETHOS_U and isinstance(machine, Machine):
        simulator = f"tinymlaas's interpreter of command streams and {bare_metal.version(machine)}"
        return f"{machine.name}+{target.accelerator}", simulator
    return machine.name, SIMAVR if isinstance(machine, Chip) else bare_metal.version(machine)


def _decode_harness_output(
    part: HarnessRun, job: RunJob, arena_sizes: Iterator[int]
) -> HarnessOutput:
    """Decode one execution of the harness, and consume its samples' entries of `arena_sizes`."""
    if part.samples < 0:
        raise RunFailed("the module was run on the wrong samples. Please report this bug")
    tensors = len(job.inputs) + len(job.outputs) if job.script else None
    try:
        sizes = list(islice(arena_sizes, part.samples))
        return harness_streams.decode(part.stream, part.samples, job.outputs, tensors, sizes)
    except harness_streams.BrokenStream as error:
        raise RunFailed(
            f"the harness ended early, after {error} of its answer. Please report this bug"
        ) from None


def _check_stack_bound(answers: Sequence[HarnessOutput], bound: int | None) -> StackUse | None:
    """Return the stack of all calls, with the computed `bound` unless a call has exceeded it."""
    deepest = _max_stack_bytes(answers, None)
    if deepest is None:
        return None
    holds = bound is not None and all(
        depth <= max(bound, answer.empty.stack)  # reading the clock takes some stack too
        for answer in answers
        for depth in (answer.init.stack - _INIT_CALLER_BYTES, *(m.stack for m in answer.samples))
    )
    return StackUse(deepest, bound if holds else None)


def _max_stack_bytes(answers: Sequence[HarnessOutput], samples: int | None) -> int | None:
    """Return the deepest stack of init and the first `samples`; None if it cannot be measured."""
    depths = [m.stack for answer in answers for m in answer.samples][:samples]
    depths += [answer.init.stack for answer in answers]
    return None if harness_streams.STACK_UNKNOWN in depths else max(depths, default=None)
