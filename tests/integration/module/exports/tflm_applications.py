"""An application that was written for TensorFlow Lite Micro, built with our export."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import numpy as np
import pytest

from tests.integration.module.exports import builds
from tests.integration.module.exports.conftest import MODELS
from tinymlaas.client.delivery.exporting import export
from tinymlaas.models.tflite import tflm_host
from tinymlaas.module.archive import read_archive
from tinymlaas.module.exports.package import PackageMetadata
from tinymlaas.module.exports.systems import TFLM

DIGITS = MODELS["digits"][0].read_bytes()


def c_array(declaration: str, model: bytes) -> str:
    return f"{declaration}[] = {{\n  {', '.join(f'{byte:#04x}' for byte in model)}\n}};\n"


def export_tflm(module: Path, folder: Path, array: Path | None = None) -> Path:
    return Path(
        export(read_archive(module.read_bytes()), TFLM, folder, PackageMetadata(), array).path
    )


def write_old_application(
    module: Path, folder: Path, libraries: Path, show: str, entry: str
) -> str:
    """Write the application of 2020 with its moved model, and return the text of its main file."""
    folder.mkdir(exist_ok=True)
    (folder / "model.h").write_text(c_array("const unsigned char model", DIGITS))
    library = export_tflm(module, libraries, folder / "model.h")
    shutil.copy(library / "replacement/model.h", folder)
    shutil.copy(builds.STAND_INS / "tflm_of_2020.cpp", folder / "recognise.h")
    return f'#include <stdio.h>\n#define SHOW(text) {show}\n#include "recognise.h"\n{entry}\n'


def assert_old_application_ran(printed: str) -> None:
    if not tflm_host.available():
        pytest.skip("TFLM's wheel is not installed")
    image = (3 * np.arange(64) - 100).astype(np.int8)
    reference = tflm_host.load(DIGITS)
    (scores,) = tflm_host.run(
        reference, [image.reshape(reference.get_input_details(0)["shape"])], 1
    )
    assert [*map(int, re.findall(r"score (-?\d+)", printed))] == scores.ravel().tolist(), printed
