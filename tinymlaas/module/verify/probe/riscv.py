"""Saves, prepares and restores the state of an RV32 core, so that our code can run on it.

Registers are named as in RISC-V's privileged specification. The *stub* is a few routines of ours in
the board's RAM, which `call_stub` runs by name. `_undo` lists the steps that restore the firmware.
"""

from __future__ import annotations

import contextlib
from functools import partial

from tinymlaas.contract.device import Fpu
from tinymlaas.contract.module.measurement import CycleCounter
from tinymlaas.module.verify.probe import stub_code
from tinymlaas.module.verify.probe.core import CpuFault, HaltedCore, StubResults
from tinymlaas.module.verify.probe.errors import BoardUnavailable, WrongBoard
from tinymlaas.module.verify.probe.remote import GdbError
from tinymlaas.targets.cores import record_of

_INTERRUPTS_ON = 1 << 3  # MIE in mstatus
_FPU_ON = 3 << 13  # FS in mstatus
_MACHINE_MODE = 3
# By the value of mcause.
_CAUSES = {
    0: "a misaligned jump",
    1: "an instruction access fault",
    2: "an illegal instruction",
    3: "a breakpoint instruction",
    4: "a misaligned load",
    5: "a load access fault",
    6: "a misaligned store",
    7: "a store access fault",
}


class RiscV(HaltedCore):
    """A 32-bit RISC-V core under a debug probe, halted in any privilege mode."""

    stub = stub_code.RISCV
    offsets = stub_code.RISCV_OFFSETS
    argument_register = "a0"
    link_register = "ra"

    def check_core_type(self) -> None:
        """Raise `WrongBoard` unless the core is an RV32 with the extensions the module needs."""
        core_name = self.target.core.value
        registers = self.remote.registers
        if "sp" not in registers or "ra" not in registers or registers["ra"].size != 4:
            raise WrongBoard(
                f"the module is for an {core_name}, but the board has a core that is not an RV32: "
                "compile it for this board"
            )
        if "mstatus" not in registers or "mtvec" not in registers:
            raise BoardUnavailable(
                "this debug server does not offer the core's control registers: use OpenOCD"
            )
        present = self._read_optional_register("misa")  # 0 if the core does not tell
        needed = record_of(self.target.core).extensions
        # misa has one bit for each extension: bit 0 for A, bit 1 for B, and so on.
        missing_extensions = [
            letter for letter in needed if not present >> ord(letter) - ord("a") & 1
        ]
        if present and missing_extensions:
            raise WrongBoard(
                f"the module is for an {core_name}, but the board's core lacks the extension "
                f"{missing_extensions[0].upper()}: compile it for this board"
            )

    def _read_optional_register(self, name: str) -> int:
        try:
            return self.remote.get(name)
        except GdbError:
            return 0

    def _save_state(self) -> None:
        """Save x1 (ra) to x31 and the trap registers, and switch to machine mode."""
        self._save_registers(
            [*self._register_names("ra", 31), "pc", "mstatus", "mtvec", "mepc", "mcause"]
        )
        with contextlib.suppress(GdbError):
            self._save_registers(["mtval"])
        with contextlib.suppress(GdbError):
            if self.remote.get("priv") != _MACHINE_MODE:
                self._save_registers(["priv"])
                self.remote.write_register("priv", _MACHINE_MODE)

    def _register_names(self, first: str, count: int) -> list[str]:
        """Return the GDB server's names for `count` consecutive CPU registers from `first` on."""
        registers = self.remote.registers
        if first not in registers:
            raise GdbError(f"the GDB server does not offer the register {first}")
        start = registers[first].number
        return [
            name for name, register in registers.items() if 0 <= register.number - start < count
        ]

    def _mask_interrupts(self) -> None:
        self.remote.write_register("mstatus", self.remote.get("mstatus") & ~_INTERRUPTS_ON)

    def _set_up(self) -> None:
        """Route traps to the stub, enable and save the FPU, and start the cycle counter."""
        self.counter = None
        self.period = 1 << 64
        self.remote.write_register("mtvec", self.address_of("trap"))
        if self.target.fpu is not Fpu.NONE:
            self.remote.write_register("mstatus", self.remote.get("mstatus") | _FPU_ON)
            self._save_registers(self._register_names("ft0", 32))
            former = self.call_stub("swap_fcsr", 0).result0  # 0 rounds to nearest
            self._undo.append(partial(self.call_stub, "swap_fcsr", former))
        # Bit 0 of mcountinhibit stops the cycle counter.
        if (inhibited := self._read_optional_register("mcountinhibit")) & 1:
            self._save_registers(["mcountinhibit"])
            self.remote.write_register("mcountinhibit", inhibited & ~1)
        with contextlib.suppress(CpuFault):  # some cores have no mcycle
            # Time the stub's idle loop to see whether the counter advances; 1 says to read it.
            box = self.call_stub("measure", self.address_of("idle"), 0, 1)
            if box.before != box.after:
                self.counter = CycleCounter.MCYCLE

    def _reset_registers(self) -> None:
        self.remote.write_register("sp", self._ram.stop)

    def _is_under_our_control(self) -> bool:
        pc = self.remote.get("pc")
        return pc in self._ram or pc in self._code

    def _counter_arguments(self) -> tuple[int, int]:
        return int(self.counter is not None), 0

    def _may_have_wrapped(self, box: StubResults) -> bool:
        return False

    def _fault_name(self, number: int) -> str:
        # The stub records mcause + 1, because 0 means that there was no fault.
        return _CAUSES.get(number - 1, f"the trap {number - 1:#x}")
