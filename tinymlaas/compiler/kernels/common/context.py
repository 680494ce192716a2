"""Everything that a kernel's writer knows besides its layer and the name of its C function."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.core_traits import CoreTraits
from tinymlaas.compiler.kernels.common.isa import Isa, isa_of, without_vector_unit
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.targets.core_record import CoreRecord
from tinymlaas.targets.cores import record_of

UNLIMITED_BYTES = 1 << 30
# Reasons for declining that several kernels share.
FEW_ELEMENTS = "it computes too few adjacent elements at a time"
INT8_WEIGHTS = "its weights are int8, and its inputs are floats"
NO_KERNEL = "there is none for this operator with this type and shape"
LEFT_OUT_BY_UPDATABLE = "--updatable leaves it out"
UNSUITED_SCALES = "its scales would give other roundings there"


@dataclass(frozen=True)
class ScratchBudget:
    """The scratch memory that a fast kernel may use.

    Attributes:
        free_bytes: So much is unused at the layer's step, and does not enlarge the arena.
        max_bytes: A kernel that needs more must not be written.
        winograd: Winograd's kernel may be tried, which takes more scratch and flash.
        final: If False, a layer that finds no kernel will be offered more.
        long_tiles: Each tile of pixels reads the weights from serial flash again, so tiles should
            be as long as the scratch allows.
    """

    free_bytes: int = 0
    max_bytes: int = UNLIMITED_BYTES
    winograd: bool = False
    final: bool = True
    long_tiles: bool = False

    def bytes_to_use(self, worth_bytes: int) -> int:
        """Return the bytes for a kernel that is worth enlarging the arena up to `worth_bytes`."""
        return min(self.max_bytes, max(self.free_bytes, worth_bytes))


@dataclass(frozen=True, eq=False)
class KernelContext:
    """The circumstances in which a kernel is written.

    Attributes:
        target: The core and its memories.
        switches: The compiler's options.
        budget: The scratch that a fast kernel may use.
        fused_simd: SIMD kernels may fuse a multiplication and an addition of floats, and round
            otherwise than the reference. That depends on the whole program.
        reasons: Why kernels have declined their layers, in order. Copies of a context share the
            list, unless `with_no_reasons` made them.
    """

    target: CapabilityClass
    switches: Switches = field(default_factory=Switches)
    budget: ScratchBudget = field(default_factory=ScratchBudget)
    fused_simd: bool = False
    reasons: list[str] = field(default_factory=list)

    @property
    def updatable(self) -> bool:
        """Whether the C must not depend on trained values; see `common.updatable`."""
        return self.switches.updatable

    @property
    def saves_flash(self) -> bool:
        """Whether a kernel should be small rather than fast."""
        return self.switches.objective == "flash"

    @property
    def core(self) -> CoreRecord:
        """The record of the target's core."""
        return record_of(self.target.core)

    @cached_property
    def isa(self) -> Isa:
        """What integer kernels may use."""
        return isa_of(self.target)

    @cached_property
    def traits(self) -> CoreTraits:
        """What the kernels of floats, trees and front ends may use."""
        return CoreTraits.of(self.target, self.switches)

    def decline(self, reason: str) -> KernelCode | None:
        """Record why a layer does not suit a kernel, and return None in that kernel's place.

        A profile shows the reason to the user, after the words "no fast kernel:".
        """
        self.reasons.append(reason)
        return None

    def with_budget(self, budget: ScratchBudget) -> KernelContext:
        """Return this context with another budget."""
        return replace(self, budget=budget)

    def with_free_scratch(self, size: int) -> KernelContext:
        """Return this context with a budget of `size` bytes, none of which enlarge the arena."""
        return self.with_budget(ScratchBudget(free_bytes=size, max_bytes=size))

    def with_no_reasons(self) -> KernelContext:
        """Return this context with an empty list of reasons of its own."""
        return replace(self, reasons=[])

    def without_vector_unit(self) -> KernelContext:
        """Return the context in which an ESP32-S3 or P4 gets scalar kernels."""
        return replace(self, target=without_vector_unit(self.target))


Writer = Callable[[Any, str, KernelContext], KernelCode | None]
"""Writes a layer's kernel as the C function of the given name; None if the layer is unsuited."""
GenericWriter = Callable[[Any, str, KernelContext], KernelCode]
"""A `Writer` that takes every layer of its class."""
