"""The vendors' source trees that the user names for the tests of images, and their build's options.

TINYMLAAS_TEST_CMSIS_NN may list several trees; the last is taken. The image of TFLM needs both.
"""

from __future__ import annotations

import os
from pathlib import Path

from tests.support.project.project import DIGITS
from tinymlaas.models.tflite.model import read_tflite

MODEL = DIGITS / "digits_int8.tflite"
NO_CMSIS_NN = "TINYMLAAS_TEST_CMSIS_NN names no tree"
NO_TFLM = "TINYMLAAS_TEST_TFLM and TINYMLAAS_TEST_CMSIS_NN do not both name a tree"


def named_trees() -> dict[str, Path]:
    """Return the trees that can be used, by the name of their pool and build context."""
    arm = os.environ.get("TINYMLAAS_TEST_CMSIS_NN", "").rpartition(os.pathsep)[2]
    given = {"cmsis-nn": arm, "tflm": arm and os.environ.get("TINYMLAAS_TEST_TFLM", "")}
    return {name: Path(folder).resolve() for name, folder in given.items() if folder}


def prebuild_options(board: str) -> str:
    """Return a TFLM_PREBUILD for just what `MODEL` needs on `board`."""
    operators = {each.name for each in read_tflite(MODEL.read_bytes()).graphs[0].operators}
    return " ".join([f"--board={board}", *(f"--operator={name}" for name in sorted(operators))])
