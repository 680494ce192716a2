"""Builds the ESP32 component with Mbed TLS and a stand-in for ESP-IDF, and starts it as a chip."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from unittest import mock

from examples.mqtt import bridge
from tests.support.project.project import ROOT
from tinymlaas.contract.fleets.device_report import DeviceReport, decode_report

HERE = Path(__file__).parent
POWER_ON = 1
KEY, ORDERS = "5a" * 16, "tinymlaas/pump/order"
# Those of ESP-IDF's tools/cmake/build.cmake.
_WARNINGS = ("-Wall", "-Wextra", "-Werror", "-Wno-unused-parameter", "-Wno-sign-compare")
_IDF_HEADER = re.compile(r'#include "((?:esp_|freertos/|nvs|sdkconfig|mqtt_)[\w/]*\.h)"')


def write_idf_headers(component: Path, folder: Path) -> None:
    """Write a stand-in into `folder` for each header of ESP-IDF that `component` includes."""
    sources = sorted((component / "src").rglob("*.[ch]"))
    included = {name for path in sources for name in _IDF_HEADER.findall(path.read_text("latin-1"))}
    (folder / "freertos").mkdir(parents=True)
    for name in included - {path.name for path in sources}:
        (folder / name).write_text(f'#include "{HERE / "idf.h"}"\n')


def build_firmware(component: Path, folder: Path, flags: Sequence[str] = ()) -> Path:
    """Compile every C file in src/, with no macro and one include path, as Arduino does."""
    write_idf_headers(component, folder)
    units = [*sorted(component.glob("src/**/*.c")), HERE / "idf.c"]
    command = ["gcc", *_WARNINGS, *flags, "-no-pie", f"-I{component / 'src'}", "-I."]
    command += [*map(str, units), str(HERE / "firmware.cpp"), "-lmbedcrypto", "-lm", "-o", "app"]
    subprocess.run(command, cwd=folder, check=True)
    return folder / "app"


def format_mqtt_message(payload: bytes, topic: str = ORDERS) -> str:
    return f"message {topic} {len(payload)} {payload.hex()}"


def orders_for(image: bytes, version: int, offset: int = 0) -> list[str]:
    """Return the commands that deliver what the MQTT example's bridge publishes for an image."""
    answer = {"action": "fetch", "image": "", "version": version, "changing": False}
    with mock.patch.object(bridge, "download_image", return_value=image):
        return [
            format_mqtt_message(each) for each in bridge.encode_orders(answer | {"offset": offset})
        ]


@dataclass(frozen=True)
class Run:
    """What a firmware has printed between its start and its reset."""

    text: str

    def lines(self, word: str) -> list[str]:
        return re.findall(rf"^{word} (.*)$", self.text, re.MULTILINE)

    @property
    def outputs(self) -> list[float]:
        return [float(each) for each in self.lines("outputs")[-1].split()]

    @property
    def status(self) -> dict[str, int]:
        numbers = map(int, self.lines("status")[0].split())
        return dict(zip(("version", "on_trial", "fault", "inferences"), numbers, strict=True))

    @property
    def reports(self) -> list[DeviceReport]:
        return [decode_report(bytes.fromhex(each.split()[1])) for each in self.lines("publish")]


@dataclass
class Chip:
    """A device whose flash and RTC memory are in `folder`; idf.c lists the `settings`."""

    firmware: Path
    folder: Path
    settings: dict[str, object] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.settings = {"PARTITION_BYTES": 0x10000, "NAME": "pump", "KEY": KEY} | self.settings
        self.flash.write_bytes(b"\xff" * 0x10000)

    @property
    def flash(self) -> Path:
        return self.folder / "flash"

    def start(self, *commands: str, reason: int = POWER_ON, **settings: object) -> Run:
        """Start it for this `reason`, and have it carry out the `commands` of firmware.cpp."""
        scene = self.settings | settings | {"RESET_REASON": reason}
        ended = subprocess.run(
            [self.firmware],
            input="\n".join(commands),
            env={name: str(value) for name, value in scene.items()},
            cwd=self.folder,
            capture_output=True,
            text=True,
            check=False,
        )
        assert ended.returncode == 0, ended.stdout + ended.stderr
        return Run(ended.stdout)


DIGITS = ROOT / "examples" / "digits"
