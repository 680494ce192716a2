"""Plans when each step of a chain computes a strip of rows, and which rows are kept meanwhile.

Time goes in ticks. Each tensor grows by one strip at regular intervals, as late as its readers
allow. Its newest rows lie in a buffer, which slides up before each strip. So a kernel finds its
rows at the same address every time, and nothing is computed twice. Padding is rows in the buffers.

The input is copied strip by strip too, so the result may take its place.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import gcd, prod

from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.layers.strips import VIEWS, Window, is_total, rows_of

_ALIGNMENT = 16


@dataclass(eq=False)
class Stage:
    """A tensor of `height` rows of `line` bytes, and the step `index` that makes it.

    It grows every `period` ticks from `start` on. `held` rows lie at `offset` of the chain's
    scratch, and those outside of the tensor are `fill`. `reads` has for each input its stage, and
    how many rows before its end the window begins. The kernel's own scratch begins at `scratch`.
    """

    index: int | None  # None for the chain's input
    height: int
    line: int
    period: int = 0
    start: int = 0
    held: int = 0
    fill: int | None = None
    offset: int = 0
    scratch: int = 0
    reads: list[tuple[Stage, int]] = field(default_factory=list)


@dataclass(frozen=True, eq=False)
class Timetable:
    """The `stages` from the input, value `source`, to the result, with strips of `rows` rows.

    If the last is a `total`, it only adds its rows to sums at its `offset`. The result has
    `extent` bytes, since the last strip is whole. It does not catch up with an input that begins
    `lead` bytes behind it.
    """

    source: int
    stages: tuple[Stage, ...]
    rows: int
    total: bool
    extent: int
    lead: int

    @property
    def ticks(self) -> int:
        """The ticks until the result is complete."""
        last = self.stages[-1]
        return last.start + (self.strips(last) - 1) * last.period + 1

    def strips(self, stage: Stage) -> int:
        """Return the number of strips that cover a tensor."""
        return -(-stage.height // self.rows)

    def room(self, *, in_place: bool) -> int:
        """Return the bytes that are written from the result's start on."""
        source = self.stages[0]
        moved = self.lead + round_up(source.height * source.line, 4 if self.lead else 1)
        return max(self.extent, moved * in_place)


def timetable(
    program: Program, windows: Mapping[int, Sequence[Window]], source: int, rows: int
) -> Timetable | None:
    """Return the plan for the steps that have `windows`, which read only `source` and each other.

    None if branches meet at different speeds, or pad one tensor differently.
    """

    def new(index: int | None, number: int) -> Stage:
        value = program.values[number]
        return Stage(index, rows_of(value), value.nbytes // rows_of(value))

    last = program.steps[max(windows)]
    stages, total, inputs = [new(None, source)], is_total(program, last), {}
    of = {source: (stages[0], Window())}  # a value is a stage, perhaps with padding around it
    for index in sorted(windows):
        step, reads = program.steps[index], []
        for number, w in zip(step.inputs, windows[index], strict=True):
            stage, around = of[number]
            if len(fills := {w.fill, around.fill} - {None}) > 1:
                return None
            reads.append((stage, replace(w, top=w.top + around.top, fill=next(iter(fills), None))))
        if isinstance(step.layer, VIEWS):
            of[step.outputs[0]] = reads[0]
            continue
        stages.append(new(index, (step.inputs if total and step is last else step.outputs)[0]))
        of[step.outputs[0]], inputs[stages[-1]] = (stages[-1], Window()), reads
    if not _time(stages, inputs, rows):
        return None
    result = program.values[last.outputs[0]].nbytes
    _place(stages, rows, 4 * result * total)
    extent = result if total else round_up(stages[-1].height, rows) * stages[-1].line
    lead = 0 if total else _lead(stages[0], stages[-1], rows)
    return Timetable(source, tuple(stages), rows, total, extent, lead)


def _time(
    stages: Sequence[Stage], inputs: Mapping[Stage, Sequence[tuple[Stage, Window]]], rows: int
) -> bool:
    """Set times and rows, from the result backwards; return whether that is possible."""
    stages[-1].period = prod(each[0][1].stride for each in inputs.values())
    for stage in reversed(stages[1:]):
        if not stage.period:  # nothing reads it
            return False
        for read, w in inputs[stage]:
            period = stage.period // w.stride
            if read.period not in (0, period) or len({read.fill, w.fill} - {None}) > 1:
                return False
            ahead = max(0, (rows - 1) * w.stride + w.span - 1 - w.top) // rows
            read.period, read.start = period, min(read.start, stage.start - ahead * period)
            read.fill = read.fill if w.fill is None else w.fill
    for stage in stages[1:]:
        for read, w in inputs[stage]:
            back = ((stage.start - read.start) // read.period + 1) * rows + w.top
            stage.reads.append((read, back))
            read.held = max(read.held, back)
    tick, begin = gcd(*(stage.period for stage in stages)), stages[0].start
    for stage in stages:
        stage.period, stage.start = stage.period // tick, (stage.start - begin) // tick
    return True


def _place(stages: Sequence[Stage], rows: int, end: int) -> None:
    """Place the buffers behind `end`. Those of one strip last for a tick, and share their bytes."""
    for stage in stages:
        if stage.held > rows:
            stage.offset, end = end, end + round_up(stage.held * stage.line, 4)
    last = {read: at for at, stage in enumerate(stages) for read, _ in stage.reads}
    live: list[tuple[int, int, int]] = []  # first byte, end, last reader
    for at, stage in enumerate(stages):
        live = sorted(each for each in live if each[2] >= at)
        if stage.held == rows:
            stage.offset, size = end, round_up(rows * stage.line, 4)
            for low, high, _ in live:
                stage.offset = high if low < stage.offset + size else stage.offset
            live.append((stage.offset, stage.offset + size, last[stage]))
        stage.scratch = round_up(max((high for _, high, _ in live), default=end), _ALIGNMENT)


def _lead(source: Stage, result: Stage, rows: int) -> int:
    """Return by how many bytes the result gets ahead of the copied input, while any is left."""
    copied, each = result.start // source.period + 1, result.period // source.period
    early = min(-(-(source.height - copied * rows) // (each * rows)), -(-result.height // rows))
    ends = (0, early - 1) if early > 0 else ()  # the difference is linear in between
    ahead = (rows * ((n + 1) * result.line - (copied + n * each) * source.line) for n in ends)
    return round_up(max((0, *ahead)), _ALIGNMENT)
