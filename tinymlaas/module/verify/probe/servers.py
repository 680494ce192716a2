"""Starts pyOCD or OpenOCD for the probe that is plugged in, so that it cannot erase the chip."""

from __future__ import annotations

import contextlib
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from enum import StrEnum
from importlib.util import find_spec
from pathlib import Path

from tinymlaas.contract.device import CapabilityClass, DeviceProfile
from tinymlaas.contract.errors import NotInstalled, UsageError
from tinymlaas.module.verify.probe.errors import BoardUnavailable
from tinymlaas.module.verify.probe.remote import GdbClient
from tinymlaas.system import extras, guardian
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of

_START_SECONDS = 60.0
_END_SECONDS = 5.0
# The line in which either server names its port for GDB.
_LISTENING = re.compile(
    r"(?:Listening|GDB server \w+) on port (\d+) (?:\[gdbserver|\(core|for gdb)"
)
_ANY_CORTEX_M = "cortex_m"  # pyOCD's target that needs no pack, and knows no flash
_UNKNOWN_TARGET = re.compile(r"Target type (\S+) not recognized")

PYOCD_TARGETS = {
    "RP2040": "rp2040",
    "RP2350": "rp2350",
    "nRF51822": "nrf51822",
    "nRF52832": "nrf52832",
    "nRF52833": "nrf52833",
    "nRF52840": "nrf52840",
    "nRF54L15": "nrf54l",
}
"""Chips that are often used with a separate probe. A probe on the board tells pyOCD the chip."""

OPENOCD_SCRIPTS = {
    "b-l475e-iot01a": ("board/st_b-l475e-iot01a.cfg",),
    "frdm-kl25z": ("board/frdm-kl25z.cfg",),
    "hifive1-revb": ("board/sifive-hifive1-revb.cfg",),
    "microbit": ("interface/cmsis-dap.cfg", "target/nrf51.cfg"),
    "microbit-v2": ("interface/cmsis-dap.cfg", "target/nrf52.cfg"),
    "nucleo-f103rb": ("board/st_nucleo_f103rb.cfg",),
    "nucleo-f401re": ("board/st_nucleo_f4.cfg",),
    "nucleo-f411re": ("board/st_nucleo_f4.cfg",),
    "nucleo-f446re": ("board/st_nucleo_f4.cfg",),
    "nucleo-f746zg": ("board/st_nucleo_f7.cfg",),
    "nucleo-f767zi": ("board/st_nucleo_f7.cfg",),
    "nucleo-h743zi": ("board/st_nucleo_h743zi.cfg",),
    "nucleo-l073rz": ("board/st_nucleo_l073rz.cfg",),
    "nucleo-l152re": ("board/st_nucleo_l1.cfg",),
    "nucleo-l4r5zi": ("board/st_nucleo_l4.cfg",),
    "nucleo-l552ze-q": ("board/st_nucleo_l5.cfg",),
    "rpi-pico": ("interface/cmsis-dap.cfg", "target/rp2040.cfg"),
    "stm32f072b-discovery": ("board/stm32f0discovery.cfg",),
    "stm32f4-discovery": ("board/stm32f4discovery.cfg",),
}
"""The scripts that OpenOCD 0.12 ships for boards of our catalogue."""

# What a server prints, and what the user can do about it. The first match counts.
_ADVICE = (
    (
        r"APPROTECT enabled|not automatically unlocking|AP lock engaged|(?<!not )in secure state",
        "the chip is read-protected, and unlocking it would erase it, which tinymlaas never does: "
        "use a board that is not protected",
    ),
    (
        r"More than one debug probe|Enter the number of the debug probe",
        "several probes are plugged in: choose one with --probe-id ('pyocd list' shows them)",
    ),
    (
        r"No connected debug probe|unable to find a matching|No J-Link device|open failed",
        "no debug probe was found: plug the board in, check --probe-id, and close other debuggers; "
        "on Linux, install the probe's udev rules",
    ),
)


class DebugServer(StrEnum):
    """The debug servers whose ``monitor`` commands we know: pyOCD and OpenOCD."""

    PYOCD = "pyOCD"
    OPENOCD = "OpenOCD"


