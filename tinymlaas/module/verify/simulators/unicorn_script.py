"""Runs the test harness in Unicorn, as qemu-system would: ``python -I unicorn_script.py SETTINGS``.

Unicorn's engine is under the GPL. So this is a program of its own: it imports nothing of tinymlaas,
and nothing imports it. `unicorn.py` writes its settings, as JSON.

Unicorn is only a core. This adds memory, a counter of instructions, semihosting, and the entry into
the firmware's fault handler. The exit status and standard error are the firmware's.
"""

# ruff: noqa: E402 - the settings say where Unicorn is
from __future__ import annotations

import contextlib
import ctypes
import io
import json
import os
import struct
import sys
from typing import Any, BinaryIO

with open(sys.argv[1], encoding="utf-8") as _file:
    SETTINGS = json.load(_file)
sys.path.append(SETTINGS["packages"])


def exit_for_own_error(kind: type[BaseException], error: BaseException, _: object) -> None:
    """End with one line and the status that says that the firmware is not at fault."""
    print(f"{kind.__name__}: {error}", file=sys.stderr, flush=True)
    os._exit(SETTINGS["own_error"])


sys.excepthook = exit_for_own_error

import unicorn as uc
from unicorn import arm_const as arm
from unicorn import riscv_const as riscv
from unicorn.unicorn_py3.unicorn import uclib

PAGE = 4096
TRANSLATION_BYTES = 64 << 20  # the default is 1 GiB
NOWHERE = 0xFFFFFFFF  # Unicorn wants an address to stop at
# Arm's "Semihosting for AArch32 and AArch64", which RISC-V has adopted.
# The operations, then the file handles that we give out, and the number of fopen's mode "rb".
OPEN = 0x01
CLOSE = 0x02
WRITE0 = 0x04
WRITE = 0x05
READ = 0x06
EXIT = 0x20
INPUT_FILE = 1
OUTPUT_FILE = 2
MODE_RB = 1
MAX_MESSAGE_BYTES = 1000
# `fault` in unicorn_hooks.c; negative, to tell them from Unicorn's own errors.
ABSENT_INSTRUCTION = -1
UNALIGNED_ACCESS = -2
BAD_FETCH = (uc.UC_ERR_FETCH_UNMAPPED, uc.UC_ERR_FETCH_PROT)
BAD_READ = (uc.UC_ERR_READ_UNMAPPED, uc.UC_ERR_READ_PROT)
BAD_WRITE = (uc.UC_ERR_WRITE_UNMAPPED, uc.UC_ERR_WRITE_PROT)

Allocate = ctypes.CFUNCTYPE(ctypes.c_void_p, ctypes.c_size_t)
Write = ctypes.CFUNCTYPE(None, ctypes.c_void_p, ctypes.c_size_t)


class Shared(ctypes.Structure):
    """What the script shares with the hooks: ``struct shared`` in unicorn_hooks.c."""

    _fields_ = [
        ("allocate", Allocate),
        ("write", Write),
        *((name, ctypes.c_void_p) for name in ("read_register", "write_register", "stop")),
        ("flash", ctypes.c_char_p),
        ("instructions", ctypes.c_void_p),
        *((name, ctypes.POINTER(ctypes.c_uint32)) for name in ("absent", "word_aligned")),
        *((name, ctypes.c_uint32) for name in ("begin", "end")),
        *((name, ctypes.c_int32) for name in ("thumb", "pc_register", "epsr_register")),
        *((name, ctypes.c_uint32) for name in ("fault", "fault_address", "traced")),
    ]


def read_flash(program: str, origin: int) -> bytes:
    """Return the contents of the flash at `origin`: the loaded segments of an ELF32 file."""
    with open(program, "rb") as file:
        elf = file.read()
    # These are the ELF header's e_phoff, e_phentsize and e_phnum. A segment of kind 1 is PT_LOAD.
    table, entry_bytes, entries = struct.unpack_from("<I10xHH", elf, 28)
    image = bytearray()
    for number in range(entries):
        kind, offset, _, address, size = struct.unpack_from(
            "<5I", elf, table + number * entry_bytes
        )
        if kind == 1 and size and address >= origin:
            start = address - origin
            image += bytes(max(start + size - len(image), 0))
            image[start : start + size] = elf[offset : offset + size]
    return bytes(image)


