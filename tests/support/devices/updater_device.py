"""The agent's C code without LwM2M, in this process; the tests are its transport."""

from __future__ import annotations

import ctypes
import random
import subprocess
from pathlib import Path

from tests.support.devices.bench import SIGNER
from tinymlaas.contract.fleets.device_report import DeviceReport, decode_report
from tinymlaas.contract.fleets.field import AnswerComparison
from tinymlaas.devices.simulation import AGENT
from tinymlaas.module.signing.keys import LocalSigner

ROOT = LocalSigner.generate()
KEY = bytes(range(16))
OK, BUSY, OUT_OF_TURN, NOT_SIGNED, NOT_NEWER = 0, 1, 2, 53, 57
FLASH, RETAINED_STATE, FIRMWARE_KEYS, FIRMWARE_VERSION, FIRMWARE_INTERFACE = range(5)
SLOT_BYTES = 1 << 15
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
        sleeps: bool = False,
    ) -> None:
        keys = SIGNER.public_key.point + ROOT.public_key.point
        made = library.create(name.encode(), keys, arena, compared, answers_with_former, retains)
        self._library, self._device, self._chance = library, ctypes.c_void_p(made), random.Random(1)
        if sleeps:
            library.prepare_for_sleep(self._device)

    def call(self, name: str, *arguments: object) -> int:
        """Call one of the functions ``tinymlaas_updater_*``."""
        return getattr(self._library, f"tinymlaas_updater_{name}")(self._device, *arguments)

    def restart(self) -> None:
        self._library.restart(self._device)

    def wake(self, *, woke: bool = True, crashed: bool = False) -> None:
        """Lose all RAM but the retained, and start with these answers of the port."""
        self._library.reset(self._device, woke, crashed)

    def flip_bit(self, where: int, offset: int) -> None:
        """Damage the FLASH, the RETAINED_STATE or one of the firmware's constants."""
        self._library.flip_bit(self._device, where, offset)

    def count_work(self) -> tuple[int, int]:
        """Return the signatures that all devices have verified, and this one's flash operations."""
        verified = ctypes.c_uint32.in_dll(self._library, "verifications").value
        return verified, self._library.flash_operations(self._device)

    def tick(self) -> bool:
        return bool(self.call("tick") & 0xFF)

    def begin_inference(self) -> None:
        self._library.begin_inference(self._device)

    def infer_all(self, inputs: bytes) -> bytes:
        """Infer without a tick, on all inputs joined; return all outputs joined."""
        outputs = ctypes.create_string_buffer(1024)
        return outputs[: self._library.infer_all(self._device, inputs, outputs)]

    def obstacle(self) -> int:
        """Return the `enum tinymlaas_obstacle` that it reports."""
        return self.report().state.counters[26]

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
