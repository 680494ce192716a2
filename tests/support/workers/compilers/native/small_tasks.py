"""A small model, and the task that compiles it with `native`."""

from __future__ import annotations

from pathlib import Path

from tests.support.compiler.operators.options import AddOptions
from tests.support.compiler.operators.running import HOST
from tests.support.compiler.operators.schema import Model, T
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.summary import summarise

KIND = ("int8", 0.1, 3)


def task_of(data: bytes, folder: Path, **changes) -> Path:
    """Write ``task.json`` and the model; return the former's path."""
    summary = summarise(data, ModelFormat.TFLITE)
    task = CompileTask(
        name="net",
        model="model.tflite",
        format=ModelFormat.TFLITE,
        summary=summary,
        target=HOST,
        kernels=changes.pop("kernels", "portable"),
        **changes,
    )
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "model.tflite").write_bytes(data)
    (folder / "task.json").write_text(task.model_dump_json())
    return folder / "task.json"


def small() -> Model:
    model = Model()
    source = model.input(T((1, 4, 4, 2), *KIND))
    last = model.op("ADD", (source, source), T((1, 4, 4, 2), *KIND), AddOptions(1, False))
    model.outputs.append(model.op("LOGISTIC", (last,), T((1, 4, 4, 2), "int8", 1 / 256, -128)))
    return model
