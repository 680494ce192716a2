"""Compile and quantise the ONNX models of a folder, all in this process and without a C compiler.

`generated_c` runs this file with the package of either tree, so it calls only functions that both
have. Usage: ``generate_in_process.py MODELS RESULTS``. A model that has samples beside it, in a
file NAME.npz, is quantised too.
"""

from __future__ import annotations

import sys
from pathlib import Path

# The former name, which earlier trees have too.
from tinymlaas.contract.compiler import CompileTask  # type: ignore[import-not-found]

from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.errors import Rejection
from tinymlaas.models.summary import inspect
from tinymlaas.workers.build.models.quantised_model import Request, quantise
from tinymlaas.workers.compilers.native import plugin


def _compile(model: Path, out: Path) -> None:
    found = inspect(model.read_bytes(), model.name)
    task = CompileTask(
        name="model",
        model=model.name,
        format=found.format,
        summary=found.summary,
        target=CapabilityClass(core=Core.CORTEX_M4),
        kernels="portable",
    )
    plugin.compile(task, found.model, out)


def _quantise(model: Path, out: Path) -> None:
    samples = model.with_suffix(".npz")
    if samples.exists():
        request = Request(model.read_bytes(), model.name, samples.read_bytes(), samples.name)
        (out / "int8.tflite").write_bytes(quantise(request, out).model)


def main(models: Path, results: Path) -> None:
    """Write a folder for each model. A refusal is a result too."""
    for model in sorted(models.glob("*.onnx")):
        (out := results / model.stem).mkdir(parents=True)
        for name, step in (("compiler", _compile), ("quantiser", _quantise)):
            try:
                step(model, out)
            except Rejection as error:
                (out / f"refused by the {name}.txt").write_text(f"{error}\n")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
