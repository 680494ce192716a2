"""Runs MSP430 code in mspdebug's simulator: the 16-bit CPU, with memory at every address.

The test harness stops at a breakpoint whenever it needs input or a reading of the instruction
counter. A script of mspdebug's commands, written beforehand, serves each of these stops.
"""

from __future__ import annotations

import random
import re
from collections.abc import Iterable, Iterator
from itertools import pairwise
from statistics import fmean

from tinymlaas.contract.device import MemoryKind, MemoryRegion
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.timing import ModuleWork, Work
from tinymlaas.module.toolchain import linker_scripts
from tinymlaas.module.toolchain.firmware import CannotLink, LinkOverflow
from tinymlaas.module.verify import harness_streams
from tinymlaas.module.verify.cycles import msp430
from tinymlaas.module.verify.machines import CannotSimulate
from tinymlaas.module.verify.run_job import HarnessRun, JobResult, RunFailed, RunFolder, RunJob
from tinymlaas.module.verify.run_progress import make_text_size_printer
from tinymlaas.system import tools
from tinymlaas.targets.msp430_multiplier import CLASSIC_ADDRESS, multiplier_address

SIMULATOR = "mspdebug"
MACHINE = "mspdebug-msp430"
SOURCES = ("harness_streams.c", "measure.c", "port_mspdebug.c")
_PIECE_BYTES = 256  # bytes of input at a time, as in harness/port_mspdebug.c
_RAM = MemoryRegion(name="ram", kind=MemoryKind.RAM, origin=0x200, length=0x3000)
_FLASH = MemoryRegion(name="flash", kind=MemoryKind.FLASH, origin=0x3200, length=0xCE00)
# mspdebug's commands before each run. They add a console, a hardware multiplier and a counter of
# instructions, load the program, set the program counter (register 0), and set the breakpoint at
# which the harness stops for input or for a reading of the counter.
_START = (
    "simio add console out",
    "simio add hwmult multiplier",
    "simio add tracer clock",
    "prog firmware.elf",
    "set 0 reset_handler",
    "setbreak port_stop",
)
_CLOCK = "simio info clock"
_CALL = ("run", _CLOCK) * 2  # one measured call, with the counter read before and after it
_DATA_LINE = re.compile(r"^data: ((?:[0-9a-f]{2})*)$", re.MULTILINE)
_FIRST_INFERENCE = 3  # among the calls: after two empty ones, and init
_SAMPLED_INSTRUCTIONS = 4096  # this many give the mean cycles of an instruction to about 1%
# After a step, mspdebug prints the registers, a label, and the next instructions.
_NEXT_WORD = re.compile(r"\(R15: .*\n\S.*:\n +[0-9a-f]+: ([0-9a-f]{2}) ([0-9a-f]{2})")
# A MAC takes about 1,400 instructions in floats and 260 in int8. With the golden inputs, these
# many keep the simulator busy for two minutes.
_MAX_FLOAT_MACS = 150_000
_MAX_INT8_MACS = 800_000


def check_duration(summary: ModelSummary) -> None:
    """Refuse a model that would not end within the time limit of a run.

    Raises:
        CannotSimulate: it has too many MACs.
    """
    integer = any(use.dtype in ("int8", "uint8") for use in summary.operators)
    if summary.macs > (max_macs := _MAX_INT8_MACS if integer else _MAX_FLOAT_MACS):
        raise CannotSimulate(
            f"{SIMULATOR} is too slow for {summary.macs:,} MACs; the limit is {max_macs:,}. To "
            "have it run here, make the model smaller"
        )


