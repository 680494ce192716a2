"""Connects to a board through a debug probe, using a running or a newly started GDB server."""

from __future__ import annotations

import contextlib
import re
import warnings
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from tinymlaas.contract.device import CapabilityClass, Counter, DeviceProfile
from tinymlaas.contract.errors import UsageError
from tinymlaas.module.verify.probe import servers, signals
from tinymlaas.module.verify.probe.board import ProbedBoard
from tinymlaas.module.verify.probe.chips import find_chip_traits
from tinymlaas.module.verify.probe.cortex_m import HaltedCortexM
from tinymlaas.module.verify.probe.errors import BoardUnavailable, WrongBoard
from tinymlaas.module.verify.probe.firmware_layout import FirmwareLayout
from tinymlaas.module.verify.probe.flash import Flash
from tinymlaas.module.verify.probe.free_flash import FreeFlash
from tinymlaas.module.verify.probe.placement import FreeRam
from tinymlaas.module.verify.probe.remote import Disconnected, GdbClient, GdbError
from tinymlaas.module.verify.probe.riscv import RiscV
from tinymlaas.module.verify.probe.servers import DebugServer
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of
from tinymlaas.targets.counters import choose_cycle_counter

RESTORED = "the board was restored"
_ADDRESS = re.compile(r"(?:tcp://)?(?:(\[[0-9A-Fa-f:.]+\]|[\w.-]*):)?(\d{1,5})", re.ASCII)
_CORES = {CoreFamily.CORTEX_M: HaltedCortexM, CoreFamily.RV32: RiscV}


@dataclass(frozen=True)
class ProbeSetup:
    """The settings for reaching a board and running modules on it.

    Attributes:
        gdb: The ``HOST:PORT`` of a GDB server that is already running. Without it, pyOCD or OpenOCD
            is started.
        probe_id: The serial number of the probe that it is started for.
        targets: Either one pyOCD target name or OpenOCD's scripts.
        flash: Whether images run from free flash, and not from RAM.
        ram: The address of the RAM to borrow.
        timeout: The seconds that an inference may take. It may take ten times its modelled time if
            that is more.
        flash_range: The addresses of flash that the user says are free.
        firmware: The layout of the board's firmware, which shows what memory is free.
        warn: Is called if the rest of the flash changes during a run, also one that fails.
    """

    gdb: str | None = None
    probe_id: str | None = None
    targets: tuple[str, ...] = ()
    flash: bool = False
    ram: int | None = None
    timeout: float = 10.0
    flash_range: range | None = None
    firmware: FirmwareLayout | None = None
    warn: Callable[[str], None] = field(default=warnings.warn, compare=False)

    def __post_init__(self) -> None:
        if self.gdb is not None:
            parse_host_and_port(self.gdb)

    @property
    def name(self) -> str:
        """A description of the probed board for messages, such as "the board at probe 1234"."""
        if self.gdb is not None:
            return f"the board at {self.gdb}"
        return f"the board at probe {self.probe_id}" if self.probe_id else "the board at the probe"

    def safety_warning(self, target: CapabilityClass, profile: DeviceProfile | None) -> str:
        """Return the safety warning that a user must accept before a probe halts the board."""
        sentences = [
            f"The firmware on {self.name} will be paused while the module runs.",
            "Timers, DMA, watchdogs and motors keep running meanwhile.",
            *find_chip_traits(target, profile).risks,
        ]
        if self.ram is None and self.firmware is None:
            sentences.append("It is assumed that no DMA is waiting to use the borrowed RAM.")
        if self.flash:  # what the server can do is not known yet: connecting would halt the core
            sentences.append(
                "If the debug server can program this chip, which is checked first, the module is "
                f"written to {FreeFlash(self.flash_range, self.firmware).describe()}. They are "
                "erased again afterwards, and the firmware is restarted before and after that."
            )
        else:
            sentences.append("RAM and registers are restored afterwards; flash is not written.")
        return " ".join(sentences)


def parse_flash_range(text: str) -> range:
    """Parse ``START:END``, where END is the first address that is not included."""
    with contextlib.suppress(ValueError):
        start, end = (int(address, 0) for address in text.split(":"))
        if 0 <= start < end <= 1 << 32:
            return range(start, end)
    raise UsageError("--flash-range takes two addresses, START:END, such as 0x80000:0xc0000")


