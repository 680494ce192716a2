"""Converts an inference's traced work into cycles, time and energy on a specific board.

The timing model adds the waits for memory to the cycles of the core's pipeline:

    cycles = correction × (core's cycles + accelerator's cycles at the core's clock + waits)
    waits = missed lines of the arena × RAM wait states
          + missed jump targets × flash wait states
          + missed lines of code × cycles for a line of code, less what prefetching hides
          + missed lines of constants × cycles for a line of constants

*Work* is the record of a simulated run: its cycles without waits, and its cache misses. A *line* is
the unit in which memory is read. The *arena* is the module's working RAM.

Misses are counted for each cache size in `CACHE_BYTES`, and those of flash interpolated linearly.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass

from tinymlaas.contract.device import DeviceProfile, Timing
from tinymlaas.contract.front_ends.stream import StreamTime
from tinymlaas.contract.module.board_times import BoardTime
from tinymlaas.contract.module.chips import Chip
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.module.timing import (
    CACHE_BYTES,
    LINE_BYTES,
    FirstCall,
    FlashReads,
    SampleWork,
    TimeError,
    Work,
    WorstCase,
)
from tinymlaas.contract.results.report import CandidateReport
from tinymlaas.targets.memory_waits import leaves_out_memory
from tinymlaas.targets.published_times import FLOATS, find_npu_time_error, find_time_error

_NO_WAITING = Timing()
# Indices of the counts of misses.
_NO_CACHE = 0  # all reads miss
_LARGEST_CACHE = -1  # its misses are taken for what is read at least once
_NARROWEST_FLASH = 0  # in `LINE_BYTES`


def with_estimated_time(
    report: CandidateReport, board: DeviceProfile, *, in_floats: bool = False
) -> CandidateReport:
    """Fill in a build report's cycles, time and energy for `board`, from its traced work."""
    if report.cycle_level is Level.MEASURED and report.milliseconds is not None:
        return with_time(report, board, report.milliseconds, Level.MEASURED)
    if report.chip is not None and report.chip.run_by:
        return _time_on_chip(report, report.chip, board)
    if report.work is None:
        return _time_from_instructions(report, board)
    count = estimate_cycles(report.work, board)
    first_call = estimate_first_call(report.work, board, report.sample_work)
    steps = (estimate_cycles(step, board, report.work) for step in report.long_steps)
    report = report.model_copy(
        update={
            "work": None,
            "long_steps": (),
            "longest_step_cycles": max(steps, default=None),
            "worst_case": None,
            "accelerator_jobs": report.work.accelerator_jobs,
            "first_call": first_call,
            "time_error": estimate_time_error(
                report.work, board, in_floats=in_floats or bool(report.emulated)
            ),
            "cycle_level": report.work.level,
            **_describe_cycles(count, board),
        }
    )
    if report.sample_work is not None:
        report = _with_sample_times(report, report.sample_work, board)
    return with_cpu_load(report, report.real_time.hops_per_second) if report.real_time else report


def estimate_worst_cycles(work: SampleWork, board: DeviceProfile) -> int:
    """Estimate the cycles of the slowest sample on `board`."""
    mean = work.mean_factor * estimate_cycles(work.total, board)
    slowest = max(estimate_cycles(sample_work, board, work.total) for sample_work in work.slowest)
    return round(max(mean, work.worst_factor * slowest))


def _with_sample_times(
    report: CandidateReport, work: SampleWork, board: DeviceProfile
) -> CandidateReport:
    """Replace the time of a report's first sample by the mean and the worst of all samples."""
    mean = round(work.mean_factor * estimate_cycles(work.total, board))
    cycles = estimate_worst_cycles(work, board)
    milliseconds = cycles_to_milliseconds(cycles, board)
    worst = WorstCase(
        cycles=cycles, milliseconds=milliseconds, samples=work.samples, given=work.given
    )
    facts = {"sample_work": None, "worst_case": worst, **_describe_cycles(mean, board)}
    if report.longest_step_cycles is not None:
        # Only the first sample is traced by steps. All that the slowest adds may fall into one.
        added = max(cycles - (report.cycles or 0), 0)
        facts["longest_step_cycles"] = report.longest_step_cycles + added
    return report.model_copy(update=facts)


