"""Builds firmware from what `export` and `agent` write, and plays a recording to it.

The sources are in firmware/. They get no shape, scale or type from the test.
"""

from __future__ import annotations

import re
import shutil
import zipfile
from collections.abc import Iterable
from pathlib import Path

import numpy as np

from examples.motion.simulation import run_sketch
from scripts.reference_journeys import Delivery, Source
from tests.integration.journeys.projects import Project
from tests.integration.journeys.sensor import Recording
from tests.integration.module.exports import builds

_SOURCES = Path(__file__).with_name("firmware")
# What a user fills in in the agent's port.c. QEMU has no flash, so RAM stands in for it.
_PORT_EDITS = (
    (r"#define SLOT_BYTES .*", "#define SLOT_BYTES 0x10000u"),
    (r"#define SLOT_0 .*", "#define SLOT_0 ((const uint8_t *)0x20100000)"),
    (r"#define JOURNAL .*", "#define JOURNAL (SLOT_1 + SLOT_BYTES)"),
    (r"false; /\* your flash driver \*/", "memset((void *)at, 0xff, bytes);"),
    (r"false; /\* your flash driver \*/", "memcpy((void *)at, data, bytes);"),
)


def run_firmware(project: Project, recording: Recording, image: Path | None) -> np.ndarray:
    """Return the scores of each inference. The firmware first installs the `image`, if any."""
    folder = project.folder / "firmware"
    shutil.copytree(_SOURCES, folder)
    _write_elements(folder / "readings.h", recording.readings.flat)
    if project.journey.delivery is Delivery.ARDUINO:
        printed = _run_on_arduino(project, folder)
    else:
        printed = _run_on_cortex_m(project, folder, image)
    assert printed.strip().endswith("end: ok"), printed[-1000:]
    lines = printed.rpartition("update:")[2].splitlines()
    rows = [line.split()[1:] for line in lines if line.startswith("scores")]
    return np.array(rows, float) / 10_000


def _run_on_arduino(project: Project, folder: Path) -> str:
    project.run("export", project.module, "--as", "arduino")
    with zipfile.ZipFile(project.folder / "net-arduino.zip") as library:
        library.extractall(folder / "libraries")
    sketch = folder / "Sketch"
    for name in ("application.c", "application.h", "through_header.c", "readings.h"):
        shutil.copy(folder / name, sketch)
    return "\n".join(run_sketch(sketch / "Sketch.ino", folder / "libraries", "end:"))


def _run_on_cortex_m(project: Project, folder: Path, image: Path | None) -> str:
    if project.journey.delivery is Delivery.CMAKE:
        project.run("export", project.module, "--as", "cmake", output=folder)
    if project.journey.delivery is Delivery.TFLM or project.journey.through_tflm:
        _export_for_tflm(project, folder)
    if image is not None:
        _write_agent(project, folder / "agent")
        _write_elements(folder / "image.h", image.read_bytes())
    return builds.cmake_m4(folder)


def _export_for_tflm(project: Project, folder: Path) -> None:
    if project.journey.source is Source.C_ARRAY:
        project.run("export", project.module, "--as", "tflm", output=folder, array="model_data.cc")
        shutil.copy(folder / "net-tflm/replacement/model_data.cc", folder)
    else:
        project.run("export", project.module, "--as", "tflm", output=folder)


def _write_agent(project: Project, folder: Path) -> None:
    linked = ["--for", project.module] if project.journey.delivery is Delivery.NEW_WEIGHTS else []
    project.run("agent", folder, *linked, board=project.board)
    fill_in_port(folder / "port.c")


def fill_in_port(file: Path) -> None:
    """Complete the agent's port.c for QEMU's Cortex-M4."""
    port = file.read_text()
    for pattern, replacement in _PORT_EDITS:
        port, count = re.subn(pattern, replacement, port, count=1)
        assert count, f"port.c has no {pattern}"
    file.write_text(port)


def _write_elements(path: Path, values: Iterable[float]) -> None:
    path.write_text(",\n".join(map(str, values)))
