"""Runs a module on a simulated machine, in QEMU or Unicorn, with semihosting for its data.

A job's `run_targets` are the machines that may run it, the most similar to the target first.
`bench` is the folder in which the module is linked and run for one of them.
"""

from __future__ import annotations

import contextlib
import re
from dataclasses import replace
from pathlib import Path

from tinymlaas.contract.accelerators import ETHOS_U
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.module.toolchain import elf_image, linker_scripts
from tinymlaas.module.toolchain.firmware import FIRMWARE, LinkOverflow
from tinymlaas.module.toolchain.listing import read_listing
from tinymlaas.module.toolchain.stack_bound import bound_stack
from tinymlaas.module.verify.cycles.plugin import get_unicorn_hooks, get_vector_plugin
from tinymlaas.module.verify.cycles.trace import Trace
from tinymlaas.module.verify.harness_streams import HarnessOutput
from tinymlaas.module.verify.machines import CannotSimulate
from tinymlaas.module.verify.run_job import (
    HARNESS_DIR,
    NO_STACK,
    JobResult,
    RunFailed,
    RunFolder,
    RunJob,
    StackTooDeep,
)
from tinymlaas.module.verify.simulators import qemu, unicorn
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.machines import InstructionClock, Machine
from tinymlaas.targets.simulator_choice import UNICORN, unicorn_version

# The harness's message after a fault, with the address at which it happened.
_FAULT = re.compile(r"(?:HardFault|trap): [^=]*= (0x[0-9a-f]+)")


def sources(machine: Machine) -> tuple[str, ...]:
    """Return the names of the test harness's source files for `machine`."""
    return (
        "harness_streams.c",
        "measure.c",
        "port_semihost.c",
        "faults.c",
        machine.clock.source,
        *machine.support,
    )


def get_library(machine: Machine, target: CapabilityClass, cache: Path | None) -> bytes | None:
    """Return the library that `machine` loads in every run of code for `target`, if there is one.

    That is Unicorn's hooks, or a plugin for QEMU that executes vector instructions and can trace.
    Without a C compiler for the host, the harness executes those itself, which is slower.

    Raises:
        ToolchainError: the compiler failed, or Unicorn needs one.
    """
    if machine.emulator == UNICORN:
        return get_unicorn_hooks(cache)
    record = record_of(target.core)
    is_plain_esp32 = record.family is CoreFamily.XTENSA and not record.without_pie
    if machine.vector_unit is None or is_plain_esp32:
        return None
    return get_vector_plugin(qemu.version(machine), HARNESS_DIR / machine.vector_unit.model, cache)


def run_on_machine(job: RunJob) -> JobResult:
    """Run `job` on the most similar machine with enough memory, inside the sandbox.

    Raises:
        CannotSimulate: no machine has enough memory.
        RunFailed: the module crashed, reported an error or did not end in time.
        StackTooDeep: it needs more stack than the largest machine has.
    """
    machines = [p.where for p in job.run_targets if isinstance(p.where, Machine)]
    for number, machine in enumerate(machines):
        bench = RunFolder.of(job, number)
        bench.write_inputs(job.samples, job.script)
        try:
            with _emulate_npu_if_needed(bench):
                trace = _run_program(bench, number, machine)
        except LinkOverflow:
            continue
        except StackTooDeep:
            # the depth is known only now; a larger machine may have enough memory
            if machine is machines[-1]:
                raise
        else:
            if trace is not None and job.tracing and job.tracing.calls > 1:
                return replace(bench.read_result(number), sample_work=trace.read_sample_work())
            result = bench.read_result(number, trace.read_layer_cycles() if trace else None)
            if job.bounds_stack:
                result = replace(result, stack_bound=_bound_stack(bench, trace))
            return result
    raise CannotSimulate(
        f"the module is too large for {' and '.join(machine.name for machine in machines)}. "
        "Test the module on your board"
    )


def _bound_stack(bench: RunFolder, trace: Trace | None) -> int | None:
    """Return a bound on the module's stack, derived from its code; None if there is none."""
    core = bench.job.target.core
    listing = trace.listing if trace else read_listing(bench.folder / FIRMWARE, core)
    entries = [f"{bench.job.name}_{suffix}" for suffix in ("init", "reset", "invoke")]
    return bound_stack(listing, core, entries)


def _emulate_npu_if_needed(bench: RunFolder) -> contextlib.AbstractContextManager[None]:
    accelerator = bench.job.target.accelerator
    if accelerator not in ETHOS_U:
        return contextlib.nullcontext()
    from tinymlaas.module.verify.ethos_u.bridge import emulate_npu

    return emulate_npu(accelerator, bench.folder)


def _link_for_machine(bench: RunFolder, machine: Machine) -> Path:
    name = bench.job.name
    stack_bytes = machine.stack_bytes
    return bench.link(
        linker_scripts.render(
            linker_scripts.Placement.for_machine(machine), name, stack_bytes=stack_bytes
        )
    )


def _run_program(bench: RunFolder, run_target_index: int, machine: Machine) -> Trace | None:
    """Link and run the module on `machine`, one of the job's run targets; return any trace."""
    job = bench.job
    program = _link_for_machine(bench, machine)
    entry = f"{job.name}_invoke"
    in_unicorn = machine.emulator == UNICORN
    trace = None
    if job.tracing:
        trace = Trace(job.tracing, program, job.target.core, entry, with_capstone=in_unicorn)
    library = job.run_targets[run_target_index].counter or b""
    done = (unicorn if in_unicorn else qemu).run_program(bench, machine, program, library, trace)
    if done.returncode != 0:
        lines = [line for line in done.stderr.splitlines() if line and "warning:" not in line]
        line = lines[0] if lines else f"exit status {done.returncode}, no message"
        error = StackTooDeep if line.startswith(NO_STACK) else RunFailed
        raise error(f"the module failed on {machine.name}: {line}{_crashed_function(line, bench)}")
    return trace


def _crashed_function(line: str, bench: RunFolder) -> str:
    """Return the name of the function that crashed, by the harness's first message."""
    fault = _FAULT.match(line)
    if fault is None:
        return ""
    name = elf_image.function_at(bench.folder / FIRMWARE, int(fault.group(1), 16))
    return f" (in {name})" if name else " (at an address with no code)"


def instruction_counts(answer: HarnessOutput, clock: InstructionClock) -> tuple[int, ...]:
    """Return the instructions of each sample, without the cost of counting."""
    empty = clock.count_instructions(answer.empty.fine, answer.empty.coarse)
    return tuple(clock.count_instructions(m.fine, m.coarse) - empty for m in answer.samples)


def version(machine: Machine) -> str:
    """Return the name and version of the simulator of `machine`."""
    return unicorn_version() if machine.emulator == UNICORN else qemu.version(machine)
