"""The scenarios on Renode's Cortex-M4, which has DWT's cycle counter and lets a debugger write
system registers.

Renode listens on all interfaces, so `test_renode.py` runs this in a network namespace of its own:
python -m tests.integration.module.verify.probe.renode RENODE FOLDER
"""

from __future__ import annotations

import contextlib
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.module.verify.probe.images import COUNT, known_image, order
from tests.integration.module.verify.probe.scenarios import Bench
from tests.support.probe.boards import SimulatedBoard, firmware
from tests.support.waiting import until
from tinymlaas.contract.module.measurement import CycleCounter
from tinymlaas.contract.progress import Silent
from tinymlaas.module.verify.probe import timing
from tinymlaas.module.verify.probe.connection import ProbeSetup
from tinymlaas.targets import catalog

_MONITOR, _GDB = 1234, 3333
# Renode's own platforms download files.
_PLATFORM = """\
cpu: CPU.CortexM @ sysbus
    cpuType: "cortex-m4"
    nvic: nvic
    PerformanceInMips: 25
nvic: IRQControllers.NVIC @ sysbus 0xE000E000
    systickFrequency: 25000000
    -> cpu@0
dwt: Miscellaneous.DWT @ sysbus 0xE0001000
    frequency: 25000000
flash: Memory.MappedMemory @ sysbus 0x0
    size: 0x400000
ram: Memory.MappedMemory @ sysbus 0x20000000
    size: 0x400000
"""


class RenodeBoard(SimulatedBoard):
    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.profile, self.port, self.process = catalog.get("mps2-an386"), _GDB, process
        self._monitor = socket.socket()
        until(lambda: process.poll() or self._monitor.connect_ex(("127.0.0.1", _MONITOR)) == 0)
        self._monitor.settimeout(60)

    def command(self, line: str) -> str:
        self._monitor.sendall(f"{line}\n".encode())
        text = b""
        while not re.search(rb"\(machine-0\) $", text):
            text += self._monitor.recv(4096)
        return text.decode(errors="replace")

    def words(self, address: int, count: int) -> list[int]:
        reads = "; ".join(f"sysbus ReadDoubleWord {address + 4 * n}" for n in range(count))
        return [int(word, 16) for word in re.findall(r"0x([0-9A-F]{8})", self.command(reads))]


@contextlib.contextmanager
def renode_board(program: str, folder: Path) -> Iterator[RenodeBoard]:
    command = [program, "--disable-gui", "--plain", "--hide-log", "--port", str(_MONITOR)]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, text=True) as process:
        try:
            board = RenodeBoard(process)
            (folder / "m4.repl").write_text(_PLATFORM)
            for line in (
                "mach create",
                f"machine LoadPlatformDescription @{folder / 'm4.repl'}",
                f"sysbus LoadELF @{firmware(folder, board.profile, 1 << 14, ())}",
                "cpu VectorTableOffset 0",
                f"machine StartGdbServer {_GDB} true",
                "start",
            ):
                board.command(line)
            until(lambda: board.counters().rounds > 0)
            yield board
        finally:
            process.kill()


def main(program: str, folder: Path) -> None:
    timing.CLOCK_SECONDS = 0.05
    with renode_board(program, folder) as board:
        bench = Bench(board, ProbeSetup(board.gdb, timeout=60), known_image(folder, board.profile))
        found = bench.success(loops=100_000)
        assert found.measurement.counter is CycleCounter.DWT
        assert found.cycles == pytest.approx(200_000, rel=0.01)

        class NearTheWrap(Silent):
            def stage(self, who: str, what: str) -> None:
                if what == "timing the first sample":
                    board.command(f"sysbus WriteDoubleWord 0xE0001004 {(1 << 32) - 100_000}")

        with bench.connected() as connected:
            ran = connected.run(bench.image, [order(COUNT, 100_000)], progress=NearTheWrap())
        assert board.words(0xE0001004, 1)[0] < 1 << 31, "the counter has not wrapped"
        assert ran.measurement.first_run_cycles == pytest.approx(200_000, rel=0.01)
        # With interrupts masked, Renode stays at an undefined instruction and takes no HardFault.
        bench.failures(fault=False)
        bench.ctrl_c()
        bench.killed_server(board.kill)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