def identify_server(remote: GdbClient) -> DebugServer | None:
    """Detect whether the GDB server is pyOCD or OpenOCD, using only read-only commands."""
    if "Open On-Chip Debugger" in remote.monitor("version"):
        return DebugServer.OPENOCD
    return DebugServer.PYOCD if pyocd_erase_mode(remote) else None


def pyocd_erase_mode(remote: GdbClient) -> str | None:
    """Return how pyOCD erases before it programs; None if the server is another one."""
    match = re.match(r"Option 'chip_erase' = (\w+)", remote.monitor("show option chip_erase"))
    return match[1] if match else None


def pyocd_arguments(target: str | None, probe_id: str | None) -> list[str]:
    """Return the arguments with which pyOCD leaves the chip and its firmware alone."""
    options = (
        "auto_unlock=false",  # by default it erases a read-protected chip as it connects
        # It runs a CMSIS pack's sequence for unlocking whatever auto_unlock says.
        "pack.debug_sequences.disabled_sequences=DebugDeviceUnlock",
        "chip_erase=sector",
        "connect_mode=attach",
        "resume_on_disconnect=false",  # that would switch off a cycle counter of the firmware's
        "cache.enable_memory=false",  # we read twice to see whether DMA is at work
    )
    return [
        *("gdbserver", "--no-config", "--no-wait", "--port", "0", "--telnet-port", "0"),
        *("--core", "0", "--vector-catch", "none"),
        *(f"-O{option}" for option in options),
        *([f"--target={target}"] if target else []),
        *([f"--uid={probe_id}"] if probe_id else []),
    ]


def openocd_arguments(scripts: Sequence[str], probe_id: str | None, *, flash: bool) -> list[str]:
    """Return the arguments for OpenOCD, which then listens on one free port of this machine."""
    first = ["bindto 127.0.0.1", "gdb_port 0", "telnet_port disabled", "tcl_port disabled"]
    if not flash:  # it refuses connections if it cannot identify the flash
        first.append("gdb_memory_map disable")
    if probe_id:
        if not re.fullmatch(r"[\w:.-]+", probe_id):
            raise UsageError(
                "--probe-id is a serial number: letters, digits and : . - _. Give the probe's own "
                "number"
            )
        first.append(f"adapter serial {probe_id}")
    return [
        *(word for command in first for word in ("-c", command)),
        *(word for script in scripts for word in ("-f", script)),
    ]


@contextlib.contextmanager
def run_debug_server(
    target: CapabilityClass,
    board: DeviceProfile | None,
    names: Sequence[str],
    probe_id: str | None,
    *,
    flash: bool,
    checkpoint: Callable[[], None],
) -> Iterator[int]:
    """Run a debug server within the context, and yield its port on 127.0.0.1.

    `names` are OpenOCD's scripts or one target of pyOCD's. Without them `board` decides.

    Raises:
        NotInstalled: there is no suitable server.
        UsageError: it is not known which scripts OpenOCD needs.
        BoardUnavailable: the server cannot reach the chip.
    """
    scripts = [name for name in names if name.endswith(".cfg")]
    if len(names) > 1 and len(scripts) != len(names):
        raise UsageError("--probe-target takes one target of pyOCD's, or .cfg files of OpenOCD's")
    for_pyocd = not scripts and family_of(target.core) is CoreFamily.CORTEX_M
    pyocd = _pyocd_command() if for_pyocd else None
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(guardian.scratch_folder("probe"))

        def start(server: DebugServer, command: list[str], cwd: Path | None) -> int:
            return stack.enter_context(_launch(server, command, cwd, folder / "log", checkpoint))

        if pyocd is None:
            command = _openocd_command(scripts, board, for_pyocd=for_pyocd, has_target=bool(names))
            arguments = openocd_arguments(command[1:], probe_id, flash=flash)
            port = start(DebugServer.OPENOCD, [command[0], *arguments], None)
        else:
            name = names[0] if names else PYOCD_TARGETS.get(board.mcu if board else "")
            try:  # in an empty folder, since pyOCD runs a script that it finds where it starts
                port = start(DebugServer.PYOCD, pyocd + pyocd_arguments(name, probe_id), folder)
            except _UnknownChip:
                if flash or names:
                    raise
                port = start(
                    DebugServer.PYOCD, pyocd + pyocd_arguments(_ANY_CORTEX_M, probe_id), folder
                )
        yield port


