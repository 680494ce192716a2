"""Runs our code on a halted core, and then restores the firmware's registers and RAM.

The core counts as *borrowed* from the moment its state is saved until it is restored.
`cortex_m` and `riscv` add what is particular to each architecture.

The *stub* is a few assembly routines (``stub_arm.S``, ``stub_riscv.S``) that are copied into the
board's RAM. Each takes its arguments from a buffer called the *box*, leaves its results there, and
ends at the label ``done``, where a breakpoint waits.
"""

from __future__ import annotations

import contextlib
import struct
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.module.measurement import CycleCounter
from tinymlaas.module.verify.probe.errors import BoardNeedsReset, BoardUnavailable, ModuleFailed
from tinymlaas.module.verify.probe.remote import Disconnected, GdbClient, GdbError

# The stub's buffer: four arguments, and then the fields of `StubResults`.
_BOX = struct.Struct("<4IiI2Q2I")
_ROUTINE_SECONDS = 30.0  # the time limit of one of the stub's routines
# kinds of breakpoint
_SOFTWARE = 0
_HARDWARE = 1


class StubResults(NamedTuple):
    """The results that a routine of the debug stub has left in its buffer in the board's RAM.

    `before` and `after` are the readings of the cycle counter around a call. `fault` is 0 unless
    the core took a fault, at `fault_address`.
    """

    result0: int
    result1: int
    before: int
    after: int
    fault: int
    fault_address: int


@dataclass(frozen=True)
class TimedCall:
    """The status and duration of one function call on a board under a debug probe.

    `count` is its cycles modulo the counter's period, and is complete unless `may_have_wrapped`.
    `seconds` are by this computer's clock.
    """

    status: int
    count: int
    seconds: float
    may_have_wrapped: bool


class CpuFault(ModuleFailed):
    """The board's CPU took a fault at `address`, in the model's `layer` if that is known."""

    def __init__(self, cause: str, address: int, layer: int | None) -> None:
        """Store the CPU fault's cause, address and layer, so that callers can add context."""
        super().__init__(f"{cause} at {address:#x}")
        self.cause = cause
        self.address = address
        self.layer = layer


class NotEnoughBreakpoints(Exception):
    """The core has fewer hardware breakpoints than were asked for."""


Stops = Callable[[int | None], Mapping[int, int]]
"""Given the layer that ran last, returns the addresses to stop at, each with its layer."""


