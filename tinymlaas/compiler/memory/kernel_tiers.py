"""Lists the kernels of a layer that trade speed for scratch, for a schedule to choose from."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from math import prod

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.isa import isa_of, without_vector_unit
from tinymlaas.compiler.kernels.common.pie.assembly import uses_vector_unit
from tinymlaas.compiler.kernels.common.updatable import if_usable
from tinymlaas.compiler.kernels.common.vectors import simd_set_for_core
from tinymlaas.compiler.kernels.convolution import small_cores
from tinymlaas.compiler.kernels.product.float32 import CoreTraits
from tinymlaas.compiler.kernels.tables.fast import ScratchBudget, fast_kernel, is_worth_fast_kernel
from tinymlaas.compiler.kernels.tables.generic import generic_kernel
from tinymlaas.compiler.kernels.tables.soft_float import soft_float_kernel
from tinymlaas.compiler.kernels.tables.specialised import specialise
from tinymlaas.compiler.kernels.tables.vector import vector_kernel
from tinymlaas.compiler.layers import (
    AddLayer,
    Convolution,
    DenseLayer,
    Layer,
    PoolLayer,
    TransposeConvLayer,
)
from tinymlaas.compiler.memory.kernel_choice import im2col_buffer_bytes
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of

_ANY = 1 << 30
_LITTLE = 256  # bytes of scratch; a slower kernel is not worth what it saves of these
# Cycles, in those of the fast kernel.
_VECTORS, _WINOGRAD, _CRAMPED, _SPECIALISED, _GENERIC = 0.3, 0.7, 1.08, 1.35, 3.0
_SMALLER_TILE = 1.25
_VECTOR_UNIT, _CRAMPED_VECTOR_UNIT = 0.2, 0.5  # of the ESP32-S3
# The vector kernels of other layers would add stack and flash to a module that is to be small.
_VECTORS_IN_LEAST_RAM = Convolution | TransposeConvLayer | DenseLayer | PoolLayer | AddLayer
_LIBRARY_FLOATS = 8.0  # cycles with the C library's floats, relative to our soft-float kernel
_FEW = 8  # pixels; with fewer in a call, a fast kernel is hardly faster


@dataclass(frozen=True, eq=False)
class KernelTier:
    """One kernel option for a layer, which takes about `slowness` times the fast
    kernel's cycles.
    """

    code: KernelCode
    slowness: float
    fast: bool = False


@dataclass(frozen=True)
class KernelTiers:
    """Lists a layer's kernel options on `target`, from fast with much scratch to slow
    with little.
    """

    target: CapabilityClass
    switches: Switches

    def tiers(self, layer: Layer, function: str, *, large: bool, strip: bool) -> list[KernelTier]:
        """Return the kernel options of `layer`, the fastest first.

        `large` says that the whole layer is worth a fast scalar kernel, and `strip` that `layer` is
        only a strip of its rows.

        A strip of many pixels has no kernel slower than a fast one, whose scratch is a small part
        of the arena.
        """
        if record_of(self.target.core).small:
            far = family_of(self.target.core) is CoreFamily.AVR
            if code := if_usable(small_cores.kernel(layer, function, far=far), layer):
                return [KernelTier(code, 1)]
        quick = self.switches.for_speed and self.switches.is_on("specialise")
        capacity = self.switches.capacity
        if quick and (code := soft_float_kernel(layer, self.target, function, capacity)):
            plain = generic_kernel(layer, function, CoreTraits.of(self.target, self.switches))
            return [KernelTier(code, 1), KernelTier(plain, _LIBRARY_FLOATS)]
        found: list[KernelTier] = []
        if self.switches.is_on("specialise"):
            found += self._fast_tiers(layer, function) if large else ()
            many = not isinstance(layer, Convolution) or prod(layer.output_shape[:3]) >= _FEW
            if not (strip and many and any(tier.fast for tier in found)):
                found += self._specialised_tiers(layer, function)
        if strip and not any(tier.slowness >= 1 for tier in found):
            code = generic_kernel(layer, function, CoreTraits.of(self.target, self.switches))
            found.append(KernelTier(code, _GENERIC if found else 1))
        return [*self._vector_unit_tiers(layer, function, strip=strip), *found]

    def with_larger_tiles(self, layer: Layer, tier: KernelTier, spare: int) -> KernelCode:
        """Return the kernel of `tier`, rebuilt with larger tiles if `spare` scratch bytes
        allow it.
        """
        if not (tier.fast and 0 < tier.code.scratch_bytes < spare):
            return tier.code
        long_tiles = self.switches.outgrows_flash_cache(tier.code.constant_bytes)
        allowed = ScratchBudget(spare, spare, tier.slowness == _WINOGRAD, long_tiles=long_tiles)
        code = fast_kernel(layer, self.target, tier.code.function, allowed)
        fits = code and code.scratch_bytes <= spare and code.in_place == tier.code.in_place
        return code if code and fits else tier.code

    def _vector_unit_tiers(
        self, layer: Layer, function: str, *, strip: bool
    ) -> Iterator[KernelTier]:
        """Yield the ESP32-S3's kernels. They only add to the others, so the least RAM stays."""

        def within(most: int) -> KernelCode | None:
            code = fast_kernel(layer, self.target, function, ScratchBudget(0, most))
            if code is None or not uses_vector_unit(code) or code.scratch_bytes > most:
                return None
            return replace(code, alignment=4) if strip else code  # more only makes it faster

        wanted = self.switches.objective == "latency" and self.switches.is_on("specialise")
        wanted = wanted and isa_of(self.target).pie and is_worth_fast_kernel(layer, self.target)
        wanted = wanted and (self.switches.for_speed or isinstance(layer, _VECTORS_IN_LEAST_RAM))
        if wanted and (first := within(_ANY)):
            yield KernelTier(first, _VECTOR_UNIT, fast=True)
            if (least := _shrink_scratch(first, within)) is not first:
                yield KernelTier(least, _CRAMPED_VECTOR_UNIT, fast=True)

    def _fast_tiers(self, layer: Layer, function: str) -> Iterator[KernelTier]:
        scalar = without_vector_unit(self.target)

        def within(most: int, *, winograd: bool = False) -> KernelCode | None:
            allowed = ScratchBudget(0, most, winograd)
            code = fast_kernel(layer, scalar, function, allowed) if most >= 0 else None
            return code if code and code.scratch_bytes <= most else None

        if self.switches.objective != "latency":
            return
        vectors = simd_set_for_core(self.target.core) if self.switches.for_speed else None
        if vectors and (code := vector_kernel(layer, vectors, function, fused=False)):
            yield KernelTier(code, _VECTORS)
        if (first := within(_ANY)) is None:
            return
        other = within(_ANY, winograd=True) if self.switches.winograd else None
        if other and other.snippets != first.snippets:
            yield KernelTier(other, _WINOGRAD, fast=True)
        yield KernelTier(first, 1, fast=True)
        if (least := _shrink_scratch(first, within)) is not first:
            yield KernelTier(least, _CRAMPED, fast=True)

    def _specialised_tiers(self, layer: Layer, function: str) -> Iterator[KernelTier]:
        slowness, most = _SPECIALISED, _ANY
        small = self.switches.objective == "flash"
        for code in specialise(layer, self.target, function, small=small):
            if code.scratch_bytes < most:
                yield KernelTier(code, slowness)
                slowness, most = slowness * _SMALLER_TILE, code.scratch_bytes
            if most <= max(_LITTLE, im2col_buffer_bytes(layer)):
                return


def _shrink_scratch(code: KernelCode, within: Callable[[int], KernelCode | None]) -> KernelCode:
    """Return the kernel with the least scratch; `within` gives one with at most so many bytes."""
    while less := within(code.scratch_bytes // 2 - 1) or within(code.scratch_bytes - 1):
        code = less
    return code
