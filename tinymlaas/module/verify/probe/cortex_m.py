"""Saves, prepares and restores the state of a Cortex-M, so that our code can run on it.

Registers are named as in Arm's architecture reference manuals. The *stub* is a few routines of ours
in the board's RAM, which `call_stub` runs by name. `_undo` lists the steps that restore the
firmware's state; they run in reverse order.
"""

from __future__ import annotations

import contextlib
import struct
from functools import partial

from tinymlaas.contract.device import CapabilityClass, Fpu, Mve
from tinymlaas.contract.module.measurement import CycleCounter
from tinymlaas.module.verify.probe import stub_code
from tinymlaas.module.verify.probe.core import HaltedCore, StubResults
from tinymlaas.module.verify.probe.errors import BoardNeedsReset, BoardUnavailable, WrongBoard
from tinymlaas.module.verify.probe.remote import GdbClient, GdbError
from tinymlaas.targets.cores import non_custom_cores, record_of

SYSTICK_PERIOD = 1 << 24

_DWT_CTRL = 0xE0001000
_DWT_CYCCNT = 0xE0001004
_DWT_LAR = 0xE0001FB0
_SYST_CSR = 0xE000E010
_SYST_RVR = 0xE000E014
_SYST_CVR = 0xE000E018
_CPUID = 0xE000ED00
_VTOR = 0xE000ED08
_CCR = 0xE000ED14
_CFSR = 0xE000ED28
_HFSR = 0xE000ED2C
_CPACR = 0xE000ED88
_MPU_CTRL = 0xE000ED94
_DEMCR = 0xE000EDFC
_FPCCR = 0xE000EF34
_ICIALLU = 0xE000EF50
_DCCIMVAC = 0xE000EF70

# in xPSR
_THUMB = 1 << 24
_EXCEPTION_NUMBER = 0x1FF
_UNPRIVILEGED = 1  # in CONTROL
_TRCENA = 1 << 24  # in DEMCR; it enables the DWT, the unit with the cycle counter
_DWT_KEY = 0xC5ACCE55  # written to DWT_LAR, it unlocks the DWT
_SYSTICK_ON_CORE_CLOCK = 0b101  # ENABLE and CLKSOURCE in SYST_CSR
_FPU_ACCESS = 0xF << 20  # in CPACR, full access to the coprocessors 10 and 11
_AUTOMATIC_FPU_STACKING = 0xC000_0001  # ASPEN, LSPEN and LSPACT
_DEFAULT_FPSCR = 4 << 16  # round to nearest; LTPSIZE is 4 outside Helium's loops
_FPU_BYTES = 4 * 33  # s0 to s31, and FPSCR
_CACHES_ON = 0b11 << 16  # in CCR, the data cache and the instruction cache
_CACHE_LINE = 32
_NMI = 2  # its exception number
_HALTS_FOR_THREAD_MODE = 5  # attempts to halt the firmware outside an interrupt handler

# The encodings of `mrs r0, REGISTER` and `msr REGISTER, r0`.
_SPECIAL = {
    "primask": (bytes.fromhex("eff31080"), bytes.fromhex("80f31088")),
    "control": (bytes.fromhex("eff31480"), bytes.fromhex("80f31488")),
}