class HaltedCore(ABC):
    """A board's CPU core, halted by a debug probe. Within `take_over` it runs only our code."""

    stub: bytes
    offsets: Mapping[str, int]  # of the stub's labels
    argument_register: str
    link_register: str
    function_bit = 0
    """The bit that is set in function pointers, such as Arm's Thumb bit."""

    def __init__(self, remote: GdbClient, target: CapabilityClass) -> None:
        """Control a core through the GDB connection `remote`, to run modules for `target`."""
        self.remote = remote
        self.target = target
        self.counter: CycleCounter | None = None
        self.period = 1 << 32  # the cycles after which the counter wraps
        self._ram = self._code = range(0)  # the addresses of the borrowed RAM, and of the image
        # What restores each change to the core. These run in reverse order.
        self._undo: list[Callable[[], object]] = []
        self._breakpoints: dict[int, int] = {}  # the kind of each breakpoint, by its address
        # Whether the stub is in RAM, and whether the restored RAM has read back changed.
        self._installed = self._ram_differs = False

    @abstractmethod
    def check_core_type(self) -> None:
        """Raise `WrongBoard` unless the board has the CPU core that the module was built for."""

    @abstractmethod
    def _save_state(self) -> None:
        """Save the firmware's CPU registers, and allow execution from RAM without writing to it."""

    @abstractmethod
    def _mask_interrupts(self) -> None:
        """Disable interrupts, whose handlers would use the RAM that we are about to overwrite."""

    @abstractmethod
    def _set_up(self) -> None:
        """Install fault handling and enable the FPU and cycle counter, once the stub is in RAM."""

    @abstractmethod
    def _reset_registers(self) -> None:
        """Reset the stack pointer and other CPU registers that the debug stub relies on."""

    @abstractmethod
    def _is_under_our_control(self) -> bool:
        """Return whether the CPU core is still set up for our code, and so has not been reset."""

    @abstractmethod
    def _counter_arguments(self) -> tuple[int, int]:
        """Return the arguments that tell the debug stub which cycle counter to read."""

    @abstractmethod
    def _fault_name(self, number: int) -> str:
        """Return a description of the CPU fault that the debug stub has recorded as `number`."""

    def _elapsed_cycles(self, before: int, after: int) -> int:
        return (after - before) % self.period

    def _may_have_wrapped(self, box: StubResults) -> bool:
        return True

    def _redirect_to_fault_handler(self, pc: int) -> bool:
        """Redirect a core that stopped at a fault handler to ours; return whether it did so."""
        return False

    def exit_interrupt(self) -> None:  # noqa: B027 - only a Cortex-M has a mode for handlers
        """Let the firmware run on briefly if it was halted in an interrupt handler."""

    def detect_caches(self) -> None:  # noqa: B027 - most cores have no caches
        """Find out whether the firmware has switched caches on."""

    def _evict_from_cache(self, span: range) -> None:  # noqa: B027 - as above
        """Write the data cache's lines for `span` back to memory, and invalidate them."""

    def read_memory(self, address: int, size: int) -> bytes:
        """Read memory as the core sees it, even if the debugger's accesses bypass its cache."""
        self._evict_from_cache(range(address, address + size))
        return self.remote.read(address, size)

    def write_memory(self, address: int, data: bytes) -> None:
        """Write RAM so that the core sees it, even if the debugger's accesses bypass its cache."""
        self._evict_from_cache(range(address, address + len(data)))
        self.remote.write(address, data)

    def flush_code_caches(self, span: range) -> None:  # noqa: B027 - most cores have no caches
        """Flush the CPU's caches so that it executes the code just written to `span`."""

    def set_counter_period(self, period: int) -> None:
        """Make the counter wrap after `period` cycles. Call it only if the counter is SysTick."""
        raise NotImplementedError

    @contextlib.contextmanager
    def take_over(self, ram: range, saved: bytes, code: range) -> Iterator[None]:
        """Take over a halted core and a `ram` range within the context, and restore both after.

        `saved` is the RAM's former content, and `code` is where the module's image will be. The
        stub is at the beginning of `ram`, the stack at its end.

        Raises:
            BoardUnavailable: the core cannot be taken; it is as it was.
            BoardNeedsReset: it cannot be given back.
        """
        self._ram = ram
        self._code = code
        self._undo = []
        self._ram_differs = False
        restorable = True
        try:
            with self.remote.suspend_cancellation():
                self._save_and_install(saved)
            yield
        except (BoardNeedsReset, Disconnected) as error:
            restorable = False
            raise self._abandon_restore(error) from None
        finally:
            if restorable:
                try:
                    with self.remote.suspend_cancellation():
                        self._restore_firmware()
                except (BoardNeedsReset, Disconnected, GdbError, ModuleFailed) as error:
                    raise self._abandon_restore(error) from None

    def _save_and_install(self, saved: bytes) -> None:
        """Save the firmware's state, install the stub, and record how to undo each step."""
        self._save_state()
        self._undo.append(partial(self._restore_ram, saved))
        self._mask_interrupts()
        self._install_stub()
        self._undo.append(self._uninstall_stub)
        try:
            self._set_up()
        except CpuFault as fault:
            raise BoardUnavailable(
                f"the core cannot be prepared to run the module: it stopped with {fault}; check "
                "that the module is for this board, or use --serial"
            ) from None

    def _restore_firmware(self) -> None:
        """Undo all changes to the core and its RAM, the latest first."""
        if self._installed:
            if not self._is_under_our_control():
                raise _unexpected_reset_error()
            self._repair_stub()
            self._reset_registers()
        while self._undo:
            self._undo.pop()()
        # Not earlier: without its own registers the core would go on in the firmware's data.
        if self._ram_differs:
            raise BoardNeedsReset(
                "the RAM reads back changed after it was restored; DMA or another core may be "
                "writing there. Reset the board, and choose another place with --ram-address"
            )

    def _abandon_restore(self, error: Exception) -> BoardNeedsReset:
        """Give up restoring the firmware: remove our breakpoints, and return the user's error.

        A reset might not remove the breakpoints.
        """
        if isinstance(error, Disconnected):
            return BoardNeedsReset(
                f"the debug server was lost while the firmware was paused ({error}): reset the "
                "board, since its RAM and registers could not be restored"
            )
        with contextlib.suppress(Disconnected, GdbError), self.remote.suspend_cancellation():
            for address in list(self._breakpoints):
                self._clear_breakpoint(address)
        if isinstance(error, BoardNeedsReset):
            return error
        return BoardNeedsReset(
            f"the firmware's state cannot be restored ({error}): reset the board"
        )

    def _save_registers(self, names: Sequence[str]) -> None:
        """Save the CPU registers `names`, to be restored in this order for the firmware."""
        values = {name: self.remote.get(name) for name in names}
        self._undo.append(partial(self._set_registers, values))

    def _set_registers(self, values: Mapping[str, int]) -> None:
        for name, value in values.items():
            self.remote.write_register(name, value)

    def _restore_ram(self, saved: bytes) -> None:
        self.write_memory(self._ram.start, saved)
        self._ram_differs = self.read_memory(self._ram.start, len(saved)) != saved

    def address_of(self, symbol: str) -> int:
        """Return the address, in the board's RAM, of a symbol of the debug stub."""
        return self._ram.start + self.offsets[symbol]

    def _relocated_stub(self) -> bytes:
        return self.stub

    def _install_stub(self) -> None:
        self.write_memory(self._ram.start, self._relocated_stub())
        self._set_breakpoint(self.address_of("done"))
        self._reset_registers()
        self.remote.write_register("pc", self.address_of("done"))
        self._installed = True

    def _uninstall_stub(self) -> None:
        self._installed = False
        self._clear_breakpoint(self.address_of("done"))
        # pyOCD takes a breakpoint out of RAM only when the core next runs, and would then write
        # into the restored RAM. It skips one step if a request to halt came too late.
        self.remote.write_register("pc", self.address_of("done"))
        self.remote.step()
        self.remote.step()

    def _stub_is_intact(self) -> bool:
        stub = self._relocated_stub()[: self.offsets["box"]]
        done = self.offsets["done"]
        ram_content = self.read_memory(self._ram.start, len(stub))
        # The stub's code is compared, except for the four bytes at `done`.
        # Some servers show the breakpoint that they have written at `done`.
        return ram_content[:done] == stub[:done] and ram_content[done + 4 :] == stub[done + 4 :]

    def _repair_stub(self) -> None:
        """Reinstall the debug stub in the board's RAM if a module has overwritten it."""
        if not self._stub_is_intact():
            self.write_memory(self._ram.start, self._relocated_stub())
            self._reset_registers()
            self._uninstall_stub()
            self._install_stub()

    def _set_breakpoint(self, address: int) -> None:
        kind = _SOFTWARE if address in self._ram else _HARDWARE
        # In GDB's protocol, Z inserts a breakpoint and z removes it. The last number is its length.
        self.remote.request(f"Z{kind},{address:x},2")
        self._breakpoints[address] = kind

    def _clear_breakpoint(self, address: int) -> None:
        self.remote.request(f"z{self._breakpoints.pop(address)},{address:x},2")

    def call_stub(self, routine: str, *arguments: int) -> StubResults:
        """Run a routine of the debug stub on the board, and return its results."""
        self._set_up_routine(routine, arguments)
        self._run_until_stop(_ROUTINE_SECONDS, {})
        return self._read_stub_results(None)

    def busy_wait(self, cycles: int) -> tuple[int, float]:
        """Busy-wait about `cycles` on the board; return the actual cycles and wall time."""
        self._set_up_routine("wait", (cycles, 0, *self._counter_arguments()))
        _, seconds = self._run_until_stop(_ROUTINE_SECONDS, {})
        return self._read_stub_results(None).result0 % (1 << 32), seconds

    def time_call(self, function: int, argument: int, limit: float) -> TimedCall:
        """Call and time the `function` at this address on the board, for up to `limit` seconds.

        Raises:
            ModuleFailed: it faulted or did not return.
        """
        self._begin_call(function, argument)
        return self._finish_call(limit, None)

    def measure_layers(
        self, function: int, argument: int, limit: float, stops: Stops
    ) -> list[tuple[int, TimedCall]]:
        """Call `function`, and return the number and the time of each layer that it calls.

        The core is stopped at a layer's entry, and enters it through the stub instead. So the
        image is not changed, and it does not matter whether the counter rests during a halt.

        Raises:
            ModuleFailed: it faulted or did not return.
            NotEnoughBreakpoints: the core has too few hardware breakpoints.
        """
        self._begin_call(function, argument)
        calls: list[tuple[int, TimedCall]] = []
        while True:
            entries = stops(calls[-1][0] if calls else None)
            pc, _ = self._run_until_stop(limit, entries)
            if pc not in entries:
                self._read_stub_results(None)
                return calls
            caller = self.remote.get(self.link_register) & ~self.function_bit
            self._set_up_routine("measure", (pc | self.function_bit, 0, *self._counter_arguments()))
            calls.append((entries[pc], self._finish_call(limit, entries[pc])))
            self.remote.write_register("pc", caller)

    def _begin_call(self, function: int, argument: int) -> None:
        self._reset_registers()
        self.remote.write_register(self.argument_register, argument)
        self._set_up_routine("measure", (function, 0, *self._counter_arguments()))

    def _finish_call(self, limit: float, layer: int | None) -> TimedCall:
        _, seconds = self._run_until_stop(limit, {})
        box = self._read_stub_results(layer)
        count = self._elapsed_cycles(box.before, box.after)
        return TimedCall(box.result0, count, seconds, self._may_have_wrapped(box))

    def _set_up_routine(self, routine: str, arguments: Sequence[int]) -> None:
        words = struct.pack(f"<{len(arguments)}I", *arguments)
        self.write_memory(self.address_of("box"), words.ljust(_BOX.size, b"\0"))
        self.remote.write_register("pc", self.address_of(routine))

    def _read_stub_results(self, layer: int | None) -> StubResults:
        box = StubResults(*_BOX.unpack(self.read_memory(self.address_of("box"), _BOX.size))[4:])
        if box.fault:
            raise CpuFault(self._fault_name(box.fault), box.fault_address, layer)
        return box

    def _run_until_stop(self, limit: float, stops: Mapping[int, int]) -> tuple[int, float]:
        """Resume the core until the stub finishes or a breakpoint hits; return PC and seconds."""
        with self._temporary_breakpoints(stops):
            seconds = 0.0
            previous_pc = None
            while True:
                start_time = time.perf_counter()
                stopped = self.remote.run(limit - seconds)
                seconds += time.perf_counter() - start_time
                pc = self.remote.get("pc")
                if pc == self.address_of("done") or pc in stops:
                    return pc, seconds
                if self._redirect_to_fault_handler(pc):
                    limit = seconds + _ROUTINE_SECONDS
                    continue
                if pc not in self._ram and pc not in self._code:
                    raise _unexpected_reset_error(pc)
                if not stopped:
                    raise ModuleFailed(
                        f"the module was still running at {pc:#x} after {limit:.3g} s, and was "
                        "stopped; if the board is that slow, raise --timeout"
                    )
                if pc == previous_pc:  # one stray stop can be the late effect of an earlier halt
                    raise CpuFault("a breakpoint instruction", pc, None)
                previous_pc = pc

    @contextlib.contextmanager
    def _temporary_breakpoints(self, addresses: Mapping[int, int]) -> Iterator[None]:
        try:
            try:
                for address in addresses:
                    self._set_breakpoint(address)
            except GdbError:
                raise NotEnoughBreakpoints from None
            yield
        finally:
            for address in addresses:
                if address in self._breakpoints:
                    self._clear_breakpoint(address)


def _unexpected_reset_error(pc: int | None = None) -> BoardNeedsReset:
    event = "was reset" if pc is None else f"left the module and is at {pc:#x}"
    return BoardNeedsReset(
        f"the core {event}, most likely because a watchdog expired while the firmware was "
        "paused: reset the board, and use a firmware without a watchdog"
    )