def to_words(numbers: list[int]) -> Any:
    """Return `numbers` as an array for C, followed by a zero."""
    return (ctypes.c_uint32 * (len(numbers) + 1))(*numbers)


def address_of(function: Any) -> ctypes.c_void_p:
    """Return the address of a function in a shared library."""
    return ctypes.cast(function, ctypes.c_void_p)


class EmulatedCore:
    """A core with its memory and hooks, after a reset. Subclasses know the architecture."""

    ARCHITECTURE: tuple[int, int]
    PC: int
    ARGUMENTS: tuple[int, int]
    REQUEST: bytes  # the instruction that asks for semihosting
    THUMB = 0

    def __init__(self, hooks: ctypes.CDLL, flash: bytes, cpu: int) -> None:
        self.hooks = hooks
        self.flash = flash
        self.origin = SETTINGS["flash"][0]
        self.engine: Any = uc.Uc(*self.ARCHITECTURE)
        self.engine.ctl_set_cpu_model(cpu)
        self.engine.ctl_set_tcg_buffer_size(TRANSLATION_BYTES)
        self.engine.mem_map(*SETTINGS["flash"], uc.UC_PROT_READ | uc.UC_PROT_EXEC)
        self.engine.mem_map(*SETTINGS["ram"], uc.UC_PROT_READ | uc.UC_PROT_WRITE)
        self.engine.mem_write(self.origin, flash)
        # The hooks count instructions in this page, which the firmware can read.
        self.counter = (ctypes.c_uint64 * (PAGE // 8))()
        self.engine.mem_map_ptr(SETTINGS["counter"], PAGE, uc.UC_PROT_READ, self.counter)
        self.lent: list[Any] = []  # keeps the memory alive that the hooks have allocated
        self.trace = bytearray()
        self.shared = Shared(
            Allocate(self._allocate),
            Write(lambda text, size: self.trace.extend(ctypes.string_at(text, size))),
            *map(address_of, (uclib.uc_reg_read, uclib.uc_reg_write, uclib.uc_emu_stop)),
            flash,
            ctypes.addressof(self.counter),
            *(to_words(SETTINGS[name]) for name in ("absent", "word_aligned")),
            *(self.origin, self.origin + len(flash)),
            *(self.THUMB, self.PC, arm.UC_ARM_REG_EPSR),
        )

    def _allocate(self, size: int) -> int:
        self.lent.append((ctypes.c_uint64 * (size // 8 + 1))())
        return ctypes.addressof(self.lent[-1])

    def _add_hook(self, kinds: int, function: Any) -> None:
        """Add a hook in C for all addresses; Unicorn's binding takes only Python functions."""
        # To Unicorn, a range that begins after its end means all addresses.
        everywhere = ctypes.c_uint64(1), ctypes.c_uint64(0)
        handle = ctypes.byref(ctypes.c_size_t())
        if error := uclib.uc_hook_add(
            self.engine._uch, handle, kinds, address_of(function), None, *everywhere
        ):
            raise uc.UcError(error)

    def run(self, inputs: BinaryIO, outputs: BinaryIO, trace_settings: list[int]) -> int:
        """Run the firmware until it exits or its trace is complete; return its exit status."""
        count = ctypes.c_size_t(len(trace_settings))
        self.hooks.begin_run(ctypes.byref(self.shared), to_words(trace_settings), count)
        self._add_hook(uc.UC_HOOK_BLOCK, self.hooks.on_block)
        if trace_settings:
            self._add_hook(uc.UC_HOOK_MEM_READ | uc.UC_HOOK_MEM_WRITE, self.hooks.on_access)
        pc = self.reset()
        faulted = False
        while True:
            error, pc = self._run_from(pc)
            if self.shared.traced:
                return 0
            if error in (uc.UC_ERR_EXCEPTION, uc.UC_ERR_INSN_INVALID) and self._is_request(pc):
                operation, block = map(self.engine.reg_read, self.ARGUMENTS)
                if operation == EXIT:
                    return self._read_words(block, 2)[1]
                self.engine.reg_write(
                    self.ARGUMENTS[0], self._serve(operation, block, inputs, outputs)
                )
                pc += len(self.REQUEST)
            elif faulted:
                sys.exit(f"lockup: the fault handler has failed too, at {pc:#010x}")
            else:
                pc = self.enter_fault_handler(error, pc)
                faulted = True

    def _run_from(self, pc: int) -> tuple[int, int]:
        """Run until the core stops; return why, and where."""
        error = uc.UC_ERR_OK
        try:
            self.engine.emu_start(pc | self.THUMB, NOWHERE)
        except uc.UcError as stop:
            error = stop.errno
        if fault := self.shared.fault:
            self.shared.fault = 0
            return -fault, self.shared.fault_address
        return error, self.engine.reg_read(self.PC)

    def _is_request(self, pc: int) -> bool:
        return pc >= self.origin and self.flash.startswith(self.REQUEST, pc - self.origin)

    def _read_words(self, address: int, count: int) -> tuple[int, ...]:
        return struct.unpack(f"<{count}I", self.engine.mem_read(address, 4 * count))

    def _serve(self, operation: int, block: int, inputs: BinaryIO, outputs: BinaryIO) -> int:
        """Answer a request for semihosting. The firmware gets no other files than these two."""
        try:
            if operation == READ:
                _, address, size = self._read_words(block, 3)
                data = inputs.read(size)
                self.engine.mem_write(address, data)
                return size - len(data)
            if operation == WRITE:
                _, address, size = self._read_words(block, 3)
                outputs.write(self.engine.mem_read(address, size))
                outputs.flush()  # the file's size shows the progress
                return 0
            if operation == WRITE0:
                for address in range(block, block + MAX_MESSAGE_BYTES):
                    if (byte := self.engine.mem_read(address, 1)) == b"\0":
                        break
                    sys.stderr.buffer.write(byte)
                return 0
            if operation == OPEN:
                return INPUT_FILE if self._read_words(block, 2)[1] == MODE_RB else OUTPUT_FILE
        except uc.UcError:  # the module has given the harness an address without memory
            return NOWHERE
        return 0 if operation == CLOSE else NOWHERE

    def reset(self) -> int:
        """Do what the core does at a reset, and return its first instruction's address."""
        raise NotImplementedError

    def enter_fault_handler(self, error: int, pc: int) -> int:
        """Do what the core does at a fault at `pc`, and return the handler's address."""
        raise NotImplementedError


class EmulatedCortexM(EmulatedCore):
    """A Cortex-M; see "Exception entry behavior" in the Armv7-M Architecture Reference Manual."""

    # With UC_MODE_MCLASS, Unicorn would take a Cortex-M33 whatever the model.
    ARCHITECTURE = uc.UC_ARCH_ARM, uc.UC_MODE_THUMB
    PC = arm.UC_ARM_REG_PC
    ARGUMENTS = arm.UC_ARM_REG_R0, arm.UC_ARM_REG_R1
    REQUEST = bytes.fromhex("abbe")  # bkpt 0xab
    THUMB = 1
    CONTROL_SPACE = 0xE000E000
    CFSR = 0xE000ED28
    HARD_FAULT = 3
    THUMB_STATE = 1 << 24
    STATUS = {  # the bits of CFSR
        **dict.fromkeys(BAD_FETCH, 0x100),  # IBUSERR
        **dict.fromkeys((*BAD_READ, *BAD_WRITE), 0x8200),  # PRECISERR and BFARVALID
        uc.UC_ERR_INSN_INVALID: 0x10000,  # UNDEFINSTR
        ABSENT_INSTRUCTION: 0x80000,  # NOCP
        UNALIGNED_ACCESS: 0x1000000,  # UNALIGNED
    }
    INVALID_STATE = 0x20000  # INVSTATE

    def reset(self) -> int:
        """Take the stack and the first address from the vector table."""
        self.engine.mem_map(self.CONTROL_SPACE, PAGE, uc.UC_PROT_READ | uc.UC_PROT_WRITE)
        stack, start = self._read_words(self.origin, 2)
        self.engine.reg_write(arm.UC_ARM_REG_SP, stack)
        return start

    def enter_fault_handler(self, error: int, pc: int) -> int:
        """Push the frame and set CFSR, as for a HardFault."""
        engine = self.engine
        # The frame has eight words, aligned to 8 bytes. Only LR and PC, at byte 20, are filled in.
        frame = (engine.reg_read(arm.UC_ARM_REG_SP) - 32) & 0xFFFFFFF8
        for address in (frame - PAGE, frame, frame + 31):  # the stack may have left the RAM
            page = address & 0xFFFFFFFF & -PAGE
            with contextlib.suppress(uc.UcError):
                engine.mem_map(page, PAGE)
        # Bit 5 of CPSR is the Thumb state.
        in_thumb = engine.reg_read(arm.UC_ARM_REG_CPSR) & 0x20
        status = self.STATUS.get(error, 0) if in_thumb else self.INVALID_STATE
        engine.mem_write(frame + 20, struct.pack("<2I", engine.reg_read(arm.UC_ARM_REG_LR), pc))
        engine.mem_write(self.CFSR, struct.pack("<I", status))
        engine.reg_write(arm.UC_ARM_REG_SP, frame)
        engine.reg_write(arm.UC_ARM_REG_EPSR, self.THUMB_STATE)  # ends an IT block
        return self._read_words(self.origin + 4 * self.HARD_FAULT, 1)[0]


class EmulatedRv32(EmulatedCore):
    """An RV32 in machine mode; see `mcause` in the RISC-V privileged specification."""

    ARCHITECTURE = uc.UC_ARCH_RISCV, uc.UC_MODE_RISCV32
    PC = riscv.UC_RISCV_REG_PC
    ARGUMENTS = riscv.UC_RISCV_REG_A0, riscv.UC_RISCV_REG_A1
    REQUEST = bytes.fromhex("73001000 13507040")  # ebreak, srai x0, x0, 7
    CAUSES = {
        **dict.fromkeys(BAD_FETCH, 1),
        ABSENT_INSTRUCTION: 2,
        uc.UC_ERR_INSN_INVALID: 3,  # ebreak
        **dict.fromkeys(BAD_READ, 5),
        **dict.fromkeys(BAD_WRITE, 7),
    }
    cause = 0

    def reset(self) -> int:
        """Start at the beginning of the flash."""
        self.engine.hook_add(uc.UC_HOOK_INTR, self._on_exception)
        return int(self.origin)

    def _on_exception(self, engine: Any, cause: int, _: object) -> None:
        self.cause = cause
        engine.reg_write(self.PC, engine.reg_read(self.PC) - 4)  # Unicorn has advanced it by 4
        engine.emu_stop()

    def enter_fault_handler(self, error: int, pc: int) -> int:
        """Set `mepc` and `mcause`, as for a trap."""
        self.engine.reg_write(riscv.UC_RISCV_REG_MEPC, pc)
        self.engine.reg_write(riscv.UC_RISCV_REG_MCAUSE, self.CAUSES.get(error, self.cause))
        return int(self.engine.reg_read(riscv.UC_RISCV_REG_MTVEC))


def main() -> int:
    """Run the firmware, and then once more for its trace if that is wanted."""
    # `constants` is Unicorn's module with the names of that architecture's CPU models.
    kind, constants = (EmulatedCortexM, arm) if SETTINGS["thumb"] else (EmulatedRv32, riscv)
    hooks = ctypes.CDLL(os.path.abspath(SETTINGS["hooks"]))
    flash = read_flash(SETTINGS["program"], SETTINGS["flash"][0])
    cpu = getattr(constants, SETTINGS["cpu"])
    with open(SETTINGS["inputs"], "rb") as inputs, open(SETTINGS["outputs"], "wb") as outputs:
        status = kind(hooks, flash, cpu).run(inputs, outputs, [])
        if status or not SETTINGS["trace"]:
            return status
        # Hooks on memory are slow, and have changed results: the outputs come from a run without.
        inputs.seek(0)
        machine = kind(hooks, flash, cpu)
        status = machine.run(inputs, io.BytesIO(), SETTINGS["trace"])
    with open(SETTINGS["trace_file"], "wb") as file:
        file.write(machine.trace)
    return status


if __name__ == "__main__":
    sys.exit(main())
