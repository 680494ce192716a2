"""A service with a store of its own and compilers from outside, and models to race with."""

from dataclasses import dataclass
from pathlib import Path

import numpy as np
from onnx import helper

from tests.support.models import mlperf
from tests.support.models.builders import float_onnx
from tests.support.project.project import PLUGIN
from tinymlaas.client.workflows.compilation import CompileOutcome, compile_here
from tinymlaas.contract.requests.options import Options
from tinymlaas.system.settings import Settings

MLPERF = mlperf.FOLDER


@dataclass(frozen=True)
class Laptop:
    """Compiles as a user's machine with these settings does."""

    settings: Settings

    def compile(self, model: Path, board: str, asked: Options, folder: Path) -> CompileOutcome:
        return compile_here(model, board, folder, asked, settings=self.settings)


def service(folder: Path, cache: Path, *compilers: Path) -> Laptop:
    return Laptop(Settings(folder / "store", cache, folder / "keys", compilers))


def planted(folder: Path, name: str, formula: str) -> Path:
    """Return a copy of the example plugin called `name` that computes `formula` for Relu."""
    made = folder / name
    made.mkdir()
    (made / "compiler.toml").write_text(
        f'name = "{name}"\nversion = "1.0"\ncommand = ["python3", "elementwise.py"]\n'
    )
    source = (PLUGIN / "elementwise.py").read_text().replace('"elementwise"', f'"{name}"')
    right = '"{0} > 0.0f ? {0} : 0.0f"'
    assert source.count(right) == 1
    (made / "elementwise.py").write_text(source.replace(right, f'"{formula}"'))
    return made


def slow(folder: Path, name: str) -> Path:
    """Return a copy of the example plugin called `name` that takes ten minutes to compile."""
    made = planted(folder, name, "{0} > 0.0f ? {0} : 0.0f")
    source = (made / "elementwise.py").read_text()
    start = "def compile_model(task, model, out):\n"
    assert source.count(start) == 1
    source = source.replace(start, f"{start}    import time\n\n    time.sleep(600)\n")
    (made / "elementwise.py").write_text(source)
    return made


def relu(folder: Path, size: int = 64) -> Path:
    """Write x → relu(x), and return the file."""
    path = folder / "relu.onnx"
    path.write_bytes(float_onnx([helper.make_node("Relu", ["x"], ["y"])], (1, size), (1, size)))
    return path


def dense(folder: Path, classes: int = 4, inputs: int = 16) -> Path:
    """Write a classifier whose weights are known, and return the file."""
    weights = np.random.default_rng(7).standard_normal((inputs, classes)).astype(np.float32)
    product = helper.make_node("MatMul", ["x", "w"], ["y"])
    path = folder / "dense.onnx"
    path.write_bytes(float_onnx([product], (1, inputs), (1, classes), {"w": weights}))
    return path
