"""Sets up the trace of an inference and converts it to cycles, in the sandbox.

A plugin in the simulator reads what to trace from ``trace.in``, and writes how often each
instruction ran to ``trace.out``. ``tracer.h`` describes the two files. A *step* is one part of an
inference that a module runs piece by piece.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from heapq import nlargest
from pathlib import Path

from tinymlaas.contract.device import Core
from tinymlaas.contract.module.compiler import CompiledLayer
from tinymlaas.contract.module.timing import (
    CACHE_BYTES,
    LINE_BYTES,
    FlashReads,
    LayerWork,
    ModuleWork,
    SampleWork,
    Work,
)
from tinymlaas.module.toolchain.listing import read_listing
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.pipelines import count_cycles

TRACE_FILE = "trace.out"
_CALLER = "measure"  # in harness/measure.c
# In harness/traps_*.S and *pie_model.c. A real core has the instructions that they emulate.
_EMULATORS = ("tinymlaas_traps", "tinymlaas_run_pie")
_END = "end\n"  # the last line of a complete trace
_LONG_STEPS = 3  # how many steps `_slowest_steps` keeps for each kind of cost


@dataclass(frozen=True)
class TraceRequest:
    """A request to trace: QEMU's compiled `plugin`, and the module's `layers`.

    `slow_arena` says that the arena is in slow RAM, so accesses to it are counted too. With several
    `calls`, layers are not told apart.
    """

    plugin: bytes
    layers: tuple[CompiledLayer, ...] = ()
    slow_arena: bool = False
    calls: int = 1


class Trace:
    """The trace of the first calls of `function` in `program`."""

    def __init__(
        self,
        tracing: TraceRequest,
        program: Path,
        core: Core,
        function: str,
        *,
        with_capstone: bool = False,
    ) -> None:
        """Find the addresses of `function`, of its layers and of its step function, if any."""
        self._tracing = tracing
        self._folder = program.parent
        self._core = core
        self.listing = read_listing(program, core, with_capstone=with_capstone)
        names = {layer.function for layer in tracing.layers}
        symbols = self.listing.symbols
        # A module that runs other weights is called through a static function in its header.
        static = next((s.address_range for s in symbols if s.name == function and s.local), None)
        self._entry = (static or self.listing.function_addresses(function)).start
        # The name of each layer's function, by its address.
        self._layers = {
            s.address_range.start: s.name for s in symbols if s.function and s.name in names
        }
        # The plugin begins a new part at this function as at a layer's, which separates the steps.
        step_function = f"{function.removesuffix('_invoke')}_run_step"
        find = self.listing.function_addresses
        step = find(f"{step_function}_with") or find(
            step_function
        )  # an updatable module calls only the first
        self._step = step.start if step and tracing.calls == 1 else None

    def settings(self) -> tuple[int, ...]:
        """Return the numbers that tell the tracer what to trace."""
        sections = self.listing.sections
        code = _align_to_cache_lines(range(sections[".text"].start, sections[".rodata"].stop))
        spans = (
            self.listing.function_addresses(_CALLER),
            code,
            _align_to_cache_lines(sections.get(".weights", range(0))),
            _align_to_cache_lines(sections[".arena"]) if self._tracing.slow_arena else range(0),
        )
        bounds = (n for s in spans for n in (s.start, s.stop))
        numbers = (self._tracing.calls, self._entry, *bounds, *self._layers)
        return numbers if self._step is None else (*numbers, self._step)

    def prepare(self) -> tuple[str, ...]:
        """Write the plugin and its input beside the program; return QEMU's arguments."""
        emulators = map(self.listing.function_addresses, _EMULATORS)
        numbers = (
            *(n for addresses in emulators for n in (addresses.start, addresses.stop)),
            *self.settings(),
        )
        (self._folder / "trace.in").write_text(
            " ".join(f"{number:x}" for number in numbers), newline="\n"
        )
        (self._folder / "trace.so").write_bytes(self._tracing.plugin)
        return "-plugin", "./trace.so"

    def read_layer_cycles(self) -> ModuleWork | None:
        """Convert the trace to cycle counts per layer; None if the trace is incomplete."""
        if not (traced := self._read_parts()):
            return None
        # Collect the counts of each call by its layer's function, and also by its step.
        parts: dict[str, list[list[int]]] = {}
        steps: list[list[list[int]]] = []
        for (address, unaligned, *reads), *lines in traced:
            counts = [*self._count_cycles(lines, unaligned), *reads]
            parts.setdefault(self._layers.get(address, ""), []).append(counts)
            if address == self._step:
                steps.append([])
            if steps:
                steps[-1].append(counts)
        sizes = self._layer_flash_bytes()
        layers = (
            LayerWork(
                **layer.model_dump(),
                calls=len(parts[layer.function]),
                flash_bytes=sizes[layer.function],
                work=_sum_work(parts[layer.function]),
            )
            for layer in self._tracing.layers
            if layer.function in parts
        )
        total = _sum_work(counts for calls in parts.values() for counts in calls)
        return ModuleWork(total=total, layers=tuple(layers), long_steps=_slowest_steps(steps))

    def read_sample_work(self) -> SampleWork | None:
        """Return the work of all traced calls, and of the slowest; None if the trace is incomplete.

        The first call is not among the slowest, as it alone finds the caches empty.
        """
        if len(traced := self._read_parts()) < 2:
            return None
        # Each part is a whole call here. `head` is its first line; see `_read_parts`.
        calls = [[*self._count_cycles(lines, head[1]), *head[2:]] for head, *lines in traced]
        lines = [line for _, *call_lines in traced for line in call_lines]
        # Only all calls together show how often a branch is mispredicted.
        cycles, _ = self._count_cycles(lines, sum(head[1] for head, *_ in traced))
        factor = cycles / max(sum(call[0] for call in calls), 1)
        calls = [[round(factor * call_cycles), *rest] for call_cycles, *rest in calls]
        slowest = _slowest_steps([call] for call in calls[1:])
        return SampleWork(total=_sum_work(calls), slowest=slowest)

    def _read_parts(self) -> list[list[list[int]]]:
        """Return the numbers in the lines of each part of the trace; none if it is incomplete.

        A part is one call of a layer, or what runs before the first layer. Its first line has the
        address, the number of unaligned accesses, and the counts of cache misses. Each other line
        has an instruction's address, how often it was executed, and how often it jumped.
        """
        path = self._folder / TRACE_FILE
        text = path.read_text() if path.exists() else ""
        parts = text.removesuffix(_END).split("layer ")[1:] if text.endswith(_END) else []
        return [[[int(n, 16) for n in line.split()] for line in p.splitlines()] for p in parts]

    def _count_cycles(self, lines: Iterable[Sequence[int]], unaligned: int) -> tuple[int, int]:
        """Sum the cycles and instructions of traced code, in which an address may repeat."""
        executed = Counter[int]()
        jumped = Counter[int]()
        for address, times, jumps in lines:
            executed[address] += times
            jumped[address] += jumps
        code = ((self.listing.instruction_at(a), executed[a], jumped[a]) for a in sorted(executed))
        return count_cycles(record_of(self._core).pipeline, code, unaligned), executed.total()

    def _layer_flash_bytes(self) -> Counter[str]:
        """Return each layer's flash bytes: its function, and all symbols with that name prefix."""
        sizes = Counter[str]()
        functions = set(self._layers.values())
        for symbol in self.listing.symbols:
            # Cut words off the end of the name until it is that of a layer's function.
            owner = symbol.name
            while owner and owner not in functions:
                owner = owner.rpartition("_")[0]
            sizes[owner] += len(symbol.address_range)
        return sizes