def run_in_mspdebug(job: RunJob) -> JobResult:
    """Run an MSP430 module on its samples in mspdebug's simulator; runs in the sandbox.

    Raises:
        CannotSimulate: the module and the harness do not fit 16-bit addresses.
        RunFailed: the module crashed, reported an error or did not end in time.
    """
    bench = RunFolder.of(job, 0)
    placement = linker_scripts.Placement(_FLASH, _FLASH, _RAM, _RAM)
    # mspdebug has its multiplier only at the classic address; see nn_msp430.h of the kernels.
    offset = CLASSIC_ADDRESS - (multiplier_address(job.target.cpu) or CLASSIC_ADDRESS)
    linker_flags = (f"--defsym=tinymlaas_multiplier_offset={offset}",)
    try:
        bench.link(linker_scripts.render(placement, job.name, stack_bytes=2048), linker_flags)
    except CannotLink as error:
        raise CannotSimulate(*error.reasons) from None
    except LinkOverflow:
        raise CannotSimulate(
            f"the module is too large for {MACHINE}. Test the module on your board"
        ) from None
    text = _simulate(bench, (*_mspdebug_commands(job), "run"))
    end = re.search(r"^end: (.*)", text, re.MULTILINE)
    if end is None:
        raise RunFailed(
            f"the module crashed on {MACHINE}: a jump out of the program or an unknown "
            "instruction. Compile the model with another --compiler, and please report this"
        )
    if end[1]:
        raise RunFailed(
            f"the module failed on {MACHINE}: {end[1]}. Compile the model with another --compiler, "
            "and please report this"
        )
    stream = bytes.fromhex("".join(_DATA_LINE.findall(text)))
    marks = [int(count) for count in re.findall(r"^Instruction count: (\d+)", text, re.MULTILINE)]
    calls = [after - before for before, after in zip(marks[::2], marks[1::2], strict=False)]
    # The second call is an empty one, and its count is the overhead.
    counts = tuple(count - calls[1] for count in calls[_FIRST_INFERENCE:])
    work = _estimate_cycles(bench, counts[0]) if counts and counts[0] > 0 else None
    return JobResult(0, (HarnessRun(len(job.samples), stream),), work, instructions=counts)


def _simulate(bench: RunFolder, commands: Iterable[str]) -> str:
    """Run mspdebug with `commands` after the usual first ones, and return what it prints."""
    (bench.folder / "commands").write_text("\n".join((*_START, *commands, "")), newline="\n")
    printed = bench.folder / "mspdebug.txt"
    printed.unlink(missing_ok=True)
    command = [tools.require(SIMULATOR, SIMULATOR), "-q", "-n", "sim", "read commands"]
    progress = make_text_size_printer(printed, _DATA_LINE)
    bench.run_command(command, MACHINE, output=printed, simulated=True, progress=progress)
    return printed.read_text(encoding="utf-8", errors="replace")


def _estimate_cycles(bench: RunFolder, instructions: int) -> ModuleWork | None:
    """Estimate an MSP430 inference's cycles from a random sample of executed instructions.

    mspdebug's own cycles are wrong (5 for a loop of `dec` and `jnz`, which takes 3), and it is
    too slow to print every instruction.
    """
    commands = list(_mspdebug_commands(bench.job))
    # Replay the run up to the counter's reading before the first inference. Then step from one
    # random instruction to the next, and price the one at each stop.
    begin = [index for index, command in enumerate(commands) if command == _CLOCK][
        2 * _FIRST_INFERENCE
    ]
    generator = random.Random(0)  # noqa: S311 - no secret
    points = sorted(
        generator.sample(range(1, instructions + 1), min(instructions, _SAMPLED_INSTRUCTIONS))
    )
    steps = (f"step {after - before}" for before, after in pairwise((0, *points)))
    text = _simulate(bench, (*commands[: begin + 1], *steps)).rpartition("Instruction count")[2]
    sampled_cycles = [
        msp430.count_cycles(int(high + low, 16)) for low, high in _NEXT_WORD.findall(text)
    ]
    if len(sampled_cycles) != len(points):
        return None
    cycles = round(instructions * fmean(sampled_cycles))
    return ModuleWork(total=Work(cycles=cycles, instructions=instructions))


def _mspdebug_commands(job: RunJob) -> Iterator[str]:
    """Yield the mspdebug commands that feed the harness and read the clock at each stop."""
    loaded_bytes = needed_bytes = 0
    stream = harness_streams.encode(job.samples, job.inputs, job.outputs, job.script)
    script_bytes = 4 if job.script else 0  # the guard's size, and each sample's order
    # Each pair is the bytes that the harness reads next, and the calls that it then measures. A
    # sample has its inputs, each after its size, then one call, then the sizes of its outputs. The
    # stream's header has 12 bytes.
    sample = [
        (script_bytes + sum(4 + spec.nbytes for spec in job.inputs), 1),
        (4 * len(job.outputs), 0),
    ]
    for size, calls in [(12 + script_bytes, _FIRST_INFERENCE), *sample * len(job.samples)]:
        needed_bytes += size
        while loaded_bytes < needed_bytes:
            yield from (
                "run",
                f"mw port_piece {stream[loaded_bytes : loaded_bytes + _PIECE_BYTES].hex(' ')}",
            )
            loaded_bytes += _PIECE_BYTES
        yield from _CALL * calls
