"""Measures a core's clock frequency and the cycles of an inference, through a debug probe.

The core must be borrowed: its firmware is paused, our stub in its RAM (see `HaltedCore.take_over`).
The stub reads the cycle counter before and after each call. This module subtracts the cost of that,
corrects for wraps of the counter, and checks that repeated runs agree.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from tinymlaas.contract.module.measurement import CycleCounter, MeasuredLayer
from tinymlaas.module.verify.probe import counter_wraps
from tinymlaas.module.verify.probe.core import HaltedCore, NotEnoughBreakpoints, TimedCall
from tinymlaas.module.verify.probe.errors import ModuleFailed

CLOCK_SECONDS = 1.0  # debug servers poll the core about every 10 ms, which is 1% of this
_MAX_CYCLES = 1 << 31  # the longest wait that the stub is asked for
_REPEATS = 2  # further runs of the first sample, only to see whether its count repeats
# Caches and branch predictors let equal runs differ a little, even without interrupts.
_STEADY_SHARE = 0.02
_LAYERS_SHARE = 0.05  # by which the layers' sum may differ from the whole inference
_SLACK_CYCLES = 100  # allowed on top of either share


@dataclass(frozen=True)
class TimedLayer:
    """One layer of a module, and where its code begins.

    `entries` are the addresses of the layer's function, or its offsets in the image. There are
    several if gcc has cloned the function. `repeated` says that one inference calls the layer more
    than once, possibly alternating with other layers.
    """

    operator: str
    entries: tuple[int, ...]
    repeated: bool = False

    def relocate(self, distance: int) -> TimedLayer:
        """Return the layer with its entry points relocated from image offsets by `distance`."""
        return replace(self, entries=tuple(entry + distance for entry in self.entries))


def measure_clock(core: HaltedCore) -> int:
    """Return the core's clock frequency in hertz, rounded to three significant digits.

    The core waits for a known number of cycles, and this computer times the wait.
    """
    delay = min(core.busy_wait(1)[1] for _ in range(3))  # seconds that the debug server adds
    cycles, seconds = core.busy_wait(1 << 14)
    while seconds - delay < CLOCK_SECONDS / 2 and cycles < _MAX_CYCLES:
        # Aim at a wait of CLOCK_SECONDS, but grow at most 32-fold, as a short time is inexact.
        factor = min(CLOCK_SECONDS / max(seconds - delay, 1e-3), 32)
        cycles, seconds = core.busy_wait(min(round(cycles * factor), _MAX_CYCLES))
    return round(float(f"{cycles / max(seconds - delay, 1e-3):.3g}"))


class Stopwatch:
    """Calls functions on the board and counts their cycles.

    Counts exclude the overhead of the call, and are None if they cannot be determined. A call
    raises `ModuleFailed` if the function faults, returns an error or runs longer than `limit`
    seconds.
    """

    def __init__(self, core: HaltedCore, hertz: int | None, limit: float) -> None:
        """Measure the overhead of a call. `hertz` is the result of `measure_clock`, if any."""
        self._core = core
        self._hertz = hertz or 0
        self._limit = limit
        # The keys are the remarks, in order and without repeats.
        self._remarks: dict[str, None] = {}
        self._unsteadiness: str | None = None  # why the counts are unreliable, if they are
        # The stub's routine "nothing" returns at once, so its cycles are the overhead of a call.
        nothing = core.address_of("nothing") | core.function_bit
        self._overhead = min(self._time_checked_call(nothing, 0).count for _ in range(2))
        if core.counter is None:
            self._note("this core has no cycle counter, so nothing was timed: --serial can do it")

    @property
    def remarks(self) -> tuple[str, ...]:
        """Warnings for the user about the measured cycle counts."""
        if self._unsteadiness is None:
            return tuple(self._remarks)
        warning = (
            f"the cycle counts are unsteady ({self._unsteadiness}), so they cannot be trusted. "
            "Start QEMU with -icount shift=6. On a real board, stop DMA and other cores"
        )
        return (warning, *self._remarks)

    @property
    def is_unreliable(self) -> bool:
        """Whether the measured cycle counts are unreliable; the first of `remarks` says why."""
        return self._unsteadiness is not None

    def check_counts_agree(self, counts: Iterable[int | None]) -> None:
        """Flag the measurement as unreliable if cycle `counts` for the same input disagree."""
        valid_counts = [count for count in counts if count is not None]
        if valid_counts and _counts_differ(min(valid_counts), max(valid_counts), _STEADY_SHARE):
            self._unsteadiness = (
                f"the same input took {min(valid_counts):,} to {max(valid_counts):,} cycles"
            )

    def check_counts_positive(self, counts: Iterable[int | None]) -> None:
        """Flag the measurement as unreliable if a whole inference appears to take 0 cycles."""
        if 0 in counts and not self.is_unreliable:
            self._unsteadiness = "an inference took no longer than an empty call"

    def check_layer_sum(self, layers: Sequence[MeasuredLayer], cycles: int) -> None:
        """Add a remark if `layers`, which were timed in a separate run, do not sum to `cycles`."""
        total = sum(layer.cycles for layer in layers)
        if layers and _counts_differ(cycles, total, _LAYERS_SHARE):
            self._note(
                f"the layers' sum differs from the whole inference by more than "
                f"{_LAYERS_SHARE:.0%}, so do not rely on their cycles"
            )

    def _note(self, text: str) -> None:
        self._remarks[text] = None

    def _time_checked_call(self, function: int, argument: int) -> TimedCall:
        timed = self._core.time_call(function, argument, self._limit)
        if timed.status:
            raise ModuleFailed(
                f"the module returned the error {timed.status} on the board. "
                "Check the module with 'tinymlaas verify' on this machine"
            )
        return timed

    def call(self, function: int, argument: int) -> int | None:
        """Call `function` and return its cycles; None without a counter or if SysTick wraps."""
        return self._net_cycles(self._time_checked_call(function, argument))

    def time_layer_calls(
        self, function: int, argument: int, layers: Sequence[TimedLayer]
    ) -> list[tuple[int, TimedCall]]:
        """Run one inference on the board, and return the index and timing of each layer call."""
        return self._core.measure_layers(
            function, argument, self._limit, partial(_breakpoints, layers)
        )

    def _net_cycles(self, timed: TimedCall) -> int | None:
        if self._core.counter is None or self._needs_repeats(timed):
            return None
        return self._subtract_overhead(self._correct_wraps_by_clock(timed))

    def _subtract_overhead(self, count: int) -> int:
        return max(count - self._overhead, 0)

    def _needs_repeats(self, timed: TimedCall) -> bool:
        """Return whether SysTick, which has only 24 bits, may have wrapped; see `_fix_wraps`."""
        return self._core.counter is CycleCounter.SYSTICK and timed.may_have_wrapped

    def _correct_wraps_by_clock(self, timed: TimedCall) -> int:
        """Return the cycles of a call, using this computer's clock to count the counter's wraps.

        That is reliable for a 32-bit counter, which takes seconds to wrap.
        """
        if not timed.may_have_wrapped:
            return timed.count
        return counter_wraps.total_cycles(
            timed.count, self._core.period, timed.seconds, self._hertz
        )

    def _fix_wraps(
        self, first: Sequence[TimedCall], again: Callable[[], Sequence[TimedCall]]
    ) -> list[int]:
        """Return the cycles of each call in `first`, corrected for wraps of the counter.

        If SysTick has wrapped, `again` repeats the same calls with other periods of SysTick, from
        which `counter_wraps.total_cycles_from_periods` finds the number of wraps.
        """
        if not any(map(self._needs_repeats, first)):
            return [self._subtract_overhead(self._correct_wraps_by_clock(call)) for call in first]
        runs = [first]
        for period in counter_wraps.SYSTICK_PERIODS[1:]:
            self._core.set_counter_period(period)
            runs.append(again())
        self._core.set_counter_period(counter_wraps.SYSTICK_PERIODS[0])
        cycles = []
        for number, timed in enumerate(first):
            count = None if timed.may_have_wrapped else timed.count
            if count is None and all(len(run) == len(first) for run in runs):
                count = counter_wraps.total_cycles_from_periods([run[number].count for run in runs])
                if count is None:
                    self.check_counts_agree(
                        counter_wraps.total_cycles(
                            run[number].count, period, run[number].seconds, self._hertz
                        )
                        for run, period in zip(runs, counter_wraps.SYSTICK_PERIODS, strict=True)
                    )
            if count is None:
                count = self._correct_wraps_by_clock(timed)
                self._note(
                    "equal runs took different times, so the wraps of SysTick were counted by "
                    "this computer's clock: the cycles may be off by a multiple of 16,777,216"
                )
            cycles.append(self._subtract_overhead(count))
        return cycles

    def time_calls(
        self, function: int, argument: int, prepare: Callable[[], None]
    ) -> tuple[int | None, int | None]:
        """Call `function` several times, and return the cycles with cold and with warm caches.

        `prepare` is called before each run. If the warm runs disagree, `is_unreliable` is set.
        """

        def run() -> list[TimedCall]:
            prepare()
            return [self._time_checked_call(function, argument)]

        (cold,) = run()
        if self._core.counter is None:
            return None, None
        if self._needs_repeats(cold):
            self._note("SysTick wraps during an inference, so only the first sample was timed")
        (cycles,) = self._fix_wraps(run(), run)
        if not self._needs_repeats(cold):  # otherwise counting the wraps has compared three runs
            self.check_counts_agree([cycles, *(self._net_cycles(*run()) for _ in range(_REPEATS))])
        return self._net_cycles(cold), cycles

    def time_layers(
        self,
        function: int,
        argument: int,
        prepare: Callable[[], None],
        layers: Sequence[TimedLayer],
    ) -> tuple[MeasuredLayer, ...]:
        """Return the cycles of each layer; nothing, with a remark, if they cannot be timed."""

        def run() -> list[tuple[int, TimedCall]]:
            prepare()
            return self.time_layer_calls(function, argument, layers)

        try:
            calls = run()
        except NotEnoughBreakpoints:
            self._note("the core has too few breakpoints to time these layers: run from RAM")
            return ()
        if len({layer for layer, _ in calls}) < len(layers):
            self._note("the layers were not timed, since the core did not stop at all of them")
            return ()
        counts = self._fix_wraps([t for _, t in calls], lambda: [t for _, t in run()])
        cycles = [0] * len(layers)
        for (layer, _), count in zip(calls, counts, strict=True):
            cycles[layer] += count
        return tuple(
            MeasuredLayer(operator=layer.operator, cycles=count)
            for layer, count in zip(layers, cycles, strict=True)
        )


def _counts_differ(count: int, other: int, share: float) -> bool:
    return abs(other - count) > share * count + _SLACK_CYCLES


def _breakpoints(layers: Sequence[TimedLayer], latest: int | None) -> Mapping[int, int]:
    """Return the breakpoints for the layers that may run after the layer `latest`.

    Each address maps to its layer's index. Code in flash needs hardware breakpoints, of which a
    core has few, so only the layers that can come next get one.
    """
    first = last = 0 if latest is None else latest + 1
    if latest is not None and layers[latest].repeated:
        # Layers that take turns are neighbours in the list; any of them, or the next, may follow.
        while first > 0 and layers[first - 1].repeated:
            first -= 1
        while last < len(layers) and layers[last].repeated:
            last += 1
    numbers = range(len(layers))[first : last + 1]
    return {entry: number for number in numbers for entry in layers[number].entries}
