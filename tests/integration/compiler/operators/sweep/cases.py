"""Chooses the cases for each row of the table of kernels: series, sizes and options.

A case asks for the kernel of one row, also where a build would find the layer too small to repay
it: in a loop or among others, a layer of any size may get that kernel.
"""

from __future__ import annotations

import random
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum, auto
from functools import cache, lru_cache
from itertools import cycle, islice

from tests.integration.compiler.operators.sweep.series import SERIES, Series, Sides
from tests.integration.compiler.operators.sweep.specimens import Specimen
from tests.support.compiler.operators.simulate import CORES
from tinymlaas.compiler.build import assemble, generic_kernels, with_fused_layers
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.kernels.choice.bands import with_banded_layers
from tinymlaas.compiler.kernels.choice.families import KernelFamily
from tinymlaas.compiler.kernels.choice.table import KERNELS, Kernel, generic_kernel, list_kernels
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext, ScratchBudget
from tinymlaas.compiler.kernels.common.isa import Family, choose_kernel_target
from tinymlaas.compiler.kernels.common.library import inline_library_files
from tinymlaas.compiler.kernels.common.pie.assembly import uses_vector_unit
from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.float32 import QuantizeRowsLayer
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.memory.fetched_constants import with_ram_copy
from tinymlaas.compiler.switches import Switches, parse
from tinymlaas.compiler.updatable.architecture import renumber
from tinymlaas.compiler.update_limits import find_conflicts
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.targets.cores import record_of

PREFIX = "swept"
"""Of the names that a case's module exports."""
_ENTRY = f"{PREFIX}_run"
# Two widths and one more: of a word, of the eight channels that fast kernels unroll, of a vector.
_WORD_SIZES = 9
_UNROLLED_SIZES = 17
_VECTOR_SIZES = 33
_USUAL_SIZE = 16
_USUAL_SIDES = Sides(height=8, width=12, depth=_USUAL_SIZE, count=_USUAL_SIZE)
# The largest offsets that loads and additions take, at which kernels change their form.
_IMMEDIATE_LIMITS = (127, 255, 512, 1023, 4095)
_MAX_SIDE = (1 << 16) + 1
_MAX_CASE_BYTES = 400_000  # of tensors and weights
_MAX_CASE_BYTES_ON_SMALL_CORES = 2_000
_LONG_TILE_BYTES = 8192
_SAMPLED_SERIES = 2
_SAMPLED_EVERY = 9  # of the sizes
_OPTIONS = (
    *("", "", ""),
    "objective=flash",
    "objective=ram",
    "weights-block=on",
    "unaligned=off",
    "fma=off",
    "flash-cache=16k",
)
# Only these reach some rows.
_RARE_OPTIONS = ("convolution=winograd", "library=esp-nn")
_LEVELS = ("-O2", "-O2", "-O2", "-Os")
_HELIUM = re.compile(r"mve|HELIUM|\bvldr")
_ASSEMBLY = re.compile(r'__asm( volatile)?\((?!"" ?:)|nn_vfp\.h|nn_xtensa_fpu\.h')


class Extent(StrEnum):
    """How many cases a row gets. If it does not get all, they differ from core to core."""

    ONE = auto()
    ASSEMBLY = auto()
    """A sample of the sizes for kernels with assembly or intrinsics, and one case for others."""
    ALL = auto()


@dataclass(frozen=True)
class Row:
    """The row `index` among the kernels of a kind of layer."""

    kind: type[Layer]
    index: int

    @property
    def kernel(self) -> Kernel:
        return KERNELS[self.kind][self.index]

    def __str__(self) -> str:
        return f"{self.kind.__name__}[{self.index}] {self.kernel.family.name}"


