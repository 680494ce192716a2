"""Lists the machines of qemu-system: their memory map and clock."""

from __future__ import annotations

from dataclasses import dataclass, replace

from tinymlaas.contract.device import MemoryKind, MemoryRegion
from tinymlaas.contract.module.stand_in import XTENSA_MACHINE


@dataclass(frozen=True)
class InstructionClock:
    """Converts the readings of two 32-bit timers in QEMU into an exact instruction count.

    They count instructions of virtual time, never cycles: with QEMU's -icount each instruction
    takes 2**`shift` ns of it. One counter runs at `hertz`, the other is `divider` times slower and
    shows how often the first wrapped. If `divider` is None, they are the lower and upper half of a
    64-bit counter. A tick may be at most a third of an instruction, so that rounding always gives
    the exact number. `source` is the part of the harness that reads the counters, with the macros
    `defines`.
    """

    source: str
    hertz: int
    divider: int | None
    defines: tuple[str, ...] = ()
    shift: int = 8

    def count_instructions(self, fine: int, coarse: int) -> int:
        """Return the instructions executed, given how far QEMU's two timers have advanced."""
        ticks = (self._count_timer_wraps(fine, coarse) << 32) + fine
        numerator = ticks * 1_000_000_000
        denominator = self.hertz << self.shift
        # This divides and rounds to the nearest integer.
        return (2 * numerator + denominator) // (2 * denominator)

    def _count_timer_wraps(self, fine: int, coarse: int) -> int:
        if self.divider is None:
            return coarse
        # The slow timer gives the total ticks roughly. Round what `fine` lacks to whole wraps.
        return max(0, (coarse * self.divider - fine + (1 << 31)) >> 32)


@dataclass(frozen=True)
class VectorUnit:
    """Vector instructions that the emulator lacks.

    Attributes:
        model: The source file of the harness that executes them.
        memories: The emulator's one or two blocks of memory, which hold the machine's regions.
    """

    model: str
    memories: tuple[MemoryRegion, ...]


@dataclass(frozen=True)
class Machine:
    """One machine of an emulator.

    Attributes:
        name: The name by which a board profile chooses it.
        emulator: The name of the emulator's program.
        package: The Debian package that has the emulator.
        arguments: What follows the emulator's name on its command line.
        clock: The timers by which instructions are counted.
        flash: The region for code.
        ram: The region for data.
        weights: The region for constants, if that is not `flash`.
        stack_bytes: The size of the stack. It is smaller if there is less memory.
        support: Further source files that the harness needs on this machine.
        unicorn_cpu: Unicorn's constant for its core, if Unicorn has that.
        vector_unit: The vector instructions that one of the `support` files adds.
    """

    name: str
    emulator: str
    package: str
    arguments: tuple[str, ...]
    clock: InstructionClock
    flash: MemoryRegion
    ram: MemoryRegion
    weights: MemoryRegion | None = None
    stack_bytes: int = 64 * 1024
    support: tuple[str, ...] = ()
    unicorn_cpu: str = ""
    vector_unit: VectorUnit | None = None


def _flash_region(origin: int, length: int, name: str = "flash") -> MemoryRegion:
    return MemoryRegion(name=name, kind=MemoryKind.FLASH, origin=origin, length=length)


def _ram(origin: int, length: int) -> MemoryRegion:
    return MemoryRegion(name="ram", kind=MemoryKind.RAM, origin=origin, length=length)


_KIB = 1 << 10
_MIB = 1 << 20


def _arm_machine(
    name: str,
    clock: InstructionClock,
    flash: MemoryRegion,
    ram: MemoryRegion,
    weights: MemoryRegion | None = None,
    *,
    cpu: str = "",
) -> Machine:
    emulator = "qemu-system-arm"
    model = cpu and f"UC_CPU_ARM_CORTEX_{cpu}"
    arguments = ("-M", name)
    return Machine(
        name, emulator, emulator, arguments, clock, flash, ram, weights, unicorn_cpu=model
    )


def _cmsdk_timer_clock(base: int, hertz: int) -> InstructionClock:
    """CMSDK dual timer (Arm DDI 0479): two 32-bit down-counters, the second divided by 256."""
    return InstructionClock("ticks_cmsdk.c", hertz, 256, defines=(f"TIMER_BASE={base:#x}",))


