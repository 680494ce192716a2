"""Chooses a kernel for each layer: a specialised one if its scratch fits, else a generic one.

Scratch enlarges the arena only at steps where many values are needed. There a kernel may use as
much as direct calls of CMSIS-NN would (an im2col buffer of two columns). At other steps
it may use all bytes that are free anyway.

For latency, large layers then get fast kernels, which may enlarge the arena by a tenth, or a
small one by the least that they need. Layers whose weights outgrow the cache of a serial flash then
get longer tiles, in up to a quarter of the RAM that the board still has free.

The *arena* is the module's one block of RAM, and *scratch* is a kernel's working memory in it.
`codes` holds a kernel for each step, and `live[i]` the bytes of the tensors that are live at step
i.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from tinymlaas.compiler.board_memory import available_bytes
from tinymlaas.compiler.kernels.choice.families import KernelFamily
from tinymlaas.compiler.kernels.choice.table import fast_kernel, find_kernel, specialised_kernels
from tinymlaas.compiler.kernels.choice.worth import (
    computes_much,
    is_worth_fast_kernel,
    is_worth_simd,
    is_worth_simd_kernel,
    is_worth_soft_float,
    small_layer_factor,
)
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import NO_KERNEL, KernelContext, ScratchBudget
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.convolution.transposed import Transposed
from tinymlaas.compiler.layers import ConvLayer, ConvS16Layer, DenseLayer, Layer
from tinymlaas.compiler.layers.banded import BandedProduct
from tinymlaas.compiler.layers.float32 import QuantizeRowsLayer
from tinymlaas.compiler.layers.formulas import ActivatedF32Layer, FormulaF32Layer
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.layers.tiers import Tier
from tinymlaas.compiler.memory.arena import live_bytes, plan_arena
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import MemoryKind

# Bytes of scratch that are tried in turn if no kernel fits the bytes that are free.
_SCRATCH_BUDGETS = (64, 128, 256, 512, 1024, 2048, 4096)
_GROWTH = 0.1  # of the arena, for scratch and the deeper stack together
# The stack that fast kernels add.
_FAST_STACK_BYTES = 128
_GROWTH_STEPS = (256, 512, 1024, 2048)  # extra arena bytes to try if `_GROWTH` is too little
_ALIGNMENT_SLACK = 64  # bytes that a layout may lose between buffers
_BESIDE_ARENA = 1024  # bytes of a board's RAM that are left for stack and data
_FREE_SHARES = (4, 8, 16)  # long tiles take a quarter of the free RAM, or less if that does not fit
_MAX_LONG_TILE_GROWTH = 64 << 10
# A tile is the pixels that a kernel computes at a time. One of 20 pixels of int16 is fairly long
# already, so the arena grows only if that makes it over three times as long.
_FAIR_TILE_BYTES_PER_TAP = 40
_WORTH_GROWTH = 3
# The generic kernels of these have vectors or choose kernels of their own, or are faster without.
_NEEDING_NO_SIMD = ActivatedF32Layer | FormulaF32Layer | LoopLayer | BandedProduct
# A kernel of these families replaces the chosen one, whatever its scratch.
_OVERRIDING_FAMILIES = (
    KernelFamily.SMALL_CORE,
    KernelFamily.ESP_NN,
    KernelFamily.SOFT_FLOAT,
    KernelFamily.SIMD,
)
_Tiled = ConvLayer | ConvS16Layer | DenseLayer | Transposed


@dataclass(frozen=True)
class KernelChooser:
    """Chooses kernels for a program whose steps have the generic kernels `plain`."""

    program: Program
    plain: Sequence[KernelCode]
    context: KernelContext

    @property
    def switches(self) -> Switches:
        """The compiler's options."""
        return self.context.switches

    def choose(self) -> list[KernelCode]:
        """Return the best kernel for each step that the objective and the arena's size allow."""
        if not KernelFamily.SPECIALISED.is_wanted(self.switches):
            return list(self.plain)
        codes = self._choose_low_ram_kernels()
        if not self.switches.for_speed:
            return codes
        return self._lengthen_tiles(self._choose_fast_kernels(codes))

    def _choose_fast_kernels(self, codes: list[KernelCode]) -> list[KernelCode]:
        """Return `codes` with fast kernels for the large layers, as far as the arena may grow.

        All are tried at once with the most scratch, and then all with less. If neither fits, only
        those that fit are added.
        """
        steps = self.program.steps
        small_factor = small_layer_factor(
            [step.layer for step in steps], self.context, self.switches.turns
        )
        large_steps = [
            i
            for i, s in enumerate(steps)
            if is_worth_fast_kernel(s.layer, self.context, small_factor)
        ]
        if not large_steps:
            return codes
        size = plan_arena(self.program, codes, self.switches).size
        live = live_bytes(self.program, codes, self.switches)
        # The arena should stay within `limit`. A kernel's needs may take it to `hard_limit`.
        limit = self._enlarged_arena_limit(size, _GROWTH * size - _FAST_STACK_BYTES)
        hard_limit = self._enlarged_arena_limit(size, _GROWTH_STEPS[-1])

        def first_fitting(i: int, rooms: Sequence[int]) -> KernelCode:
            """Return step `i`'s fast kernel for the first arena size in `rooms` that has one."""
            name = codes[i].function
            winograd = self.switches.winograd
            budgets = (
                ScratchBudget(
                    free_bytes=size - live[i],
                    max_bytes=room - live[i],
                    winograd=winograd,
                    final=room == rooms[-1],
                )
                for room in rooms
            )
            contexts = map(self.context.with_budget, budgets)
            kernels = (fast_kernel(steps[i].layer, name, context) for context in contexts)
            return next(filter(None, kernels), codes[i])

        # A tenth of a small arena may not hold the least scratch of a layer's fast kernel.
        larger_limits = [
            min(size + growth, hard_limit)
            for growth in _GROWTH_STEPS
            if size + growth > limit < hard_limit
        ]
        fast = {i: first_fitting(i, (limit, *larger_limits)) for i in large_steps}
        needed = (live[i] + code.scratch_bytes + _ALIGNMENT_SLACK for i, code in fast.items())
        if (peak := max(needed)) > limit + _ALIGNMENT_SLACK:
            limit = min(peak, hard_limit)
        if self._fits_arena(tried := _replace(codes, fast.items()), limit):
            return tried
        fast = {i: first_fitting(i, (size, limit)) for i in large_steps}  # free bytes may lie apart
        if self._fits_arena(tried := _replace(codes, fast.items()), limit):
            return tried
        # Working in place joins two buffers, which can make the layout worse. So a fast kernel now
        # does that only if the kernel that it replaces did.
        without_new_in_place = [
            (i, replace(k, in_place=k.in_place & codes[i].in_place)) for i, k in fast.items()
        ]
        codes = self._add_fast_kernels_that_fit(codes, without_new_in_place, limit)
        for i, refused in without_new_in_place:
            if codes[i] is not refused and refused.tier is Tier.FAST:
                codes = self._add_with_less_scratch(codes, i, refused, limit)
        return codes

    def _add_with_less_scratch(
        self, codes: list[KernelCode], index: int, refused: KernelCode, limit: int
    ) -> list[KernelCode]:
        """Return `codes` with shorter tiles than those `refused` for a step, if any such fit."""
        layer = self.program.steps[index].layer
        max_scratch = refused.scratch_bytes // 2
        while max_scratch and (
            code := fast_kernel(
                layer, refused.function, self.context.with_free_scratch(max_scratch)
            )
        ):
            code = replace(code, in_place=code.in_place and refused.in_place)
            if self._fits_arena(tried := _replace(codes, [(index, code)]), limit):
                return tried
            max_scratch = min(max_scratch, code.scratch_bytes) // 2
        return codes

    def _lengthen_tiles(self, codes: list[KernelCode]) -> list[KernelCode]:
        """Return `codes` with longer tiles where each tile reads its weights from serial flash."""
        uncached_layers = {
            i: step.layer
            for i, (step, code) in enumerate(zip(self.program.steps, codes, strict=True))
            if isinstance(step.layer, _Tiled)
            and self.switches.outgrows_flash_cache(code.constant_bytes)
            and code.tier is not Tier.WINOGRAD
        }
        if not uncached_layers:
            return codes
        size = plan_arena(self.program, codes, self.switches).size
        live = live_bytes(self.program, codes, self.switches)
        free = self._count_free_ram_bytes(size)

        def lengthen(i: int, old: KernelCode, limit: int) -> KernelCode:
            """Return step `i`'s kernel with long tiles in an arena of `limit` bytes, or `old`."""
            room = limit - live[i] - _ALIGNMENT_SLACK
            budget = ScratchBudget(free_bytes=room, max_bytes=room, long_tiles=True)
            new = fast_kernel(uncached_layers[i], old.function, self.context.with_budget(budget))
            is_fairly_long = (
                old.scratch_bytes >= _FAIR_TILE_BYTES_PER_TAP * uncached_layers[i].weights[0].size
            )
            scratch_to_beat = old.scratch_bytes * (
                _WORTH_GROWTH if is_fairly_long and limit > size else 1
            )
            if new is None or (old.tier is Tier.FAST and new.scratch_bytes <= scratch_to_beat):
                return old
            return replace(new, in_place=new.in_place and old.in_place)

        without_growth = [(i, lengthen(i, codes[i], size)) for i in uncached_layers]
        for share in _FREE_SHARES:
            longer = [(i, lengthen(i, code, size + free // share)) for i, code in without_growth]
            if self._fits_arena(tried := _replace(codes, longer), size + free // _FREE_SHARES[0]):
                return tried
        return self._add_fast_kernels_that_fit(codes, without_growth, size)

    def _count_free_ram_bytes(self, size: int) -> int:
        """Return the bytes beside an arena of `size`, as far as long tiles could take a share."""
        max_growth = _FREE_SHARES[0] * _MAX_LONG_TILE_GROWTH
        if self.switches.fast_ram:  # scratch that outgrows it would be slow
            max_growth = min(max_growth, self.switches.fast_ram)
        if self.switches.ram is not None:
            max_growth = min(max_growth, max(0, self.switches.ram - _BESIDE_ARENA - size))
        return self._enlarged_arena_limit(size, max_growth) - size

    def _fits_arena(self, codes: Sequence[KernelCode], limit: int) -> bool:
        return plan_arena(self.program, codes, self.switches).size <= limit

    def _add_fast_kernels_that_fit(
        self, codes: list[KernelCode], fast: Sequence[tuple[int, KernelCode]], limit: int
    ) -> list[KernelCode]:
        """Return `codes` with those of the `fast` kernels that keep the arena within `limit`."""
        if self._fits_arena(tried := _replace(codes, fast), limit):
            return tried
        # Bisect: try each half on its own, down to single kernels.
        half = len(fast) // 2
        for part in (fast[:half], fast[half:]) if half else ():
            codes = self._add_fast_kernels_that_fit(codes, part, limit)
        return codes

    def _enlarged_arena_limit(self, size: int, growth: float) -> int:
        """Return the arena size `size` plus `growth` bytes, capped by the board's RAM."""
        ram_bytes = size + int(growth) + _BESIDE_ARENA
        room = available_bytes(self.context.target.memory, MemoryKind.RAM, ram_bytes)
        return max(size, room - _BESIDE_ARENA)

    def _choose_low_ram_kernels(self) -> list[KernelCode]:
        """Return specialised kernels, with less scratch if the arena would exceed CMSIS-NN's."""
        unconstrained = [
            next(self._special_kernels(index), code) for index, code in enumerate(self.plain)
        ]
        bound = self._cmsis_nn_arena_bytes()
        if plan_arena(self.program, unconstrained, self.switches).size <= bound:
            return unconstrained
        live = live_bytes(self.program, unconstrained, self.switches)
        spare = [max(0, bound - used) for used in live]
        return [
            self._fastest_within(index, spare[index]) if code.scratch_bytes > spare[index] else code
            for index, code in enumerate(unconstrained)
        ]

    def _fastest_within(self, index: int, spare: int) -> KernelCode:
        """Return a step's fastest kernel within `spare` scratch bytes, or else the
        smallest budget.
        """
        codes = list(self._special_kernels(index))
        fitting = (
            c for limit in (spare, *_SCRATCH_BUDGETS) for c in codes if c.scratch_bytes <= limit
        )
        return next(fitting, self.plain[index])

    def _special_kernels(self, index: int) -> Iterator[KernelCode]:
        layer = self.program.steps[index].layer
        return specialised_kernels(layer, self.plain[index].function, self.context)

    def _cmsis_nn_arena_bytes(self) -> int:
        """Return the size of the arena if all layers used CMSIS-NN with its own scratch."""
        live = live_bytes(self.program, self.plain, self.switches)
        needed = _two_column_bytes if self.switches.for_speed else im2col_buffer_bytes
        scratch = [needed(step.layer) for step in self.program.steps]
        size = plan_arena(self.program, self.plain, self.switches).size
        return max([size, *(a + b for a, b in zip(live, scratch, strict=True))])


def with_overriding_kernels(
    program: Program, codes: Sequence[KernelCode], context: KernelContext
) -> list[KernelCode]:
    """Return `codes` with the kernels of those families that are used whatever their scratch."""
    layers = [step.layer for step in program.steps]
    switches = context.switches
    families = [
        family
        for family in _OVERRIDING_FAMILIES
        if family.runs_on(context) and family.is_wanted(switches)
    ]
    if KernelFamily.SOFT_FLOAT in families and not is_worth_soft_float(layers, context):
        families.remove(KernelFamily.SOFT_FLOAT)
    if KernelFamily.SIMD in families and not is_worth_simd(layers, context):
        families.remove(KernelFamily.SIMD)
    # A dynamic-range layer rounds its inputs, so the last bit of every earlier float matters.
    rounds = any(isinstance(layer, QuantizeRowsLayer) for layer in layers)
    may_fuse = switches.allows_fused_multiply_add(context.target.core)
    context = replace(context, fused_simd=may_fuse and not rounds)

    def override(step: Step, code: KernelCode) -> KernelCode:
        layer = step.layer
        layer_families = [
            f for f in families if f is not KernelFamily.SIMD or is_worth_simd_kernel(layer)
        ]
        layer_context = context.with_no_reasons()
        if better_code := find_kernel(layer, code.function, layer_context, *layer_families):
            return better_code
        lacks_simd = KernelFamily.SIMD in layer_families and not isinstance(layer, _NEEDING_NO_SIMD)
        if lacks_simd and computes_much(program, step):
            reason = next(iter(layer_context.reasons), NO_KERNEL)
            return replace(code, why_scalar=f"no vector kernel: {reason}")
        return code

    return [override(step, code) for step, code in zip(program.steps, codes, strict=True)]


def _replace(
    codes: Sequence[KernelCode], new: Iterable[tuple[int, KernelCode]]
) -> list[KernelCode]:
    """Return `codes` with the kernels of `new`, which are pairs of step index and kernel."""
    return list((dict(enumerate(codes)) | dict(new)).values())


def _two_column_bytes(layer: Layer) -> int:
    """Return the scratch that our specialised convolution needs for two pixels at a time.

    That is CMSIS-NN's im2col buffer, unless the input channels are no multiple of four. Then the
    taps are padded to whole words, and each takes a fifth byte in which the window is collected.
    """
    im2col_bytes = im2col_buffer_bytes(layer)
    if isinstance(layer, ConvLayer) and layer.weights.shape[3] % 4:
        taps = im2col_bytes // 4
        return 5 * round_up(taps, 4)
    return im2col_bytes


def im2col_buffer_bytes(layer: Layer) -> int:
    """Return the bytes of CMSIS-NN's im2col buffer: two columns of int16 (none for 1×1)."""
    if not isinstance(layer, ConvLayer):
        return 0
    _, height, width, depth = layer.weights.shape
    return 0 if height == width == 1 else 2 * 2 * height * width * depth
