"""The agent's C code without LwM2M, in this process; the tests are its transport."""

from __future__ import annotations

import ctypes
import random
import subprocess
from pathlib import Path

from tests.unit.devices.bench import SIGNER
from tinymlaas.contract.fleets.device_report import DeviceReport, decode_report
from tinymlaas.contract.fleets.field import AnswerComparison
from tinymlaas.devices.simulation import AGENT
from tinymlaas.signing.keys import LocalSigner

ROOT = LocalSigner.generate()
KEY = bytes(range(16))
OK, BUSY, OUT_OF_TURN, NOT_SIGNED, NOT_NEWER = 0, 1, 2, 53, 57
SOURCES = [AGENT / f"{name}.c" for name in ("updater", "slots", "module", "sha256", "p256")]


def compile_library(folder: Path) -> ctypes.CDLL:
    command = ["gcc", "-O1", "-shared", "-fPIC", "-Wall", "-Werror", "-DTINYMLAAS_WITHOUT_LWM2M"]
    sources = [Path(__file__).with_suffix(".c"), *SOURCES]
    subprocess.run([*command, f"-I{AGENT}", *sources, "-o", folder / "device.so"], check=True)
    library = ctypes.CDLL(str(folder / "device.so"))
    library.create.restype = ctypes.c_void_p
    return library


class UpdaterDevice:
    def __init__(
        self,
        library: ctypes.CDLL,
        name: str = "pump",
        *,
        arena: int = 512,
        compared: int = 0,
        answers_with_former: bool = False,
        retains: bool = False,
    ) -> None:
        keys = SIGNER.public_key.point + ROOT.public_key.point
        made = library.create(name.encode(), keys, arena, compared, answers_with_former, retains)
        self._library, self._device, self._chance = library, ctypes.c_void_p(made), random.Random(1)

    def call(self, name: str, *arguments: object) -> int:
        """Call one of the functions ``tinymlaas_updater_*``."""
        return getattr(self._library, f"tinymlaas_updater_{name}")(self._device, *arguments)

    def restart(self) -> None:
        self._library.restart(self._device)

    def restart_with_arena(self, size: int) -> None:
        self._library.restart_with_arena(self._device, size)

    def set_clock(self, seconds: float) -> None:
        self._library.set_clock(self._device, ctypes.c_uint32(int(seconds)))

    def write(self, offset: int, piece: bytes, *, last: bool = False) -> int:
        return self.call("write", offset, piece, len(piece), last)

    def install(self, file: bytes) -> None:
        """Write and activate an image, and let it pass its self-test."""
        assert (self.write(0, file, last=True), self.call("activate", False)) == (OK, OK)
        self.infer(bytes(4))

    def infer(self, data: bytes) -> int:
        return self._library.infer(self._device, data)

    def run(self, count: int) -> list[tuple[bytes, int]]:
        """Infer on random inputs; return each with its answer."""
        inputs = [bytes(self._chance.randrange(10, 60) for _ in range(4)) for _ in range(count)]
        return [(each, self.infer(each)) for each in inputs]

    def write_report(self, key: bytes = KEY, size: int = 768) -> bytes:
        report = ctypes.create_string_buffer(size)
        return report[: self.call("report", key, len(key), report, size)]

    def report(self) -> DeviceReport:
        return decode_report(self.write_report())

    def comparison(self) -> AnswerComparison | None:
        return self.report().state.comparison