def estimate_time_error(work: Work, board: DeviceProfile, *, in_floats: bool = False) -> TimeError:
    """Return how far to trust the time of `work`.

    An NPU has an error of its own, and a core's error for integers says nothing of a model
    `in_floats`. Nor does it cover a memory whose waits are left out.
    """
    if work.accelerator_cycles:
        error = find_npu_time_error(board.accelerator)
        # Without a timing, the NPU's memories are those of Arm's reference system.
        return TimeError(memory_left_out=True) if error.compared and not board.timing else error
    error = find_time_error(board.core)
    if in_floats and error.compared and FLOATS not in error.arithmetic:
        return TimeError(floats_untested=True)
    if error.compared and leaves_out_memory(work, board):
        return TimeError(memory_left_out=True)
    return error


def estimate_first_call(
    work: Work, board: DeviceProfile, samples: SampleWork | None = None
) -> FirstCall | None:
    """Estimate an inference with empty caches; None if the board has none that saves waits.

    `work` is a first call, as every trace begins with empty caches. With `samples`, the result is
    for the slowest of them.
    """
    timing = board.timing or _NO_WAITING
    has_waits = timing.wait_states or (work.arena_lines and timing.ram_wait_states)
    if not (work.flash and has_waits and (timing.code_cache_bytes or timing.data_cache_bytes)):
        return None
    samples = samples or SampleWork(total=work, slowest=(work,))
    cycles = round(samples.mean_factor * estimate_cycles(samples.total, board))
    for slow_work in samples.slowest:
        warm = round(samples.worst_factor * estimate_cycles(slow_work, board, samples.total))
        cold = _with_first_reads(slow_work, work, samples.total)
        added = wait_cycles(cold, board, cold=True) - wait_cycles(slow_work, board, samples.total)
        cycles = max(cycles, warm + max(added, 0))
    return FirstCall(cycles=cycles, milliseconds=cycles_to_milliseconds(cycles, board))


def _with_first_reads(later: Work, first: Work, total: Work) -> Work:
    """Return the work of a `later` call, with the misses that it would have as the `first`.

    It is taken to run the same code, and to miss as often for each constant that it loads, but no
    more often than all calls in `total`.
    """
    if not (later.flash and first.flash and total.flash):
        return later
    later_loads = later.flash.lines[_NARROWEST_FLASH][_NO_CACHE]
    load_ratio = later_loads / max(first.flash.lines[_NARROWEST_FLASH][_NO_CACHE], 1)
    lines = tuple(
        tuple(
            min(round(load_ratio * first_misses), total_misses)
            for first_misses, total_misses in zip(first_row, total_row, strict=True)
        )
        for first_row, total_row in zip(first.flash.lines, total.flash.lines, strict=True)
    )
    reads = {
        "code_bytes": tuple(map(max, later.flash.code_bytes, first.flash.code_bytes)),
        "jumps": tuple(map(max, later.flash.jumps, first.flash.jumps)),
        "lines": lines,
    }
    flash = first.flash.model_copy(update=reads)
    return later.model_copy(update={"flash": flash, "arena_lines": first.arena_lines})


def _describe_cycles(count: int, board: DeviceProfile) -> dict[str, object]:
    return {
        "cycles": count,
        "milliseconds": cycles_to_milliseconds(count, board),
        "microjoules": cycles_to_microjoules(count, board),
    }


def _time_on_chip(report: CandidateReport, chip: Chip, board: DeviceProfile) -> CandidateReport:
    """Fill in a report's time from the cycles that a vendor's simulator counted.

    The clock is the simulator's, or else the board's.
    """
    if chip.cycles is None or chip.cycle_level is None:
        return report
    level = Level(chip.cycle_level)
    clock = chip.clock_hz or board.clock_hz
    report = report.model_copy(
        update={"cycles": chip.cycles, "cycle_level": level, "time_error": TimeError()}
    )
    if clock is None:
        return report
    return with_time(report, board, round(1e3 * chip.cycles / clock, 6), level)


def _time_from_instructions(report: CandidateReport, board: DeviceProfile) -> CandidateReport:
    """Estimate the time on a Linux board, whose core has no model: an instruction takes a cycle."""
    if not (board.core.hosted and report.instructions and board.clock_hz):
        return report
    count = round(report.instructions * (board.timing or _NO_WAITING).correction)
    return with_time(report, board, cycles_to_milliseconds(count, board) or 0.0, Level.ESTIMATED)


