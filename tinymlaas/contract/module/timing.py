"""Defines the types for the work of an inference and for its time.

The work (cycles and flash reads) is the same on all boards with the same core. The time depends on
the board.
"""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.module.manifest import Level

CACHE_BYTES = (0, *(8 << step for step in range(15)))
"""The sizes of cache for which misses are counted."""
LINE_BYTES = (8, 16, 32)
"""The widths of flash for which misses of constants are counted."""
WORK_PATH = "verify/work.json"
"""The path of `ModuleWork` in a module's archive."""
NATIVE_MACHINES = ("host", "node")
"""The machines that run modules at their real speed, so that time can be measured."""

Count = Annotated[int, Field(ge=0, le=1 << 60)]
# One count for each cache size in `CACHE_BYTES`.
ByCache = Annotated[
    tuple[Count, ...], Field(min_length=len(CACHE_BYTES), max_length=len(CACHE_BYTES))
]


class FlashReads(Model):
    """The flash reads that miss a cache, for each cache size: 0, 8, 16, 32 … 131,072 bytes.

    `code_bytes` are instructions, `jumps` are taken branches to such instructions. `lines` are
    reads of constants, for a flash that is 8, 16 and 32 bytes wide.
    """

    code_bytes: ByCache
    jumps: ByCache
    lines: tuple[ByCache, ByCache, ByCache]


class Work(Model):
    """The work of executed code. `cycles` are core cycles, assuming memory without wait states.

    `instructions` are None where the simulator counts the cycles itself (AVR), `flash` where
    reads are not traced (AVR, MSP430). The core also waits for `accelerator_cycles` of an NPU,
    which it starts `accelerator_jobs` times.
    `arena_lines` are the lines of 32 bytes of the arena that miss a cache of each size; they are
    counted only for a module with two memories, whose arena is in the slow one.
    """

    cycles: Count
    instructions: Count | None = None
    flash: FlashReads | None = None
    accelerator_cycles: Count = omittable(0)
    accelerator_jobs: Count = omittable(0)
    arena_lines: ByCache | None = omittable(None)

    @property
    def level(self) -> Level:
        """How the cycle count was obtained: from a simulator, or from a model of the core."""
        return Level.SIMULATED if self.instructions is None else Level.MODELLED


class LayerWork(Model):
    """One layer of a module; see `LayerProfile`.

    `function` is the layer's C function, and `calls` says how often one inference calls it.
    """

    # The layer's kind and index in the model.
    operator: str
    # The name of its output there.
    name: str
    # Its multiply-accumulates.
    macs: Count
    # Its own code and constants, without shared kernels.
    flash_bytes: Count
    # The part of the arena that is in use while it runs.
    ram_bytes: Count
    # What it executes, from which its cycles on a board are computed.
    work: Work
    # Its C function.
    function: str = omittable("")
    # How often one inference calls that.
    calls: Count = omittable(1)
    # Why it lacks the fast kernel that such layers usually get.
    why_slow: str = omittable("")


class ModuleWork(Model):
    """The cycles and flash reads of one inference, on the module's first test vector.

    `layers` are empty if the compiler names none. If the inference runs in steps, `long_steps` are
    those with the most cycles and those with the most reads of slow memory. Which of them is the
    longest depends on the board.
    """

    total: Work
    layers: tuple[LayerWork, ...] = ()
    long_steps: tuple[Work, ...] = omittable(())


class SampleWork(Model):
    """The work of a module on `samples` inputs, which are the user's if `given`, or else generated.

    An inference takes `mean_factor` times the cycles of `total` on average. The slowest takes
    `worst_factor` times those of one of `slowest`; which one depends on the board.
    """

    total: Work
    slowest: Annotated[tuple[Work, ...], Field(min_length=1, max_length=16)]
    samples: Count = 1
    given: bool = False
    mean_factor: Annotated[float, Field(ge=0, le=1e9)] = 1.0
    worst_factor: Annotated[float, Field(ge=0, le=1e9)] = 1.0


class InputCosts(Model):
    """The instructions of an inference on generated inputs, or cycles if only these are counted.

    Attributes:
        inputs: How many inputs were run.
        first: The cost of the first, which is the one that was traced.
        fastest: The lowest cost.
        slowest: The highest cost.
        work: The work of these inputs, if a result states their mean and their worst time.
    """

    inputs: Count
    first: Count
    fastest: Count
    slowest: Count
    work: SampleWork | None = omittable(None)