def _pyocd_command() -> list[str] | None:
    if program := shutil.which("pyocd"):
        return [str(Path(program).absolute())]
    return [sys.executable, "-m", "pyocd"] if find_spec("pyocd") else None


def _openocd_command(
    scripts: Sequence[str], board: DeviceProfile | None, *, for_pyocd: bool, has_target: bool
) -> list[str]:
    """Return OpenOCD's program and the scripts for the board."""
    program = shutil.which("openocd")
    scripts = scripts or (
        () if has_target else OPENOCD_SCRIPTS.get(board.name if board else "", ())
    )
    if for_pyocd and not (program and scripts):
        raise NotInstalled("--probe needs pyOCD", remedy=extras.install_command("probe"))
    if program is None:
        raise NotInstalled("--probe needs OpenOCD on the PATH", remedy="apt-get install openocd")
    if not scripts:
        raise UsageError(
            "OpenOCD needs the scripts for this board: name them, as in --probe-target "
            "interface/cmsis-dap.cfg --probe-target target/gd32vf103.cfg"
        )
    return [program, *scripts]


class _UnknownChip(BoardUnavailable):
    """pyOCD does not know the board's chip until a CMSIS pack for it is installed."""


@contextlib.contextmanager
def _launch(
    server: DebugServer,
    command: list[str],
    cwd: Path | None,
    log: Path,
    checkpoint: Callable[[], None],
) -> Iterator[int]:
    """Run the server's `command` within the context, with its output in `log`; yield its port."""
    # In a group of its own, or Ctrl-C would end the server before we have restored the board.
    with log.open("wb") as sink:
        process = subprocess.Popen(
            command,
            cwd=cwd,
            stdin=subprocess.DEVNULL,
            stdout=sink,
            stderr=subprocess.STDOUT,
            start_new_session=True,
            creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),
        )
    with guardian.guard_process_group(process.pid):
        try:
            yield _wait_for_port(server, process, log, checkpoint)
            if server is DebugServer.PYOCD:  # it lets the core run, and then ends by itself
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(_END_SECONDS)
        except BaseException:
            if process.poll() is None:  # give the server time to let the core run before it ends
                time.sleep(0.5)
            raise
        finally:
            process.terminate()
            try:
                process.wait(_END_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


def _wait_for_port(
    server: DebugServer, process: subprocess.Popen[bytes], log: Path, checkpoint: Callable[[], None]
) -> int:
    """Poll the server's `log` until it names its port; raise with advice if it fails to start."""
    deadline = time.monotonic() + _START_SECONDS
    while True:
        ended = process.poll() is not None
        text = log.read_text(errors="replace")
        listening_match = _LISTENING.search(text[: text.rfind("\n") + 1])
        # The first advice is for a read-protected chip, which fails even if the server listens.
        if listening_match and not re.search(_ADVICE[0][0], text):
            return int(listening_match[1])
        if listening_match or ended or time.monotonic() > deadline:
            raise explain_start_failure(server, text)
        checkpoint()
        time.sleep(0.05)


def explain_start_failure(server: DebugServer, log: str) -> BoardUnavailable:
    """Turn the `log` of a debug server that failed to start into an error with advice."""
    if chip := _UNKNOWN_TARGET.search(log):
        return _UnknownChip(
            f"pyOCD does not know the chip {chip[1]}: run 'pyocd pack install {chip[1]}', or see "
            "'pyocd list --targets' for --probe-target"
        )
    for pattern, advice in _ADVICE:
        if re.search(pattern, log):
            return BoardUnavailable(advice)
    # Drop the terminal's colour codes, and quote the last line that looks like an error.
    lines = [line for line in re.sub(r"\x1b\[[0-9;]*m", "", log).splitlines() if line.strip()]
    errors = [line for line in lines if re.search(r"Error|^\d+ [CE] ", line)]
    last_message = (errors or lines or ["nothing"])[-1]
    return BoardUnavailable(
        f"{server} cannot reach the chip: check its power and wiring, and --probe-target",
        f"{server} said: {last_message}",
    )
