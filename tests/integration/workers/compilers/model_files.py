"""A model in each format that the manual's table of combinations lists."""

from __future__ import annotations

import functools
from importlib import import_module
from pathlib import Path

import numpy as np
import onnx

from scripts import reference_combinations as table
from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tinymlaas.models.graph.convert import convert_and_check
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import inspect


def classifier() -> bytes:
    """Return a model of four frames with six features each."""
    net = Net(1, 4, 6)
    hidden = net("Relu", net.dense(net("Flatten", "x"), 8, 24))
    return net.model(net.dense(hidden, 3, 8))


def recurrent_cell() -> bytes:
    """Return a model whose second output is the next value of its second input."""
    net = Net(1, 6)
    net.inputs["h"] = (1, 8)
    state = net("Add", net.dense("x", 8, 6), net.dense("h", 8, 8))
    return net.model(net.dense(state, 3, 8), state)


def samples_for(model: bytes) -> dict[str, np.ndarray]:
    rng = np.random.default_rng(3)
    return {
        each.name: rng.normal(
            0, 30, (300, *(d.dim_value for d in each.type.tensor_type.shape.dim[1:]))
        ).astype("f4")
        for each in onnx.load_from_string(model).graph.input
    }


def quantise_with_onnxruntime(source: Path, result: Path, samples: dict[str, np.ndarray]) -> None:
    quantization = import_module(".quantization", ort.__name__)  # with its telemetry off
    feeds = ({name: values[n : n + 1] for name, values in samples.items()} for n in range(32))

    class Reader(quantization.CalibrationDataReader):
        def get_next(self):
            return next(feeds, None)

    quantization.quantize_static(source, result, Reader(), per_channel=True)


@functools.cache
def files(home: Path, kind: str, *, with_state: bool) -> tuple[Path, Path]:
    """Write the model in one of the table's formats; return it and its calibration samples."""
    model = recurrent_cell() if with_state else classifier()
    stem = home / f"{kind.replace(' ', '_')}{'_cell' if with_state else ''}"
    source, samples = stem.with_suffix(".onnx"), samples_for(model)
    source.write_bytes(model)
    calibration, made = stem.with_suffix(".npz"), stem.with_suffix(".tflite")
    np.savez(calibration, **samples)
    if kind == table.FLOAT_TFLITE:
        data, summary = convert_and_check(model, inspect(model, "model").summary)
        made.write_bytes(data)
        names = (spec.name for spec in summary.inputs)
        np.savez(calibration, **dict(zip(names, samples.values(), strict=True)))
    elif kind == table.INT8_TFLITE:
        ran = Cli(home, home / "cache")(
            "quantize", source, "--calibration", calibration, "-o", made
        )
        assert ran.status == 0, ran.err
    elif kind == table.INT8_ONNX:
        quantise_with_onnxruntime(source, source, samples)
    return made if made.exists() else source, calibration
