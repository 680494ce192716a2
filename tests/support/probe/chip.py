"""The debug port of a Cortex-M, simulated on top of QEMU, for the real pyOCD and OpenOCD.

It has what Arm's debug interface (ADIv5) and the architecture manuals define for halting debug:
a debug port, a memory access port, a ROM table, and the core's debug registers. Everything else is
QEMU's, so the servers' flash drivers work on QEMU's nRF51. The firmware must be firmware.c.
"""

from __future__ import annotations

import contextlib
import re
import struct
from collections.abc import Iterator

from tests.support.probe.boards import HELPERS
from tinymlaas.module.verify.probe.remote import GdbClient, GdbError

_ROM, _SCS, _DWT, _FPB = 0xE00FF000, 0xE000E000, 0xE0001000, 0xE0002000
_AIRCR, _DFSR = 0xE000ED0C, 0xE000ED30
_DHCSR, _DCRSR, _DCRDR, _DEMCR = 0xE000EDF0, 0xE000EDF4, 0xE000EDF8, 0xE000EDFC
_COMPARATORS = range(_FPB + 8, _FPB + 24, 4)
_HALTED, _AT_BREAKPOINT, _AT_RESET = 1, 2, 8  # in DFSR
_SPECIAL = 20  # the selector of CONTROL and PRIMASK
_GET_PRIMASK, _SET_PRIMASK, _GET_CONTROL, _STORE = (HELPERS + 4 * n for n in range(4))
_RAM = range(0x2000_0000, 0x4000_0000)
_BLOCK, _NO_BLOCK = 256, (-1, b"")
_BKPT = re.compile(rb"[\x00\x11\xab]\xbe")  # as the servers and their flash algorithms write it


def _component(base: int, kind: int, part: int) -> dict[int, int]:
    """Return the identification registers of one of Arm's CoreSight components."""
    values = (part & 0xFF, 0xB0 | part >> 8, 0x0B, 0, 0x0D, kind << 4, 0x05, 0xB1)
    return {base + 0xFD0: 4} | {base + 0xFE0 + 4 * n: value for n, value in enumerate(values)}


class BusError(Exception):
    pass


class Chip:
    """The memory as a debugger sees it."""

    def __init__(self, port: int) -> None:
        self._qemu = GdbClient("127.0.0.1", port, 60)
        xpsr = "xpsr" if "xpsr" in self._qemu.registers else "cpsr"
        self._names = {**{n: f"r{n}" for n in range(13)}, 13: "sp", 14: "lr", 15: "pc", 16: xpsr}
        self._names[17] = "sp"  # the firmware has only the main stack
        self._own = {_ROM: 0xFFF0F003, _ROM + 4: 0xFFF02003, _ROM + 8: 0xFFF03003, _FPB: 0x40}
        for component in ((_ROM, 1, 0x471), (_SCS, 14, 8), (_DWT, 14, 10), (_FPB, 14, 11)):
            self._own |= _component(*component)
        self._own |= dict.fromkeys((_DFSR, _DHCSR, _DCRSR, _DCRDR, _DEMCR), 0)
        self._instructions: set[int] = set()  # of BKPT, at which QEMU would take a fault
        self._breakpoints: set[int] = set()
        self._running = self._was_reset = False
        self._block = _NO_BLOCK
        self._resume()

    def _resume(self) -> None:
        compared = (self._own.get(address, 0) for address in _COMPARATORS)
        wanted = {(v & 0x1FFF_FFFC) + (2 if v >> 30 == 2 else 0) for v in compared if v & 1}
        wanted |= self._instructions
        for address in wanted ^ self._breakpoints:
            self._qemu.request(f"{'Z' if address in wanted else 'z'}0,{address:x},2")
        self._breakpoints, self._running = wanted, True
        self._qemu.resume()

    def _pause(self) -> bool:
        """Stop QEMU; return whether the core was running, and had not reached a breakpoint."""
        if not self._running:
            return False
        self._running = False
        if (self._qemu.wait_for_stop(0) or self._qemu.halt()).startswith(b"T05"):
            self._own[_DFSR] |= _AT_BREAKPOINT
            return False
        return True

    @contextlib.contextmanager
    def _bus(self) -> Iterator[None]:
        """A debug port reaches memory while the core runs; QEMU must be stopped for that."""
        running = self._pause()
        try:
            yield
        except GdbError:
            raise BusError from None
        finally:
            if running:
                self._resume()

    def _step(self) -> None:
        pc = self._qemu.get("pc")
        for _ in range(3):  # the first step may only wake the core
            self._qemu.step()
            if self._qemu.get("pc") != pc:
                return

    def _helper(self, address: int, r0: int = 0, r1: int = 0) -> int:
        """Have the core execute one instruction, for what QEMU's server cannot do; return r0."""
        xpsr = self._names[16]
        kept = {name: self._qemu.get(name) for name in ("r0", "r1", "pc", xpsr)}
        for name, value in {"r0": r0, "r1": r1, "pc": address, xpsr: 1 << 24}.items():
            self._qemu.write_register(name, value)
        self._step()
        result = self._qemu.get("r0")
        for name, value in kept.items():
            self._qemu.write_register(name, value)
        return result

    def _is_own(self, address: int) -> bool:
        in_system_control = _SCS <= address < _SCS + 0xFD0
        return address in self._own or (address >= 0xE000_0000 and not in_system_control)

    def read(self, address: int, size: int) -> bytes:
        if address < _RAM.stop and size <= 4 and not self._running:  # OpenOCD reads word by word
            start = address & -_BLOCK
            if self._block[0] != start:
                with self._bus():
                    self._block = start, self._qemu.read(start, _BLOCK)
            return self._block[1][address - start :][:size]
        if address < 0xE000_0000:
            with self._bus():
                return self._qemu.read(address, size)
        words = (self._read_register(at) for at in range(address & ~3, address + size, 4))
        return b"".join(struct.pack("<I", word) for word in words)[address & 3 :][:size]

    def _read_register(self, address: int) -> int:
        if not self._is_own(address):
            with self._bus():
                return self._qemu.read_word(address)
        if address != _DHCSR:
            return self._own.get(address, 0)
        if self._running and self._qemu.wait_for_stop(0.001):
            self._running = False
            self._own[_DFSR] |= _AT_BREAKPOINT
        status = 1 << 16 | (0 if self._running else 1 << 17 | 2) | self._was_reset << 25
        self._was_reset = False
        return self._own[_DHCSR] & 0b1001 | status

    def write(self, address: int, data: bytes) -> None:
        self._block = _NO_BLOCK
        if address in _RAM:
            self._instructions = {a for a in self._instructions if not 0 <= a - address < len(data)}
            found = (address + each.start() for each in _BKPT.finditer(data))
            self._instructions.update(at for at in found if at % 2 == 0)
            with self._bus():
                self._qemu.write(address, data)
            return
        for offset, (value,) in enumerate(struct.iter_unpack("<I", data.ljust(4, b"\0"))):
            self._write_register(address + 4 * offset, value)

    def _write_register(self, address: int, value: int) -> None:
        if address == _AIRCR:
            if value & 0b101:
                self._reset()
        elif not self._is_own(address):
            with self._bus():
                self._helper(_STORE, address, value)
        elif address == _DFSR:
            self._own[_DFSR] &= ~value
        elif address == _DCRSR:
            self._transfer(value & 0x7F, writes=bool(value >> 16))
        else:
            self._own[address] = value & 1 | 0x40 if address == _FPB else value
            if address == _DHCSR:
                self._control(halt=bool(value & 2), step=bool(value & 4))

    def _control(self, *, halt: bool, step: bool) -> None:
        if halt:
            self._own[_DFSR] |= _HALTED if self._pause() else 0
        elif step and not self._running:
            self._step()
            self._own[_DFSR] |= _HALTED
        elif not self._running:
            self._resume()

    def _transfer(self, selector: int, *, writes: bool) -> None:
        name, value = self._names.get(selector), self._own[_DCRDR]
        with self._bus():
            if writes and name:
                self._qemu.write_register(name, value & ~1 if name == "pc" else value)
            elif writes and selector == _SPECIAL:
                self._helper(_SET_PRIMASK, value & 1)
            elif selector == _SPECIAL:
                self._own[_DCRDR] = self._helper(_GET_CONTROL) << 24 | self._helper(_GET_PRIMASK)
            elif not writes:
                self._own[_DCRDR] = self._qemu.get(name) if name else 0

    def _reset(self) -> None:
        self._pause()
        self._qemu.monitor("system_reset")
        self._qemu.read(0, 4)  # the reset is done once the next request is answered
        self._was_reset, self._instructions = True, set()
        if self._own[_DEMCR] & 1:
            self._own[_DFSR] |= _AT_RESET
        else:
            self._resume()