def parse_host_and_port(address: str) -> tuple[str, int]:
    """Parse ``HOST:PORT``. As in GDB, the host may be left out for this machine."""
    match = _ADDRESS.fullmatch(address)
    if match is None or not 0 < int(match[2]) < 1 << 16:
        raise UsageError(f"--gdb takes HOST:PORT, such as localhost:3333, not {address!r}")
    return (match[1] or "localhost").strip("[]"), int(match[2])


def check_target(target: CapabilityClass, profile: DeviceProfile | None = None) -> None:
    """Raise `WrongBoard` if modules for `target` cannot be run through a probe at all."""
    if family_of(target.core) not in _CORES or record_of(target.core).source_only:
        other = "--ssh" if family_of(target.core) is CoreFamily.LINUX else "--serial"
        raise WrongBoard(
            f"a debug probe runs modules for Cortex-M and RV32, and this one is for {target.core}: "
            f"use {other}"
        )
    if choose_cycle_counter(target, profile) is not Counter.STANDARD:
        raise WrongBoard(
            "this chip lacks its architecture's standard cycle counter, which a probe needs: "
            "use 'tinymlaas harness' and --serial"
        )


@contextlib.contextmanager
def connect(
    connection: ProbeSetup, target: CapabilityClass, profile: DeviceProfile | None = None
) -> Iterator[ProbedBoard]:
    """Halt the board's core, and let its firmware go on when the context ends.

    Ctrl-C takes effect only after the board has been restored.

    Raises:
        BoardUnavailable: the board cannot be reached.
        WrongBoard: it has another core than `target`.
        NotInstalled, UsageError: see `servers.run_debug_server`.
    """
    check_target(target, profile)
    with contextlib.ExitStack() as stack:
        checkpoint = stack.enter_context(signals.postpone_signals(outcome=lambda: RESTORED))
        if connection.gdb is not None:
            host, port = parse_host_and_port(connection.gdb)
        else:
            server_port = servers.run_debug_server(
                target,
                profile,
                names=connection.targets,
                probe_id=connection.probe_id,
                flash=connection.flash,
                checkpoint=checkpoint,
            )
            host, port = "127.0.0.1", stack.enter_context(server_port)
        remote = _connect(host, port, connection, checkpoint)
        stack.callback(remote.close)
        server = None
        try:
            server = servers.identify_server(remote)
            core = _CORES[family_of(target.core)](remote, target)
            core.check_core_type()
            chip = find_chip_traits(target, profile)
            flash = None
            if connection.flash:
                free = FreeFlash(connection.flash_range, connection.firmware)
                flash = Flash(remote, server, target, chip.erased, free, connection.warn)
            ram = FreeRam(connection.ram, connection.firmware, chip.shared_ram)
            yield ProbedBoard(connection.name, core, flash, ram, connection.timeout)
        except Disconnected as error:
            raise BoardUnavailable(
                f"the debug server of {connection.name} was lost ({error}): reset the board if "
                "its firmware has not gone on"
            ) from None
        except GdbError as error:
            raise BoardUnavailable(
                f"the debug server cannot control {connection.name} ({error}): check the board's "
                "power and wiring, and that the chip is not read-protected"
            ) from None
        finally:
            _resume_and_detach(remote, server)


def _connect(
    host: str, port: int, connection: ProbeSetup, checkpoint: Callable[[], None]
) -> GdbClient:
    try:
        return GdbClient(host, port, connection.timeout, checkpoint)
    except (OSError, UnicodeError) as error:
        cause = getattr(error, "strerror", None) or error
        raise BoardUnavailable(
            f"no debug server can be reached at {host}:{port} ({cause}): start one, or let --probe "
            "do that"
        ) from None
    except (Disconnected, GdbError) as error:
        raise BoardUnavailable(
            f"{host}:{port} does not answer as a GDB server ({error}). Check the port, that no "
            "other debugger is attached, and that the server has found the chip"
        ) from None


def _resume_and_detach(remote: GdbClient, server: DebugServer | None) -> None:
    with contextlib.suppress(Disconnected, GdbError):
        if server is DebugServer.OPENOCD:  # it leaves the core halted when a debugger detaches
            remote.monitor("resume")
        remote.detach()