class HaltedCortexM(HaltedCore):
    """A Cortex-M of any architecture from ARMv6-M on."""

    stub = stub_code.ARM
    offsets = stub_code.ARM_OFFSETS
    argument_register = "r0"
    link_register = "lr"
    function_bit = 1

    def __init__(self, remote: GdbClient, target: CapabilityClass) -> None:
        """Control a Cortex-M through the GDB connection `remote`, to run modules for `target`."""
        super().__init__(remote, target)
        self._xpsr = "xpsr" if "xpsr" in remote.registers else "cpsr"
        self._record = record_of(target.core)
        # Cores with all of Thumb-2 have fault status registers, and may have a cycle counter.
        self._mainline = self._record.thumb == 2
        self._exception = 0  # the exception in which the firmware was halted; 0 in thread mode
        # Whether a cache is on, and whether the core uses the stub's vector table.
        self._cached = self._own_vectors = False
        # The address of the firmware's HardFault handler, if its vector table stays in use.
        self._firmware_handler: int | None = None

    def check_core_type(self) -> None:
        """Raise `WrongBoard` if the CPUID shows another core. Unknown Cortex-Ms are accepted."""
        registers = self.remote.registers
        if "r12" not in registers or "x12" in registers:
            actual_core = "a core that is not a Cortex-M"
        else:
            part = self.remote.read_word(_CPUID) >> 4 & 0xFFF
            matching_cores = [
                core for core in non_custom_cores() if record_of(core).part_number == part
            ]
            if not part or not matching_cores or self.target.core in matching_cores:
                return
            actual_core = f"a {matching_cores[0]}"
        raise WrongBoard(
            f"the module is for a {self.target.core}, but the board has {actual_core}: compile it "
            "for this board"
        )

    def exit_interrupt(self) -> None:
        """Resume the firmware briefly, a few times, if it was halted in an interrupt handler."""
        for _ in range(_HALTS_FOR_THREAD_MODE):
            if not self.remote.get(self._xpsr) & _EXCEPTION_NUMBER:
                return
            self.remote.run(0.01)

    def detect_caches(self) -> None:
        """Read from CCR whether a cache is on."""
        self._cached = self._record.caches and bool(self.remote.read_word(_CCR) & _CACHES_ON)

    def _evict_from_cache(self, span: range) -> None:
        # OpenOCD's accesses through an ST-Link's hla_swd bypass the cache (its stm32h7x.cfg).
        if self._cached:
            for line in range(span.start - span.start % _CACHE_LINE, span.stop, _CACHE_LINE):
                self.remote.write_word(_DCCIMVAC, line)

    def _save_state(self) -> None:
        """Save the core registers, and switch the MPU off."""
        self._own_vectors = False
        self._firmware_handler = None
        self.counter = None
        self._exception = self.remote.get(self._xpsr) & _EXCEPTION_NUMBER
        self._save_registers([*(f"r{n}" for n in range(13)), "sp", "lr", "pc", self._xpsr])
        # An MPU usually forbids executing from RAM, so the stub cannot be what switches it off.
        if (protection := self._read_optional(_MPU_CTRL)) & 1:
            self._undo.append(partial(self.remote.write_word, _MPU_CTRL, protection))
            self.remote.write_word(_MPU_CTRL, 0)
            if self.remote.read_word(_MPU_CTRL) & 1:
                raise BoardUnavailable(
                    "the firmware has switched the MPU on, and this debug server cannot switch it "
                    "off: use pyOCD or OpenOCD, or a firmware without the MPU"
                )
        if self._cached:
            self._undo.append(lambda: self._flush_by_debugger(self._ram))

    def _mask_interrupts(self) -> None:
        """Set PRIMASK, after making the thread privileged if it is not."""
        control = self._read_special("control")
        self._undo.append(partial(self._set_special, "control", control))
        unprivileged = control & _UNPRIVILEGED and not self._exception
        if unprivileged and not self._set_special("control", control & ~_UNPRIVILEGED):
            raise BoardUnavailable(
                "the firmware was halted in an unprivileged thread, and this debug server cannot "
                "change that: use pyOCD or OpenOCD"
            )
        self._undo.append(partial(self._set_special, "primask", self._read_special("primask")))
        if not self._set_special("primask", 1):
            raise BoardUnavailable("this debug server cannot mask interrupts: use pyOCD or OpenOCD")

    def _read_special(self, name: str) -> int:
        if name in self.remote.registers:
            return self.remote.get(name)
        return self._execute_instruction(_SPECIAL[name][0], 0)

    def _set_special(self, name: str, value: int) -> bool:
        """Write PRIMASK or CONTROL; return whether that has worked.

        QEMU 7 does not offer these registers, and later versions ignore writes to them.
        """
        if self._read_special(name) == value:
            return True
        with contextlib.suppress(GdbError):
            self.remote.write_register(name, value)
        if self._read_special(name) != value:
            self._execute_instruction(_SPECIAL[name][1], value)
        return self._read_special(name) == value

    def _execute_instruction(self, instruction: bytes, r0: int) -> int:
        """Single-step one `instruction` from RAM with interrupts held off, and return r0."""
        start = self._ram.start
        self.write_memory(start, instruction)
        self._set_registers({"r0": r0, "pc": start, self._xpsr: _THUMB | self._exception})
        for _ in range(3):  # QEMU's first step may only wake the core from its sleep
            self.remote.step()
            if (pc := self.remote.get("pc")) != start:
                break
        if pc != start + len(instruction):
            raise BoardNeedsReset(
                f"the core does not execute from the RAM at {start:#x}: reset the board, and "
                "choose another place with --ram-address"
            )
        return self.remote.get("r0")

    def _relocated_stub(self) -> bytes:
        # The stub begins with a vector table, whose entries 2 and 3 are for NMI and HardFault.
        trap = self.address_of("trap") | 1
        return struct.pack("<4I", 0, 0, trap, trap) + self.stub[16:]

    def _reset_registers(self) -> None:
        self._set_registers({"sp": self._ram.stop, self._xpsr: _THUMB | self._exception})

    def _set_up(self) -> None:
        """Catch faults, lift the stack limits, enable the FPU, and start the cycle counter."""
        if self._cached:
            self._flush_by_debugger(range(self._ram.start, self._ram.start + len(self.stub)))
        self._catch_faults()
        if self._record.stack_limits:
            former = self.call_stub("swap_stack_limits", 0, 0)
            limits = (former.result0 % (1 << 32), former.result1)
            self._undo.append(partial(self.call_stub, "swap_stack_limits", *limits))
        if self.target.fpu is not Fpu.NONE or self.target.mve is not Mve.NONE:
            self._enable_and_save_fpu()
        self._start_counter()

    def _catch_faults(self) -> None:
        """Route CPU faults to our stub. With interrupts masked, each becomes a HardFault."""
        if not self._record.fixed_vectors:
            self._write_with_undo(_VTOR, self._ram.start)
            self._own_vectors = self._read_optional(_VTOR) == self._ram.start
        if not self._own_vectors:
            # Address 12 holds the HardFault vector, whose lowest bit marks Thumb code.
            self._firmware_handler = self.remote.read_word(12) & ~1
            with contextlib.suppress(GdbError):  # a blank chip has no handler
                self._set_breakpoint(self._firmware_handler)
                self._undo.append(partial(self._clear_breakpoint, self._firmware_handler))
        if self._mainline:
            for register in (_CFSR, _HFSR):
                before = self.remote.read_word(register)
                self._undo.append(partial(self._clear_new_faults, register, before))

    def _clear_new_faults(self, register: int, before: int) -> None:
        if new := self.remote.read_word(register) & ~before:
            self.call_stub("store", register, new)  # writing 1 clears a bit

    def _enable_and_save_fpu(self) -> None:
        """Switch the FPU on, save its registers and Helium's predicates, and reset FPSCR."""
        self._write_with_undo(_CPACR, self.remote.read_word(_CPACR) | _FPU_ACCESS)
        if self.remote.read_word(_CPACR) & _FPU_ACCESS != _FPU_ACCESS:
            raise WrongBoard(
                "the module needs an FPU, but this core has none that it may use: compile it for "
                "this board"
            )
        # Otherwise our first float instruction would mark the firmware's thread as using the FPU,
        # or complete a postponed save of its registers into RAM that we have borrowed.
        self._write_with_undo(_FPCCR, self.remote.read_word(_FPCCR) & ~_AUTOMATIC_FPU_STACKING)
        if self.target.mve is not Mve.NONE:
            predicates = self.call_stub("swap_predicates", 0).result0 % (1 << 32)
            self._undo.append(partial(self.call_stub, "swap_predicates", predicates))
        self.call_stub("save_fpu")
        saved = self.read_memory(self.address_of("fpu"), _FPU_BYTES)
        self._undo.append(partial(self._load_fpu, saved))
        self._load_fpu(saved[:-4] + struct.pack("<I", _DEFAULT_FPSCR))

    def _load_fpu(self, registers: bytes) -> None:
        self.write_memory(self.address_of("fpu"), registers)
        self.call_stub("load_fpu")

    def _start_counter(self) -> None:
        """Start DWT's cycle counter, or else SysTick. A counter is used only if it advances."""
        if self._mainline:
            self._write_with_undo(_DEMCR, self._read_optional(_DEMCR) | _TRCENA)
            if self._record.locked_counter:
                self.call_stub("store", _DWT_LAR, _DWT_KEY)
            self._write_with_undo(_DWT_CTRL, self._read_optional(_DWT_CTRL) | 1)
            if self._counter_advances(_DWT_CYCCNT):
                self.counter = CycleCounter.DWT
                self.period = 1 << 32
                return
        self._write_with_undo(_SYST_CSR, 0)
        self._undo.append(partial(self.call_stub, "store", _SYST_CVR, 0))
        self._write_with_undo(_SYST_RVR, SYSTICK_PERIOD - 1)
        self.call_stub("store", _SYST_CVR, 0)
        self._write_with_undo(_SYST_CSR, _SYSTICK_ON_CORE_CLOCK)
        if self._counter_advances(_SYST_CVR):
            self.counter = CycleCounter.SYSTICK
            self.period = SYSTICK_PERIOD

    def _counter_advances(self, counter: int) -> bool:
        box = self.call_stub("measure", self.address_of("idle") | 1, 0, counter, 0)
        return box.before != box.after

    def set_counter_period(self, period: int) -> None:
        """Set SysTick's reload value so that the counter wraps after `period` cycles."""
        self.call_stub("store", _SYST_RVR, period - 1)
        self.period = period

    def _write_with_undo(self, register: int, value: int) -> None:
        """Write a Cortex-M system register, and arrange to restore it for the firmware later."""
        self._undo.append(partial(self.call_stub, "store", register, self._read_optional(register)))
        self.call_stub("store", register, value)

    def _read_optional(self, register: int) -> int:
        """Read a Cortex-M system register; return 0 if the core lacks that unit, such as an MPU."""
        try:
            return self.remote.read_word(register)
        except GdbError:
            return 0

    def _flush_by_debugger(self, span: range) -> None:
        """Flush the data and instruction caches from the debugger, when the stub cannot run."""
        self._evict_from_cache(span)
        self.remote.write_word(_ICIALLU, 0)

    def flush_code_caches(self, span: range) -> None:
        """Flush the Cortex-M's caches, if enabled, so that it executes the new code in `span`."""
        if self._cached:
            self.call_stub("each_line", span.start - span.start % _CACHE_LINE, span.stop, _DCCIMVAC)
            self.call_stub("store", _ICIALLU, 0)

    def _is_under_our_control(self) -> bool:
        if self.remote.get(self._xpsr) & _EXCEPTION_NUMBER != self._exception:
            raise BoardNeedsReset(
                "the module has faulted in a way that the core cannot return from, perhaps by "
                "overflowing its stack: reset the board"
            )
        if self._own_vectors:
            return self.remote.read_word(_VTOR) == self._ram.start
        pc = self.remote.get("pc")
        return pc in self._ram or pc in self._code

    def _redirect_to_fault_handler(self, pc: int) -> bool:
        # A server that catches HardFaults stops at our own handler too.
        if pc not in (self._firmware_handler, self.address_of("trap")):
            return False
        self.remote.write_register("pc", self.address_of("trap"))
        return True

    def _counter_arguments(self) -> tuple[int, int]:
        """Return the address that the stub reads as its counter, and 1 if that is SysTick."""
        if self.counter is CycleCounter.SYSTICK:
            return _SYST_CVR, 1
        return _DWT_CYCCNT if self.counter else self._ram.start, 0

    def _elapsed_cycles(self, before: int, after: int) -> int:
        if self.counter is CycleCounter.SYSTICK:  # it counts down
            before, after = after, before
        return super()._elapsed_cycles(before, after)

    def _may_have_wrapped(self, box: StubResults) -> bool:
        return self.counter is not CycleCounter.SYSTICK or bool(box.result1 & 1)

    def _fault_name(self, number: int) -> str:
        return "a non-maskable interrupt" if number == _NMI else "a hard fault"
