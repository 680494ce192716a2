"""Sets up pyOCD and OpenOCD so that they reach a simulated micro:bit, and nothing else."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.support.probe import jtag
from tests.support.probe.boards import QemuBoard, qemu_board
from tests.support.waiting import until
from tinymlaas.module.verify.probe.remote import GdbClient
from tinymlaas.targets import catalog
from tinymlaas.targets.overrides import Overrides

_ROOT = Path(__file__).parents[3]
ERASED = range(0x1000, 0x3_F000)
"""The part of the micro:bit's flash that is unused. Above it is the firmware's store."""


@contextlib.contextmanager
def microbit(folder: Path, end: int = ERASED.stop) -> Iterator[QemuBoard]:
    """Yield a micro:bit whose firmware keeps a store at `end`, in its profile's last 4 KiB."""
    profile = catalog.get("microbit", Overrides(flash=end + 4096))
    with qemu_board(folder, profile, defines=[f"STORE={end}"]) as board:
        remote = GdbClient("127.0.0.1", board.port, 60)
        remote.write(ERASED.start, b"\xff" * (end + 4096 - ERASED.start))  # it begins as zeros
        remote.write(end, b"settings" * 128)
        remote.detach()
        remote.close()
        yield board


def flash_of(board: QemuBoard, folder: Path) -> bytes:
    file = folder / "flash.bin"
    board.command("human-monitor-command", **{"command-line": f'memsave 0 {1 << 18} "{file}"'})
    return file.read_bytes()


def simulated_pyocd(folder: Path, board: QemuBoard, state: str = "open") -> str:
    """Write a program `pyocd` for `board` into `folder`; return a PATH that finds it first."""
    program = folder / "pyocd"
    command = [sys.executable, "-m", "tests.support.probe.pyocd_main", str(board.port), state]
    root = shlex.quote(str(_ROOT))
    program.write_text(f'#!/bin/sh\nPYTHONPATH={root} exec {shlex.join(command)} "$@"\n')
    program.chmod(0o755)
    return f"{folder}{os.pathsep}{os.environ['PATH']}"


@contextlib.contextmanager
def openocd_script(folder: Path, board: QemuBoard) -> Iterator[Path]:
    """Yield OpenOCD's configuration for `board`. The flash driver is as in its target/nrf51.cfg."""
    command = [sys.executable, "-m", "tests.support.probe.jtag", str(board.port)]
    with subprocess.Popen(command, cwd=_ROOT, stdout=subprocess.PIPE, text=True) as port:
        try:
            assert port.stdout is not None
            lines = (
                "adapter driver remote_bitbang",
                "remote_bitbang host 127.0.0.1",
                f"remote_bitbang port {int(port.stdout.readline())}",
                f"jtag newtap nrf51 cpu -irlen 4 -expected-id {jtag.IDCODE:#x}",
                "dap create nrf51.dap -chain-position nrf51.cpu",
                "target create nrf51.cpu cortex_m -dap nrf51.dap",
                "cortex_m reset_config sysresetreq",
                "nrf51.cpu configure -work-area-phys 0x20000000 -work-area-size 0x4000",
                "flash bank nrf51.flash nrf51 0x00000000 0 1 1 nrf51.cpu",
                "flash bank nrf51.uicr nrf51 0x10001000 0 1 1 nrf51.cpu",
            )
            script = folder / "simulated.cfg"
            script.write_text("\n".join(lines) + "\n")
            yield script
        finally:
            port.kill()


@contextlib.contextmanager
def running(folder: Path, command: Sequence[str | Path]) -> Iterator[tuple[subprocess.Popen, str]]:
    """Start a server as a user would, and yield it with its address."""
    log = folder / "server.log"
    with log.open("wb") as sink, subprocess.Popen(command, stdout=sink, stderr=sink) as server:
        try:

            def port() -> list[str]:
                assert server.poll() is None, log.read_text()
                pattern = r"Listening on port (\d+) (?:\[gdbserver|for gdb)"
                return re.findall(pattern, log.read_text())

            until(port)
            yield server, f"127.0.0.1:{port()[0]}"
        finally:
            server.kill()
