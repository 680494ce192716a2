"""Runs AVR code in simavr.

QEMU's AVR is no alternative: it hangs on a skipped RET (7.2, target/avr/translate.c), which
libgcc's 16-bit multiplication has. Instructions are not counted: simavr counts cycles, exactly.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import dropwhile
from pathlib import Path

from tinymlaas.contract.module.timing import ModuleWork, Work
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.firmware import LinkOverflow
from tinymlaas.module.toolchain.library_job import compile_source
from tinymlaas.module.verify.avr_chips import Chip, simavr_path
from tinymlaas.module.verify.harness_streams import Commands, Sample
from tinymlaas.module.verify.machines import CannotSimulate
from tinymlaas.module.verify.run_job import (
    HARNESS_DIR,
    NO_STACK,
    HarnessRun,
    JobResult,
    RunFailed,
    RunFolder,
    RunJob,
    StackTooDeep,
)
from tinymlaas.module.verify.run_progress import make_text_size_printer
from tinymlaas.system import tools

SOURCES = ("harness_streams.c", "measure.c", "port_simavr.c", "ticks_simavr.c")
STAND_IN_REGISTERS = ("CONSOLE=_SFR_MEM8(0x3e)", "MARK=_SFR_MEM8(0x4a)")
"""GPIOR0 and GPIOR1 of the ATmega88 and 1280, for a harness that is built for another chip."""
_FREQUENCY = "1000000"  # a cycle is a microsecond, which every version's trace resolves
_MARKS = "marks.vcd"  # as in harness/ticks_simavr.c
# The harness writes to a register before and after each call. simavr logs each such *mark*, with
# its time and value, in the format VCD (Value Change Dump).
_TIMESCALE = re.compile(r"\$timescale (\d+)([nu])s")
_MARK = re.compile(r"^#(\d+)\nb([01]{8}) ", re.MULTILINE)
# The stack that the linker keeps free; the run measures whether it is enough. That can miss a
# frame which leaves bytes unwritten, so only the largest chips are tried with so little.
_MIN_STACK = 128
_SAFE_STACK = 256
_LARGE_RAM = 8 << 10
_DATA_SPACE = 0x80_0000  # where the linker puts address 0 of the RAM
_CRASHED = "avr_gdb_init"  # printed after a crash, before it waits for a debugger forever
# A line of the harness: D has data in hexadecimal, and E ends the run, with any error message.
_LINE = re.compile(r"O:([DE])([^\x1b\n]*)")
_DATA_LINE = re.compile(r"O:D([0-9a-f]*)")


def run_in_simavr(job: RunJob) -> JobResult:
    """Run `job` on its own chip, or on one with the same instruction set and more memory.

    Runs in the sandbox.

    Raises:
        CannotSimulate: no chip has enough memory.
        RunFailed: the module crashed, reported an error or did not end in time.
    """
    chips = [
        run_target.where for run_target in job.run_targets if isinstance(run_target.where, Chip)
    ]
    for number, chip in enumerate(chips):
        try:
            bench = RunFolder.of(job, number)
            runs = [(part, _read_sample_cycles(bench)) for part in _run_in_batches(bench, chip)]
        except LinkOverflow:
            continue
        except StackTooDeep:
            # On a small chip, the harness may have taken the RAM that the stack lacks.
            if chip is chips[-1] and chip.ram >= _LARGE_RAM:
                raise
            continue
        cycles = tuple(count for _, batch_cycles in runs for count in batch_cycles)
        work = ModuleWork(total=Work(cycles=cycles[0])) if runs[0][1] else None
        return JobResult(number, tuple(part for part, _ in runs), work, cycles=cycles)
    names = " and ".join(chip.cpu for chip in chips)
    raise CannotSimulate(
        f"with the test harness, the module is too large for {names}. Test the module on your board"
    )


def _run_in_batches(bench: RunFolder, chip: Chip) -> Iterator[HarnessRun]:
    """Run the samples, which are in flash beside the program, in as many runs as necessary.

    A module with state takes its arena along from one run to the next.
    """
    job = bench.job
    total = len(job.samples)
    begin = 0
    count = total
    arena = b""
    while True:
        end = min(begin + count, total)
        # The bytes of the arena that the harness appends to its output, for the next run.
        saved = job.state_bytes if end < total else 0
        script = job.script and replace(
            job.script, orders=job.script.orders[begin:end], arena=arena, saved=bool(saved)
        )
        try:
            program = _link(bench, chip, job.samples[begin:end], script)
        except LinkOverflow:
            if end - begin <= 1:
                raise
            count = (end - begin + 1) // 2
            continue
        stream = _run(bench, chip, program, earlier_inputs=begin)
        cut = len(stream) - saved
        yield HarnessRun(end - begin, stream[:cut])
        if end == total:
            return
        begin = end
        arena = stream[cut:]


def _read_sample_cycles(bench: RunFolder) -> list[int]:
    """Return the cycles of each sample of the last run, without the cost of counting.

    The clock is read before and after two empty calls, init, and each sample.
    """
    path = bench.folder / _MARKS
    text = path.read_text(errors="replace") if path.exists() else ""
    scale = _TIMESCALE.search(text)
    # Skip what simavr has logged before the mark with the value 1.
    marks = dropwhile(lambda mark: int(mark[1], 2) != 1, _MARK.findall(text))
    times = [int(time) for time, _ in marks]
    calls = [after - before for before, after in zip(times[::2], times[1::2], strict=False)]
    if scale is None:
        return []
    # The second call is an empty one, and its time is the overhead. Samples begin at the fourth.
    ticks = (max(0, duration - calls[1]) * int(scale[1]) for duration in calls[3:])
    return [round(tick_count / 1000) if scale[2] == "n" else tick_count for tick_count in ticks]


def _link(bench: RunFolder, chip: Chip, samples: Sequence[Sample], script: Commands | None) -> Path:
    """Link a program for the memories of `chip`, with `samples` and `script` in its flash."""
    bench.write_inputs(samples, script)
    target = bench.module.target
    toolchain = toolchain_for(target.core)
    inputs = "inputs.o"
    source = HARNESS_DIR / "inputs_avr.S"
    flags = (*toolchain.cflags(target), "-Wa,-I.")
    compile_source(toolchain, flags, str(source), inputs, bench.folder)
    stack = _MIN_STACK if chip.ram >= _LARGE_RAM else _SAFE_STACK
    extra = (
        # The section .mmcu has settings for simavr. It is kept, and put outside the chip's memory.
        "-Wl,--undefined=_mmcu,--undefined=tinymlaas_marks,--section-start=.mmcu=0x910000",
        "-Wl,--defsym=tinymlaas_stack_limit=__heap_start",
        f"-Wl,--defsym=__TEXT_REGION_LENGTH__={chip.flash}",
        f"-Wl,--defsym=__DATA_REGION_LENGTH__={chip.ram - stack}",
        # The start-up code may be that of a chip with another RAM.
        f"-Wl,--defsym=__DATA_REGION_ORIGIN__={_DATA_SPACE + chip.ram_start:#x}",
        f"-Wl,--section-start=.data={_DATA_SPACE + chip.ram_start:#x}",
        f"-Wl,--defsym=__stack={chip.ram_start + chip.ram - 1:#x}",
    )
    return bench.link(extra=extra, objects=[inputs])


def _run(bench: RunFolder, chip: Chip, program: Path, *, earlier_inputs: int) -> bytes:
    """Run `program` in simavr, and return the bytes that the harness has printed as data."""
    printed = bench.folder / "simavr.txt"

    def crashed() -> bool:
        return _CRASHED in printed.read_text(encoding="utf-8", errors="replace")

    # Without stdbuf its messages would stay in a buffer while it waits.
    stdbuf = tools.require("stdbuf", "coreutils")
    command = [stdbuf, "-oL", simavr_path(), "-m", chip.cpu, "-f", _FREQUENCY, program.name]
    progress = make_text_size_printer(printed, _DATA_LINE, earlier_inputs)
    printed.write_text("", encoding="utf-8")
    progress()  # a short batch may end before it is first looked at
    bench.run_command(
        command, chip.name, output=printed, is_finished=crashed, simulated=True, progress=progress
    )
    text = printed.read_text(encoding="utf-8", errors="replace")
    lines = _LINE.findall(text)
    if not lines or lines[-1][0] != "E":
        raise RunFailed(
            f"the module crashed on {chip.name}: a jump out of the program or an unknown "
            "instruction. Compile the model with another --compiler, and please report this"
        )
    reason = lines[-1][1].strip()
    if reason:
        error = StackTooDeep if reason.startswith(NO_STACK) else RunFailed
        raise error(f"the module failed on {chip.name}: {reason}")
    return bytes.fromhex("".join(line for kind, line in lines if kind == "D"))
