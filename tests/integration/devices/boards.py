"""A Cortex-M4 board, played by QEMU, whose UART carries datagrams to a server's UDP port."""

from __future__ import annotations

import contextlib
import fcntl
import socket
import subprocess
import termios
from collections.abc import Iterator
from pathlib import Path

from aiocoap import Message

from tests.support.devices.lines import Line, pumping
from tinymlaas.contract.device import CapabilityClass, Core, FloatAbi, Fpu
from tinymlaas.devices.simulation import AGENT, key_as_hex
from tinymlaas.module.signing.keys import PublicKey
from tinymlaas.module.toolchain import linker_scripts
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.firmware import startup_sources
from tinymlaas.targets.cores import record_of

M4 = CapabilityClass(core=Core.CORTEX_M4, fpu=Fpu.SINGLE, dsp=True, float_abi=FloatAbi.HARD)
_END, _ESCAPE = b"\xc0", b"\xdb"


def firmware(key: PublicKey, folder: Path, system: str, kernel: Path | None) -> Path:
    """Link the agent into a firmware that trusts `key`, with the library in `kernel` if given."""
    machine = next(m for m in record_of(M4.core).machines if m.name == "mps2-an386")
    script, image = folder / "firmware.ld", folder / "firmware.elf"
    script.write_text(linker_scripts.render(linker_scripts.Placement.for_machine(machine), "none"))
    digits = key_as_hex(key)
    trusted = ",".join(f"0x{digits[i : i + 2]}" for i in range(0, 128, 2))
    toolchain = toolchain_for(Core.CORTEX_M4)
    own = [Path(__file__).with_name("firmware") / f"{name}.c" for name in ("main", system)]
    sources = [*own, *startup_sources(Core.CORTEX_M4), *sorted(AGENT.glob("*.c"))]
    flags = (*toolchain.cflags(M4), "-std=gnu11", "-Wall", "-Werror", "-Os", f"-I{AGENT}")
    command = [toolchain.path("gcc"), *flags, f"-DTRUSTED_KEY={trusted}", "-nostartfiles"]
    command += ["-T", script, "-Wl,--gc-sections,--no-warn-rwx-segments", *sources, "-o", image]
    command += [f"-I{kernel}", *kernel.glob("*.a")] if kernel else []
    subprocess.run(list(map(str, command)), check=True)
    return image


class Board:
    """`versions` has that of each inference. Instead of the block `reset_at_block` of a package,
    the board gets a reset.
    """

    def __init__(self, port: int, folder: Path) -> None:
        self.versions, self.starts = bytearray(), 0
        self.reset_at_block: int | None = None
        self._line, self._folder = Line(port), folder
        self._partial = self._last = b""

    @contextlib.contextmanager
    def running(self, image: Path) -> Iterator[None]:
        ours, theirs = zip(*(socket.socketpair() for _ in range(3)), strict=True)
        self._datagrams, self._reports, self._monitor = ours
        numbers = [each.fileno() for each in theirs]
        command = ["qemu-system-arm", "-M", "mps2-an386", "-display", "none", "-kernel", str(image)]
        for option, fd in zip(("-serial", "-serial", "-monitor"), numbers, strict=True):
            command += ["-chardev", f"socket,id=c{fd},fd={fd}", option, f"chardev:c{fd}"]
        process = subprocess.Popen([*command, "-nic", "none"], pass_fds=numbers, cwd=self._folder)
        ways = {self._datagrams: self._up, self._reports: self._note, self._line.socket: self._down}
        try:
            with pumping(ways):
                yield
        finally:
            process.kill()
            process.wait()
            for each in (*ours, *theirs):
                each.close()

    def _up(self) -> None:
        *frames, self._partial = (self._partial + self._datagrams.recv(4096)).split(_END)
        for frame in frames:
            self._line.send(frame.replace(b"\xdb\xdc", _END).replace(b"\xdb\xdd", _ESCAPE))

    def _down(self) -> None:
        data = self._line.receive(0)
        # On a busy machine QEMU's UART is slower than CoAP repeats, and a queue would only grow.
        if data == self._last and any(fcntl.ioctl(self._datagrams, termios.TIOCOUTQ, bytes(4))):
            return
        self._last = data
        block = Message.decode(data).opt.block1 if data else None
        if block is not None and block.block_number == self.reset_at_block:
            self.reset_at_block = None
            self._monitor.sendall(b"system_reset\n")
            return
        framed = data.replace(_ESCAPE, b"\xdb\xdd").replace(_END, b"\xdb\xdc")
        self._datagrams.sendall(framed + _END)

    def _note(self) -> None:
        said = self._reports.recv(4096)
        self.starts += said.count(0)
        self.versions += said.replace(b"\0", b"")