def with_time(
    report: CandidateReport, board: DeviceProfile | None, took: float, level: Level
) -> CandidateReport:
    """Return a build report with its inference time set to `took` ms, and the energy to match."""
    power = board.timing.milliwatts if board and board.timing else None
    energy = None if power is None else round(took * power, 6)
    report = report.model_copy(
        update={
            "milliseconds": took,
            "microjoules": energy,
            "cycle_level": level,
            "first_call": None,
            "time_error": None if level is Level.MEASURED else TimeError(),
        }
    )
    return with_cpu_load(report, report.real_time.hops_per_second) if report.real_time else report


def with_measured_cycles(
    report: CandidateReport, board: DeviceProfile | None, board_time: BoardTime
) -> CandidateReport:
    """Return `report` with the cycles measured on a real board in place of the modelled ones."""
    if board is not None and board.clock_hz != board_time.clock_hz:
        board = None  # its power is known only at its own clock
    board_time = board_time.model_copy(update={"modelled_cycles": report.cycles})
    report = report.model_copy(update={"cycles": board_time.cycles, "on_board": board_time})
    return with_time(
        report, board, round(1e3 * board_time.cycles / board_time.clock_hz, 6), Level.MEASURED
    )


def with_cpu_load(report: CandidateReport, hops_per_second: float) -> CandidateReport:
    """Add the CPU load and power of running a streaming module `hops_per_second` times a second."""

    def each_second(thousandths: float | None) -> float | None:
        return None if thousandths is None else round(thousandths * hops_per_second / 1e3, 9)

    pace = StreamTime(
        hops_per_second=hops_per_second,
        load=each_second(report.milliseconds),
        milliwatts=each_second(report.microjoules),
    )
    return report.model_copy(update={"real_time": pace})


def estimate_cycles(work: Work, board: DeviceProfile, inference_work: Work | None = None) -> int:
    """Estimate the cycles that traced `work` takes on `board`, including memory wait states.

    `inference_work` is the complete inference, if `work` is only a part of it.
    """
    correction = (board.timing or _NO_WAITING).correction
    accelerator_cycles: float = work.accelerator_cycles
    if board.clock_hz and board.accelerator_clock_hz:
        accelerator_cycles *= board.clock_hz / board.accelerator_clock_hz
    return round((work.cycles + accelerator_cycles) * correction) + wait_cycles(
        work, board, inference_work
    )


def wait_cycles(
    work: Work, board: DeviceProfile, inference_work: Work | None = None, *, cold: bool = False
) -> int:
    """Estimate the cycles that an inference spends waiting for flash and slow RAM on `board`.

    Inferences are taken to follow each other: code or constants that fit their cache stay in it.
    If the caches are `cold`, those are read once.
    """
    timing = board.timing or _NO_WAITING
    inference_work = inference_work or work
    if work.flash is None or inference_work.flash is None:
        return 0
    waits = 0.0
    # The arena waits only if it does not stay in the data cache between inferences.
    arena = work.arena_lines
    whole_arena = inference_work.arena_lines
    used_bytes = whole_arena[_LARGEST_CACHE] * max(LINE_BYTES) if whole_arena else 0
    if arena and whole_arena and (cold or used_bytes > timing.data_cache_bytes):
        waits += arena[_cache_size_index(timing.data_cache_bytes)] * timing.ram_wait_states
    if timing.wait_states:
        flash = _FlashWaits.of(timing, inference_work.cycles, inference_work.flash)
        sizes = _divide_caches(inference_work.flash, flash)
        code, data = (max(CACHE_BYTES) if cold and size is None else size for size in sizes)
        waits += flash.count(work.flash, code, data)
    return round(waits * timing.correction)


def scale_data_waits(work: Work, board: DeviceProfile, share: float) -> int:
    """Estimate the waits for constants if `work` had only this `share` of them, and tiny code.

    Smaller constants miss a cache as the present ones would miss a larger one.
    """
    timing = board.timing or _NO_WAITING
    if work.flash is None or timing.data_cache_bytes >= share * max(CACHE_BYTES):
        return 0
    misses = _count_flash_data_reads(work.flash, timing)
    cache_bytes = round(timing.data_cache_bytes / share)
    if misses[_LARGEST_CACHE] * timing.line_bytes <= cache_bytes:
        return 0
    shortest_wait = line_wait_cycles(timing, timing.wait_states)
    return round(share * _misses_at(misses, cache_bytes) * shortest_wait * timing.correction)


def line_wait_cycles(timing: Timing, cycles_per_line: float) -> float:
    """Return the wait for a line of constants, in code that takes `cycles_per_line` to use one."""
    if not timing.first_word_wait_states:
        return timing.wait_states
    least = min(timing.first_word_wait_states, timing.wait_states)
    return max(least, timing.wait_states - cycles_per_line)