@dataclass(frozen=True, eq=False)
class SweepCase:
    """A module in which one layer has the kernel `code`, which `row` wrote."""

    row: Row
    series: Series
    sides: Sides
    options: str
    level: str
    specimen: Specimen
    code: KernelCode
    program: Program
    step: int
    context: KernelContext

    def build(self, target: CapabilityClass) -> BuiltModule:
        switches = self.context.switches
        codes = generic_kernels(self.program, _ENTRY, self.context.target, switches)
        codes[self.step] = self.code
        if target.core is Core.AVR:
            codes = [
                with_ram_copy(self.program, step, code)
                for step, code in zip(self.program.steps, codes, strict=True)
            ]
        return assemble(self.program, _ENTRY, target, switches, codes)

    def __str__(self) -> str:
        flags = f"{self.level} {self.options}".strip()
        return f"{self.row}: {self.series.name} {tuple(self.sides)} {flags}"


def list_rows() -> list[Row]:
    return [Row(kind, index) for kind, kernels in KERNELS.items() for index in range(len(kernels))]


class RowCases:
    """Finds the cases of one row on one target. Another `seed` pairs sizes and series anew."""

    def __init__(self, row: Row, target: CapabilityClass, seed: str = "") -> None:
        self._row = row
        self._target = target
        self._random = random.Random(f"{row} {target.core} {target.cpu} {target.mve} {seed}")
        self._is_small_core = record_of(target.core).small

    def list_first_cases(self) -> Iterator[SweepCase]:
        """Yield a case of each series that reaches the row; none if it is for other targets."""
        if not self._row.kernel.family.runs_on(KernelContext(self._target)):
            return
        for series in self._shuffle(_list_series_by_kind().get(self._row.kind, [])):
            size = self._random.randint(2, _WORD_SIZES if self._is_small_core else _USUAL_SIZE)
            if case := self._find_case([series], [*self._list_shapes(size), _USUAL_SIDES]):
                yield case

    def list_cases(self, extent: Extent) -> Iterator[SweepCase]:
        """Yield a case of each series, of each size and at each limit; or a sample of these."""
        all_first_cases = self.list_first_cases()
        count = {Extent.ONE: 1, Extent.ASSEMBLY: _SAMPLED_SERIES, Extent.ALL: None}[extent]
        if not (first_cases := list(islice(all_first_cases, count))):
            return
        has_vectors = any(map(_has_vectors, first_cases))
        has_assembly = has_vectors or any(map(_has_assembly, first_cases))
        sampled = extent is Extent.ASSEMBLY
        if extent is Extent.ONE or (sampled and not has_assembly):
            yield first_cases[0]
            return
        yield from first_cases
        all_series = [case.series for case in first_cases]
        sizes = self._list_sizes(first_cases[0], has_vectors=has_vectors)
        for size in self._shuffle(sizes)[:: _SAMPLED_EVERY if sampled else 1]:
            if case := self._find_case(self._shuffle(all_series), self._list_shapes(size)):
                yield case
        if not self._is_small_core:
            yield from self._list_cases_at_limits(all_series, sampled=sampled)

    def _shuffle(self, sequence: Sequence) -> list:
        return self._random.sample(sequence, len(sequence))

    def _list_sizes(self, case: SweepCase, *, has_vectors: bool) -> range:
        first_input = case.program.values[case.program.steps[case.step].inputs[0]]
        if has_vectors and first_input.dtype.itemsize == 1:
            return range(1, _VECTOR_SIZES + 1)
        unrolls = has_vectors or self._row.kernel.family is KernelFamily.FAST
        return range(1, (_UNROLLED_SIZES if unrolls else _WORD_SIZES) + 1)

    def _list_cases_at_limits(
        self, all_series: Sequence[Series], *, sampled: bool
    ) -> Iterator[SweepCase]:
        sides = [side for side in Sides._fields if any(side in s.long_sides for s in all_series)]
        for side in self._shuffle(sides)[: 1 if sampled else None]:
            long_series = self._shuffle([s for s in all_series if side in s.long_sides])
            limits = self._shuffle(_IMMEDIATE_LIMITS)[: 1 if sampled else None]
            cases = [
                case
                for size, series in zip(limits, cycle(long_series))
                if (case := self._find_case([series], [_make_long_sides(side, size)]))
            ]
            yield from cases
            series = cases[0].series if cases else long_series[0]
            if not sampled and (largest := self._find_largest_case(series, side)):
                yield largest

    def _find_largest_case(self, series: Series, side: str) -> SweepCase | None:
        """Bisect for the longest `side` that the row accepts, within the bytes of a case."""
        probe = _IMMEDIATE_LIMITS[0]
        probe_bytes = _count_bytes(_lower(series, _make_long_sides(side, probe), ""))
        accepted = 0
        refused = min(_MAX_SIDE, probe * _MAX_CASE_BYTES // probe_bytes) + 1
        size = refused - 1
        largest = None
        while accepted < size:
            try:
                case = self._make_case(series, _make_long_sides(side, size), "")
            except UnsupportedModel:  # the operator itself has a limit
                case = None
            if case:
                accepted = size
                largest = case
            else:
                refused = size
            size = (accepted + refused) // 2
        return largest

    def _list_shapes(self, size: int) -> list[Sides]:
        """Return shapes of that depth, whose other sides go through all sizes too."""
        count = _permute(size, "count")
        width = _permute(size, "width")
        tight = Sides(height=1 + size % 3, width=width, depth=size, count=count)
        roomy = tight._replace(height=4 + size % 5, width=8 + width % 9)
        tiny = Sides(height=1, width=2, depth=size, count=2)
        return [*self._shuffle([tight, roomy]), tiny]

    def _find_case(self, all_series: Iterable[Series], shapes: Sequence[Sides]) -> SweepCase | None:
        options = self._shuffle(_OPTIONS)
        cases = (
            self._make_case(series, sides, option)
            for series in all_series
            for sides in shapes
            for option in dict.fromkeys([*options, *_RARE_OPTIONS])
        )
        return next(filter(None, cases), None)

    def _make_case(self, series: Series, sides: Sides, options: str) -> SweepCase | None:
        """Return the case, or None if the layer does not get the row's kernel."""
        family = self._row.kernel.family
        switches = _parse(options)
        context = KernelContext(choose_kernel_target(self._target, switches), switches)
        if not (family.is_wanted(switches) and family.runs_on(context) and self._takes(options)):
            return None
        try:
            program = _lower(series, sides, options if switches.updatable else "")
            if self._is_small_core and _count_bytes(program) > _MAX_CASE_BYTES_ON_SMALL_CORES:
                return None
            program = _with_special_layers(program, context)
            kinds = [type(step.layer) for step in program.steps]
            if self._row.kind not in kinds:
                return None
            step = kinds.index(self._row.kind)
            may_fuse = switches.allows_fused_multiply_add(self._target.core)
            context = replace(context, fused_simd=may_fuse and QuantizeRowsLayer not in kinds)
            code = self._write(program.steps[step].layer, f"{_ENTRY}_l{step}", context)
            if code and switches.updatable:  # another layer may refuse that
                generic_kernels(program, _ENTRY, context.target, switches)
        except UnsupportedModel:
            if switches.updatable:
                return None
            raise
        if code is None:
            return None
        level = self._random.choice(_LEVELS)
        specimen = _write_specimen(series, sides)
        return SweepCase(
            self._row, series, sides, options, level, specimen, code, program, step, context
        )

    def _takes(self, options: str) -> bool:
        """Return whether a user may give `options` for the target."""
        switches = _parse(options)
        if switches.esp_nn and not record_of(self._target.core).idf_target:
            return False
        if not switches.unaligned and self._target.core.hosted:
            return False
        return not any(find_conflicts(self._target, switches))

    def _write(self, layer: Layer, function: str, context: KernelContext) -> KernelCode | None:
        """Return one of the row's variants, with the scratch that the options would give it."""
        family = self._row.kernel.family
        switches = context.switches
        budget = ScratchBudget(winograd=switches.winograd)
        if switches.flash_cache:
            budget = ScratchBudget(_LONG_TILE_BYTES, _LONG_TILE_BYTES, long_tiles=True)
        context = context.with_budget(budget)
        if not (code := self._write_within_budget(layer, function, context)):
            return None
        if switches.least_ram and code.scratch_bytes and family is not KernelFamily.GENERIC:
            cramped = context.with_free_scratch(code.scratch_bytes // 2)
            return self._write_within_budget(layer, function, cramped) or code
        return code

    def _write_within_budget(
        self, layer: Layer, function: str, context: KernelContext
    ) -> KernelCode | None:
        def takes_layer(kernel: Kernel) -> bool:
            holds = all(condition(layer, context) for condition in kernel.when)
            return holds and kernel.write(layer, function, context) is not None

        own = self._row.kernel
        if not all(condition(layer, context) for condition in own.when):
            return None
        if own.family is KernelFamily.GENERIC and context.updatable:
            variants = [generic_kernel(layer, function, context)]
        else:
            variants = list(list_kernels(layer, function, context, own.family))
        rivals = [kernel for kernel in KERNELS[self._row.kind] if kernel.family is own.family]
        if not variants or (rivals[1:] and next(filter(takes_layer, rivals)) is not own):
            return None
        return self._random.choice(variants)


@cache
def _parse(options: str) -> Switches:
    return parse(dict(option.split("=") for option in options.split()))


def _permute(size: int, side: str) -> int:
    """Map the sizes of each class onto each other, so that a side does not follow the depth."""
    ends = (0, _WORD_SIZES, _UNROLLED_SIZES, _VECTOR_SIZES)
    start = max(end for end in ends if end < size) + 1
    sizes = range(start, min(end for end in ends if end >= size) + 1)
    return random.Random(side).sample(sizes, len(sizes))[size - start]


def _make_long_sides(side: str, size: int) -> Sides:
    return Sides(height=3, width=4, depth=8, count=4)._replace(**{side: size})


@lru_cache(4096)
def _write_specimen(series: Series, sides: Sides) -> Specimen:
    return series.write(sides)


@lru_cache(4096)
def _lower(series: Series, sides: Sides, options: str) -> Program:
    switches = _parse(options)
    program = _write_specimen(series, sides).lower(switches)
    return renumber(program) if switches.updatable else program


def _with_special_layers(program: Program, context: KernelContext) -> Program:
    """Return `program` with the layers that a build makes for some targets only."""
    return with_fused_layers(with_banded_layers(program, context), context)


@cache
def _list_series_by_kind() -> dict[type[Layer], list[Series]]:
    """Return the series whose programs have each kind of layer, for speed, flash or Linux."""
    series_by_kind: dict[type[Layer], list[Series]] = {}
    contexts = [KernelContext(CORES["m4"], _parse(text)) for text in ("", "objective=flash")]
    contexts.append(KernelContext(CapabilityClass(core=Core.X86_64), _parse("")))
    for series in SERIES:
        program = _lower(series, _USUAL_SIDES, "")
        programs = [program, *(_with_special_layers(program, context) for context in contexts)]
        for kind in {type(step.layer) for variant in programs for step in variant.steps}:
            series_by_kind.setdefault(kind, []).append(series)
    return series_by_kind


def _count_bytes(program: Program) -> int:
    weights = (getattr(step.layer, "weights", None) for step in program.steps)
    weight_bytes = sum(getattr(array, "nbytes", 0) for array in weights)
    return weight_bytes + sum(value.nbytes for value in program.values.values())


def _read_source(code: KernelCode, *, with_library: bool) -> str:
    """Return a kernel's C, with the names of the files that it includes."""
    parts = [*code.includes, *code.library, code.source()]
    parts += [snippet.text for snippet in code.snippets]
    if with_library:
        parts.append(inline_library_files([n for n in code.library if n.endswith(".c")])[0])
    return "".join(parts)


def _has_vectors(case: SweepCase) -> bool:
    if case.row.kernel.family is KernelFamily.SIMD or uses_vector_unit(case.code):
        return True
    has_helium = case.context.isa.family is Family.MVE
    return has_helium and bool(_HELIUM.search(_read_source(case.code, with_library=True)))


def _has_assembly(case: SweepCase) -> bool:
    """The assembly in the library's C files is for Arm's DSP extension, and others skip it."""
    return bool(_ASSEMBLY.search(_read_source(case.code, with_library=case.context.target.dsp)))