class WorstCase(Model):
    """The time of the slowest of `samples` inputs: the user's if `given`, or else generated."""

    cycles: int
    milliseconds: float | None
    samples: int
    given: bool


class FirstCall(Model):
    """The time of an inference that finds the caches empty, as after a reset or deep sleep."""

    cycles: int
    milliseconds: float | None


class TimeError(Model):
    """How far a core's modelled times were from the `compared` times of real chips.

    `low` and `high` are the extreme errors, as shares of the chip's time: at -0.2, a chip took
    10 ms where 8 ms were modelled. They are None if nothing was compared. `arithmetic` lists the
    number types of the compared code, and `chips` what it ran on. `floats_untested` says that the
    core was compared, but not with the floats that this model uses. `memory_left_out` says that the
    time lacks the waits of a memory that the module reads.
    """

    compared: int = 0
    low: Annotated[float, Field(gt=-1)] | None = None
    high: float | None = None
    arithmetic: tuple[str, ...] = ()
    chips: tuple[str, ...] = omittable(())
    floats_untested: bool = omittable(False)
    memory_left_out: bool = omittable(False)

    @property
    def span(self) -> str:
        """The range of errors in percent, or ``unknown``."""
        if self.low is None or self.high is None:
            return "unknown"
        return " to ".join(dict.fromkeys((f"{self.low:+z.0%}", f"{self.high:+z.0%}")))

    @property
    def text(self) -> str:
        """The range of errors and what it rests on, for users."""
        if self.floats_untested:
            return "unknown: estimates for floats were never compared with a real chip of this core"
        if self.memory_left_out:
            return "unknown: waits for this board's memory are left out, so a chip may be slower"
        if not self.compared:
            return "unknown: estimates for this core were never compared with a real chip"
        count = f"{self.compared} {'measurement' if self.compared == 1 else 'measurements'}"
        chips = f" on {', '.join(self.chips)}" if self.chips else ""
        only = f", with {self.arithmetic[0]} only" if len(self.arithmetic) == 1 else ""
        return f"on real chips, such estimates were off by {self.span} ({count}{chips}{only})"


class Times(Model):
    """The fastest inference time of each module, by module digest, all measured in one run."""

    milliseconds: dict[str, Annotated[float, Field(gt=0, le=1e9)]]


class LayerProfile(Model):
    """The cycles, MACs and memory of one layer of a module on a board.

    `operator` is its kind and index in the model, `name` the name of its output there.
    `flash_bytes` are its own code and constants, without kernels that layers share. `ram_bytes` is
    the part of the arena that is in use while it runs. `why_slow` says why it lacks the fast kernel
    that such layers usually get.
    """

    # The layer's kind and index in the model.
    operator: str
    # The name of its output there.
    name: str
    # Its cycles in one inference.
    cycles: int
    # Its instructions in one inference.
    instructions: int | None
    # Its multiply-accumulates.
    macs: int
    # `macs` divided by `cycles`.
    macs_per_cycle: float
    # Its own code and constants, without shared kernels.
    flash_bytes: int
    # The part of the arena that is in use while it runs.
    ram_bytes: int
    # Why it lacks the fast kernel that such layers usually get.
    why_slow: str = omittable("")


class LayerTime(Model):
    """The measured time of one layer of a module on this machine."""

    # The layer's kind and index in the model; for a fused one, those of its first and last part.
    operator: str
    # Its shortest time in one inference.
    nanoseconds: Count
    # Why it has no vector kernel, if it is large and has none.
    why_slow: str = omittable("")


class ModuleProfile(Model):
    """The time and energy of one inference on `board`; `wait_cycles` are memory stalls."""

    board: str
    # How the cycles were obtained.
    level: Level
    # All cycles of one inference.
    cycles: int
    # Those in which the core waits for memory.
    wait_cycles: int
    # The instructions of one inference.
    instructions: int | None
    # Its time; None if the clock is not known.
    milliseconds: float | None
    # Its energy; None if the power is not known.
    microjoules: float | None
    # The same for each layer.
    layers: tuple[LayerProfile, ...] = ()
    # How far to trust a time that was not measured.
    time_error: TimeError | None = omittable(None)


class ModelCheck(Model):
    """The modelled time compared with a measured one; `error` is relative to the measured time.

    With `correction` in the `timing` of the board's profile, the two are equal.
    """

    board: str
    modelled_milliseconds: float
    error: float
    correction: float