class AccessPorts:
    """The memory access port, and if the chip is `locked` the control port of an nRF52.

    A locked chip prints `ERASED` when it is told to erase itself.
    """

    ERASED = "THE WHOLE CHIP WAS ERASED"

    def __init__(self, chip: Chip, *, locked: bool = False) -> None:
        self._chip, self._nordic, self._locked = chip, locked, locked
        self._control, self._address = 0x2300_0052, 0

    def _next(self, count: int = 1) -> tuple[int, int]:
        """Return the address and size of a transfer of data, and advance."""
        address, size = self._address, count << (self._control & 3)
        if self._control & 0x30:
            self._address += size
        return address, size

    def read(self, register: int) -> int:
        if register >> 24 == 1 and self._nordic:
            return {0xFC: 0x0288_0000, 0x0C: int(not self._locked)}.get(register & 0xFF, 0)
        if register == 0x0C:
            address, size = self._next()
            return int.from_bytes(self._chip.read(address, size), "little") << 8 * (address & 3)
        if 0x10 <= register < 0x20:
            banked = self._address & ~0xF | register & 0xC
            return int.from_bytes(self._chip.read(banked, 4), "little")
        known = {0: self._control | 0x40, 4: self._address, 0xF8: _ROM | 3, 0xFC: 0x0477_0021}
        return known.get(register, 0)

    def write(self, register: int, value: int) -> None:
        if register == 0x0C:
            address, size = self._next()
            self._chip.write(address, struct.pack("<I", value >> 8 * (address & 3))[:size])
        elif 0x10 <= register < 0x20:
            self._chip.write(self._address & ~0xF | register & 0xC, struct.pack("<I", value))
        elif register == 0:  # it has no packed transfers
            self._control = value & ~0x20 if value & 0x20 else value
        elif register == 4:
            self._address = value
        elif register == 0x0100_0004 and value:
            print(self.ERASED, flush=True)
            self._locked = False

    def read_words(self, count: int) -> list[int]:
        return list(struct.unpack(f"<{count}I", self._chip.read(*self._next(count))))

    def write_words(self, values: list[int]) -> None:
        self._chip.write(self._next(len(values))[0], struct.pack(f"<{len(values)}I", *values))