# Arm MPS2 with the images of AN385, AN386 and AN500: ZBT SSRAM at 0, PSRAM for data.
_MPS2_CLOCK = _cmsdk_timer_clock(0x40002000, 25_000_000)
AN385 = _arm_machine(
    "mps2-an385", _MPS2_CLOCK, _flash_region(0, 4 * _MIB), _ram(0x21000000, 16 * _MIB), cpu="M3"
)
AN386 = _arm_machine(
    "mps2-an386", _MPS2_CLOCK, _flash_region(0, 4 * _MIB), _ram(0x21000000, 16 * _MIB), cpu="M4"
)
AN500 = _arm_machine(
    "mps2-an500", _MPS2_CLOCK, _flash_region(0, 4 * _MIB), _ram(0x60000000, 16 * _MIB), cpu="M7"
)
# AN505 and AN547 start in the secure state: memory and timers at their secure aliases.
AN505 = _arm_machine(
    "mps2-an505",
    _cmsdk_timer_clock(0x50002000, 20_000_000),
    _flash_region(0x10000000, 4 * _MIB),
    _ram(0x38000000, 4 * _MIB),
    cpu="M33",
)
AN547 = _arm_machine(
    "mps3-an547",
    InstructionClock("ticks_sse300.c", 32_000_000, None),
    _flash_region(0x10000000, 512 * _KIB),
    _ram(0x31000000, 4 * _MIB),
    _flash_region(0x70000000, 16 * _MIB, "ddr"),
)
# nRF51822 with 16 KiB of RAM, as on the micro:bit.
MICROBIT = _arm_machine(
    "microbit",
    InstructionClock("ticks_nrf51.c", 16_000_000, 256),
    _flash_region(0, 256 * _KIB),
    _ram(0x20000000, 16 * _KIB),
    cpu="M0",
)
# SiFive's E31 is RV32IMAC in every QEMU, so code cannot use another extension unseen. The generic
# core gains extensions with each version, and from 8.1 on does not start with only F and D off.
# minstret counts in nanoseconds of virtual time, hence one a nanosecond (shift 0).
VIRT = Machine(
    name="virt",
    emulator="qemu-system-riscv32",
    package="qemu-system-misc",
    arguments=("-M", "virt", "-cpu", "sifive-e31", "-bios", "none", "-m", "128M"),
    clock=InstructionClock("ticks_instret.c", 1_000_000_000, None, shift=0),
    flash=_flash_region(0x80000000, 32 * _MIB),
    ram=_ram(0x82000000, 64 * _MIB),
    unicorn_cpu="UC_CPU_RISCV32_SIFIVE_E31",
)
# The E34 is an E31 with single-precision floats. Unicorn's nearest core also has doubles.
VIRT_WITH_FPU = replace(
    VIRT,
    arguments=tuple(argument.replace("sifive-e31", "sifive-e34") for argument in VIRT.arguments),
    unicorn_cpu="UC_CPU_RISCV32_SIFIVE_U34",
)
# An ESP32-P4, whose vector instructions trap into our model of them.
VIRT_WITH_PIE = replace(
    VIRT_WITH_FPU,
    clock=replace(VIRT.clock, defines=("P4_PIE_MODEL",)),
    support=("traps_riscv.S", "p4_pie_model.c"),
    vector_unit=VectorUnit("p4_pie_model.c", (_ram(0x80000000, 128 * _MIB),)),
)
# Of QEMU's Xtensa cores this one is nearest to an ESP32: it has the FPU, MAC16 and loops.
XTENSA_SIM = Machine(
    name=XTENSA_MACHINE,
    emulator="qemu-system-xtensa",
    package="qemu-system-misc",
    arguments=("-M", "sim", "-cpu", "de233_fpu", "-m", "128M"),
    clock=InstructionClock("ticks_icount.c", 1_000_000_000, None, shift=0),
    flash=_flash_region(0xFE000000, 16 * _MIB),  # the reset vector
    ram=_ram(0x03000000, 64 * _MIB),
    weights=_flash_region(0x01000000, 32 * _MIB, "weights"),
    support=("traps_xtensa.S", "pie_model.c"),
    vector_unit=VectorUnit(
        "pie_model.c", (_ram(0, 128 * _MIB), _flash_region(0xFE000000, 16 * _MIB))
    ),
)