def _align_to_cache_lines(span: range) -> range:
    line = max(LINE_BYTES)
    return range(span.start - span.start % line, span.stop + -span.stop % line)


def _slowest_steps(steps: Iterable[Iterable[Sequence[int]]]) -> tuple[Work, ...]:
    """Return the work of those steps of a stepwise inference that may take longest.

    Which step is slowest depends on the board's memories. So the most expensive steps are kept for
    each kind of cost: cycles, reads of code and of constants from flash, and accesses to the arena.
    """
    works = [*map(_sum_work, steps)]
    measures: tuple[Callable[[Work], int], ...] = (
        lambda work: work.cycles,
        # Counts of misses are indexed by cache size: 0 is no cache, and -1 the largest.
        # `lines` is first indexed by the flash's width, from the narrowest to the widest.
        lambda work: work.flash.code_bytes[0] if work.flash else 0,
        lambda work: work.flash.lines[0][0] if work.flash else 0,
        lambda work: work.flash.lines[-1][-1] if work.flash else 0,
        lambda work: work.arena_lines[-1] if work.arena_lines else 0,
    )
    tops = (work for measure in measures for work in nlargest(_LONG_STEPS, works, key=measure))
    return tuple(dict.fromkeys(tops))


def _sum_work(parts: Iterable[Sequence[int]]) -> Work:
    """Add up the counts of `parts`.

    A part has its cycles, its instructions, and six groups of cache misses with one number for each
    cache size. The groups are bytes of code, jumps, reads of constants from a flash that is 8, 16
    or 32 bytes wide, and lines of the arena.
    """
    cycles, instructions, *reads = map(sum, zip(*parts, strict=True))
    sizes = len(CACHE_BYTES)
    code, jumps, by8, by16, by32 = (tuple(reads[n * sizes : (n + 1) * sizes]) for n in range(5))
    flash = FlashReads(code_bytes=code, jumps=jumps, lines=(by8, by16, by32))
    arena = tuple(reads[5 * sizes :])
    arena_lines = arena if any(arena) else None
    return Work(cycles=cycles, instructions=instructions, flash=flash, arena_lines=arena_lines)
