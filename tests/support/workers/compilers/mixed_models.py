"""Models of which a vendor's compiler takes all, a part, or nothing."""

from __future__ import annotations

from pathlib import Path

from tests.support.compiler.onnx_networks import Net
from tests.support.project.project import DIGITS

BOARD = "nucleo-l4r5zi"
FLOAT, INT8 = DIGITS / "digits.onnx", DIGITS / "digits_int8.tflite"


def mixed_model(folder: Path) -> Path:
    """A model with a layer of ours, and one for which we have no kernel."""
    n = Net(1, 4)
    (folder / "mixed.onnx").write_bytes(n.model(n.needing_tvm(n.dense("x", 4, 4), 1, 4)))
    return folder / "mixed.onnx"
