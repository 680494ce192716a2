"""The families of kernels: which cores have each, and which options ask for it."""

from __future__ import annotations

from enum import Enum, auto

from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.vectors import simd_set_for_core
from tinymlaas.compiler.switches import Switches

_MIN_FAST_REGISTERS = 8  # of 32 bits


class KernelFamily(Enum):
    """Kernels that serve one purpose. If several families are asked for, the first one wins."""

    SMALL_CORE = auto()
    """Compact int8 kernels for AVR and MSP430."""
    ESP_NN = auto()
    """Generic kernels that call Espressif's library, if the firmware has it."""
    SOFT_FLOAT = auto()
    """Float layers in integer arithmetic, for cores without an FPU."""
    SIMD = auto()
    """Kernels for AVX2, NEON, RVV and WebAssembly."""
    VECTOR_UNIT = auto()
    """Fast kernels for the ESP32-S3's vector unit (PIE). They keep to the scratch budget."""
    P4_VECTOR_UNIT = auto()
    """The same for the ESP32-P4's vector unit, which has other instructions."""
    FAST = auto()
    """Kernels that spend flash and scratch on a large layer. They keep to the scratch budget."""
    SPECIALISED = auto()
    """Compact kernels that have one integer layer's shapes and scales as constants."""
    GENERIC = auto()
    """Kernels for every shape and core, which layers share. Each layer has one."""

    @staticmethod
    def of_vector_unit(context: KernelContext) -> KernelFamily:
        """Return the family for the target's vector unit; without one, the ESP32-S3's."""
        return KernelFamily.P4_VECTOR_UNIT if context.isa.p4_pie else KernelFamily.VECTOR_UNIT

    def runs_on(self, context: KernelContext) -> bool:
        """Return whether the target can have kernels of this family."""
        match self:
            case KernelFamily.SMALL_CORE:
                return context.core.small
            case KernelFamily.SOFT_FLOAT:
                return context.traits.soft_float and not context.core.small
            case KernelFamily.SIMD:
                return simd_set_for_core(context.target.core) is not None
            case KernelFamily.VECTOR_UNIT | KernelFamily.P4_VECTOR_UNIT:
                return context.isa.has_vector_unit and self is self.of_vector_unit(context)
            case KernelFamily.FAST:
                return context.isa.registers >= _MIN_FAST_REGISTERS
        return True

    def is_wanted(self, switches: Switches) -> bool:
        """Return whether the options ask for kernels of this family."""
        specialise = switches.is_on("specialise")
        match self:
            case KernelFamily.ESP_NN:
                return switches.esp_nn
            case KernelFamily.SOFT_FLOAT | KernelFamily.SIMD:
                return specialise and switches.for_speed
            case KernelFamily.VECTOR_UNIT | KernelFamily.P4_VECTOR_UNIT | KernelFamily.FAST:
                # Also for the least RAM: a schedule takes them wherever their scratch is free.
                return specialise and switches.objective == "latency"
            case KernelFamily.SPECIALISED:
                return specialise
        return True
