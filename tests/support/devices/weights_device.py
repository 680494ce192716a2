"""The device of updater_device.py, with an updatable module in its firmware."""

from __future__ import annotations

import ctypes
import subprocess
from pathlib import Path

from tests.support.devices.updater_device import SLOT_BYTES, SOURCES, UpdaterDevice
from tests.support.devices.weights import NET, OTHER, RETRAINED, Code
from tinymlaas.devices.simulation import AGENT

_MACROS = ("WITHOUT_LWM2M", "WEIGHTS_ONLY", "ENCRYPTED_FLASH")


def compile_library(folder: Path, agent: Path = AGENT) -> ctypes.CDLL:
    for name, content in (NET.sources() | OTHER.sources() | RETRAINED.sources()).items():
        (folder / name).write_bytes(content)
    units = [agent / each.name for each in SOURCES]
    sources = [Path(__file__).with_suffix(".c"), *units, *folder.glob("*.c")]
    command = ["gcc", "-O1", "-shared", "-fPIC", "-Wall", "-Werror", f"-I{agent}", f"-I{folder}"]
    command += [f"-DTINYMLAAS_{macro}" for macro in _MACROS]
    subprocess.run([*command, *sources, "-o", folder / "device.so"], check=True)
    made = ctypes.CDLL(str(folder / "device.so"))
    made.create.restype, made.describe.restype = ctypes.c_void_p, ctypes.c_bool
    return made


class Device(UpdaterDevice):
    def __init__(self, library: ctypes.CDLL, *, encrypted: bool = False, **port: bool) -> None:
        super().__init__(library, **port)
        library.erase_chip(self._device, encrypted)
        self.flash_firmware(NET)

    def flash_firmware(self, code: Code | None, *, woke: bool = False) -> None:
        self._library.flash_firmware(self._device, (NET, OTHER, RETRAINED, None).index(code), woke)

    def take_flash_of(self, other: Device) -> None:
        """Continue on the flash of a device that has another release of the agent."""
        flash = ctypes.create_string_buffer(3 * SLOT_BYTES)
        other._library.read_flash(other._device, flash)
        self._library.load_flash(self._device, flash)

    def erase_journal(self) -> None:
        self._library.erase_journal(self._device)

    def fill_arena(self, start: int, end: int) -> None:
        self._library.fill_arena(self._device, start, end)

    def set_check_seconds(self, seconds: int) -> None:
        self._library.set_check_seconds(self._device, seconds)

    def factor(self) -> int:
        """Return the factor of the weights that answer."""
        return self.infer(bytes([1, 1, 1, 1]))

    def standing(self) -> tuple[int, int, int]:
        """Return the version that runs, the fault, and the fault's version."""
        state = self.report().state
        return state.version, state.fault, state.fault_version

    def update(self, file: bytes, inferences: int = 12, data: bytes = b"\1\1\1\1") -> None:
        """Go through an update and its trial, whatever comes of them."""
        for at in range(0, len(file), 100):
            self.write(at, file[at : at + 100], last=at + 100 >= len(file))
        self.call("activate", False)
        for _ in range(inferences):
            self.infer(data)

    def slot_operations(self) -> int:
        return ctypes.c_uint32.in_dll(self._library, "slot_operations").value

    def describe(self, index: int) -> tuple[str, float | None]:
        name, threshold = ctypes.create_string_buffer(64), ctypes.c_float()
        found = self._library.describe(self._device, index, name, ctypes.byref(threshold))
        return name.value.decode(), threshold.value if found else None