@dataclass(frozen=True)
class _FlashWaits:
    """The cycles that one module waits on a board for a line of code, and for one of constants."""

    timing: Timing
    code_line: float
    data_line: float

    @staticmethod
    def of(timing: Timing, cycles: int, reads: FlashReads) -> _FlashWaits:
        # Prefetching reads a line of code while the one before is executed.
        cycles_per_code_byte = cycles / max(reads.code_bytes[_NO_CACHE], 1)
        hidden_cycles = timing.line_bytes * cycles_per_code_byte - 1 if timing.prefetch else 0
        # The misses of a cache of four lines estimate how many lines of constants are used.
        four_lines = _cache_size_index(4 * timing.line_bytes)
        data_lines = _count_flash_data_reads(reads, timing)[four_lines]
        data_line = line_wait_cycles(timing, cycles / max(data_lines, 1))
        return _FlashWaits(timing, max(timing.wait_states - hidden_cycles, 0), data_line)

    def count(self, reads: FlashReads, code: int | None, data: int | None) -> float:
        """Return the cycles that `reads` wait with these bytes of cache for `code` and `data`."""
        timing = self.timing
        return (
            _misses_at(reads.jumps, code) * timing.wait_states
            + _misses_at(reads.code_bytes, code) / timing.line_bytes * self.code_line
            + _misses_at(_count_flash_data_reads(reads, timing), data) * self.data_line
        )


def _divide_caches(
    inference_reads: FlashReads, flash: _FlashWaits
) -> tuple[int | None, int | None]:
    """Return the bytes of cache that code and constants have; None for those that stay in it.

    A shared cache keeps what is used most, so it is taken to be divided in the best way.
    """
    timing = flash.timing
    # A jump into a line fetches the part before its target too.
    jump_bytes = inference_reads.jumps[_LARGEST_CACHE] * timing.line_bytes // 2
    code = inference_reads.code_bytes[_LARGEST_CACHE] + jump_bytes
    data = _count_flash_data_reads(inference_reads, timing)[_LARGEST_CACHE] * timing.line_bytes
    size = timing.data_cache_bytes
    if not timing.shared_cache:
        return _size_if_exceeded(timing.code_cache_bytes, code), _size_if_exceeded(size, data)
    if code + data <= size:
        return None, None
    parts = [part_bytes for part_bytes in CACHE_BYTES if part_bytes <= size]
    splits = [split for part in parts for split in ((part, size - part), (size - part, part))]
    return min(splits, key=lambda split: flash.count(inference_reads, *split))


def _size_if_exceeded(size: int, needed: int) -> int | None:
    return None if needed <= size else CACHE_BYTES[_cache_size_index(size)]


def _count_flash_data_reads(reads: FlashReads, timing: Timing) -> Sequence[int]:
    if timing.line_bytes in LINE_BYTES:
        return reads.lines[LINE_BYTES.index(timing.line_bytes)]
    narrowest = reads.lines[_NARROWEST_FLASH]
    return [min(2 * misses, narrowest[_NO_CACHE]) for misses in narrowest]  # one word wide


def _misses_at(misses: Sequence[int], size: int | None) -> float:
    """Return the misses of a cache of `size` bytes, between those of the simulated sizes."""
    if size is None:
        return 0
    below = _cache_size_index(size)
    if below + 1 == len(misses):
        return misses[below]
    share = (size - CACHE_BYTES[below]) / (CACHE_BYTES[below + 1] - CACHE_BYTES[below])
    return misses[below] + share * (misses[below + 1] - misses[below])


def _cache_size_index(size: int) -> int:
    """Return the index of the largest simulated cache size that does not exceed `size`."""
    return bisect_right(CACHE_BYTES, size) - 1


def cycles_to_milliseconds(count: int, board: DeviceProfile) -> float | None:
    """Return how long `count` cycles take at the clock of `board`; None if it has none."""
    return None if board.clock_hz is None else round(1e3 * count / board.clock_hz, 6)


def cycles_to_microjoules(count: int, board: DeviceProfile) -> float | None:
    """Return the energy of `count` cycles; None if the power of `board` is not known."""
    milliseconds = cycles_to_milliseconds(count, board)
    power = (board.timing or _NO_WAITING).milliwatts
    return None if milliseconds is None or power is None else round(milliseconds * power, 6)
