"""Runs a module in a process: natively, under qemu-user, which counts instructions, or in Node.

A core's `runner` is the program that runs its code, and is None if that runs natively. A `bench` is
the folder in which the module is linked with the test harness and run.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.module.toolchain import webassembly
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.firmware import firmware_objects
from tinymlaas.module.verify import harness_streams
from tinymlaas.module.verify.cycles.plugin import get_trace_plugin
from tinymlaas.module.verify.run_job import (
    HARNESS_DIR,
    JobResult,
    RunFailed,
    RunFolder,
    RunJob,
    RunTarget,
)
from tinymlaas.system import tool_versions, tools
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of

HOST = "host"
SOURCES = ("harness_streams.c", "port_host.c")
STOPWATCH = "stopwatch"
"""The file that has the harness repeat and time each inference."""
# In `time_interleaved`, each module gets this many turns of this length.
_ROUNDS = 4
_TURN_MICROSECONDS = 2000
_PROFILE_MICROSECONDS = 500_000
_CALLS_BEFORE = 3  # the harness measures two empty calls and init before the samples


def build_target(
    target: CapabilityClass, cache: Path | None, *, count_instructions: bool = True
) -> RunTarget:
    """Build the test harness for a hosted `target`; qemu-user can also count instructions."""
    if family_of(target.core) is CoreFamily.WASM:
        return RunTarget(None, target, {})
    parts = firmware_objects([HARNESS_DIR / name for name in SOURCES], target, cache=cache)
    counter = None
    if (
        count_instructions
        and record_of(target.core).runner
        and "-plugin" in _query(target.core, "--help")
    ):
        counter = get_trace_plugin(identify(target.core)[1], cache, HARNESS_DIR / "count_plugin.c")
    return RunTarget(None, target, parts, counter)


def identify(core: Core) -> tuple[str, str]:
    """Return the name of what runs code for `core`, and its version."""
    runner = record_of(core).runner
    if runner is None:
        return HOST, toolchain_for(core).version()
    return runner, _query(core, "--version").partition("\n")[0]


def _runner_path(core: Core) -> str:
    return tools.require(record_of(core).runner or "", toolchain_for(core).packages)


def _query(core: Core, option: str) -> str:
    """Return what the core's runner prints when it is called with `option`."""
    runner = _runner_path(core)
    return tool_versions.read_once(
        runner, lambda: tools.run([runner, option], Path("/"), 30.0).stdout, option
    )


def _prepare_run(job: RunJob) -> tuple[RunFolder, list[str]]:
    """Link `job` and write its samples; return the command that runs it. Runs in the sandbox."""
    bench = RunFolder.of(job, 0)
    core = job.target.core
    bench.write_inputs(job.samples, job.script)
    if family_of(core) is CoreFamily.WASM:
        webassembly.link(bench.module, bench.folder)
        # Without V8's baseline compiler the first inference is as fast as later ones.
        harness = str(HARNESS_DIR / "harness_node.mjs")
        return bench, [_runner_path(core), "--no-liftoff", harness, job.name]
    if record_of(core).runner is None:
        return bench, [f"./{bench.link().name}"]
    command = [_runner_path(core), "-cpu", record_of(core).runner_cpu]
    if counter := job.run_targets[0].counter:
        (bench.folder / "count.so").write_bytes(counter)
        command += ["-plugin", "./count.so"]
    return bench, [*command, bench.link(extra=["-static"]).name]


def _run_harness(bench: RunFolder, command: Sequence[str]) -> JobResult:
    """Run the linked test harness with `command`, and return its output.

    Raises:
        RunFailed: the module crashed, reported an error or did not end in time.
    """
    machine_name = record_of(bench.job.target.core).runner or HOST
    done = bench.run_command(command, machine_name)
    if done.returncode != 0:
        raise RunFailed(
            f"the module failed on {machine_name}: {done.stderr}. Compile the model with another "
            "--compiler, and please report this"
        )
    return bench.read_result(0)


def run_on_host(job: RunJob) -> JobResult:
    """Link a module with the harness, and run it as a process; runs in the sandbox."""
    bench, command = _prepare_run(job)
    job_result = _run_harness(bench, command)
    if not job.run_targets[0].counter:
        return job_result
    # The plugin writes the instruction count before and after each call. The second call is an
    # empty one, and its count is the overhead.
    marks = [int(line) for line in (bench.folder / "counts.out").read_text().split()]
    calls = [end - begin for begin, end in zip(marks[::2], marks[1::2], strict=False)]
    return replace(
        job_result, instructions=tuple(count - calls[1] for count in calls[_CALLS_BEFORE:])
    )


def link_static_program(job: RunJob) -> bytes:
    """Return module and harness as a program that needs only Linux. Runs in the sandbox."""
    return RunFolder.of(job, 0).link(extra=["-static", "-s"]).read_bytes()


def time_layer_calls(job: RunJob) -> list[tuple[int, int]]:
    """Run a module that has ``layer_clock.c``; return each layer's calls and least nanoseconds."""
    bench, command = _prepare_run(job)
    (bench.folder / STOPWATCH).write_text(str(_PROFILE_MICROSECONDS), newline="\n")
    _run_harness(bench, command)
    lines = (bench.folder / "layer_times.out").read_text().splitlines()
    return [(int(calls), int(nanoseconds)) for calls, nanoseconds in map(str.split, lines)]


def time_interleaved(jobs: list[RunJob]) -> list[int]:
    """Time several modules in alternation, and return each one's fastest nanoseconds."""
    programs = []
    for number, job in enumerate(jobs):
        Path(str(number)).mkdir()
        with contextlib.chdir(str(number)):
            bench, command = _prepare_run(job)
            (bench.folder / STOPWATCH).write_text(str(_TURN_MICROSECONDS), newline="\n")
            programs.append((replace(bench, folder=bench.folder.resolve()), command))
    fastest = [1 << 62] * len(jobs)
    for _ in range(_ROUNDS):
        for number, (bench, command) in enumerate(programs):
            stream = _run_harness(bench, command).parts[0].stream
            (sample,) = harness_streams.decode(stream, 1, bench.job.outputs).samples
            fastest[number] = min(fastest[number], sample.count)
    return fastest
