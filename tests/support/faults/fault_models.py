"""Trained models with real samples, in which `planted_faults.py` plants its faults."""

from __future__ import annotations

import subprocess
import sys
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np

from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Graph, float_run, to_tflite
from tinymlaas.models.graph.from_onnx.reading import translate
from tinymlaas.models.graph.operators import WEIGHTED
from tinymlaas.models.summary import inspect
from tinymlaas.prepare.quantise import mixed_graph
from tinymlaas.prepare.quantise.integer_model import simplify
from tinymlaas.prepare.training.model_files import Scaler, complete_graph

Array = np.ndarray[Any, Any]
DIGITS = Path(__file__).parents[3] / "examples" / "digits"


@dataclass(frozen=True)
class Subject:
    """A model's file, and real `samples` for its one input, in real units."""

    model: bytes
    samples: Array


def load_folder(folder: Path) -> dict[str, Callable[[Path], Subject]]:
    """Return the models ``NAME.tflite`` of `folder`, with the array ``x`` of ``NAME.npz``."""
    return {
        path.stem: lambda _, path=path: Subject(
            path.read_bytes(), np.load(path.with_suffix(".npz"))["x"]
        )
        for path in sorted(folder.glob("*.tflite"))
    }


def _load_digits(name: str) -> Subject:
    return Subject((DIGITS / name).read_bytes(), np.load(DIGITS / "test_digits.npz")["x"])


def _split(data: str) -> tuple[Array, Array, Array]:
    """Return rows and labels for training, and the other rows, of a data set of scikit-learn."""
    from sklearn import datasets

    x, y = getattr(datasets, f"load_{data}")(return_X_y=True)
    order = np.random.default_rng(0).permutation(len(x))
    fit, rest = np.split(order, [len(x) // 3])
    return x[fit].astype("f4"), y[fit], x[rest].astype("f4")


def _train_detector(_: Path) -> Subject:
    """Return a network with one score, which says whether a tumour is malignant."""
    from onnx import TensorProto, helper, numpy_helper
    from sklearn.neural_network import MLPClassifier

    x, y, rest = _split("breast_cancer")
    x, rest = ((each - x.mean(0)) / x.std(0) for each in (x, rest))
    with warnings.catch_warnings(action="ignore"):
        fitted = MLPClassifier((32, 16), max_iter=150, random_state=0).fit(x, 1 - y)
    nodes = []
    constants = []
    last = "x"
    for n, layer in enumerate(zip(fitted.coefs_, fitted.intercepts_, strict=True)):
        names = f"w{n}", f"b{n}"
        constants += map(numpy_helper.from_array, layer, names)
        nodes.append(helper.make_node("Gemm", [last, *names], [f"sum{n}"]))
        nodes.append(
            helper.make_node("Relu" if n < 2 else "Sigmoid", [f"sum{n}"], [last := f"y{n}"])
        )
    ends = [
        [helper.make_tensor_value_info(name, TensorProto.FLOAT, (1, size))]
        for name, size in (("x", x.shape[1]), (last, 1))
    ]
    graph = helper.make_graph(nodes, "detector", *ends, constants)
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    return Subject(model.SerializeToString(), rest)


def _quantise_detector(folder: Path) -> Subject:
    found = _train_detector(folder)
    if not (folder / "int8.tflite").exists():
        (folder / "float.onnx").write_bytes(found.model)
        np.savez(folder / "x.npz", x=found.samples[:100])
        command = ["quantize", "float.onnx", "--calibration", "x.npz", "-o", "int8.tflite"]
        subprocess.run(
            [sys.executable, "-m", "tinymlaas", *command],
            cwd=folder,
            check=True,
            capture_output=True,
        )
    return Subject((folder / "int8.tflite").read_bytes(), found.samples[100:])


def _read_float_graph(model: bytes) -> Graph:
    return simplify(translate(inspect(model, "model").model), Activations.INT8)


def _load_calibration_digits() -> Array:
    return np.load(DIGITS / "calibration_digits.npz")["x"].reshape(-1, 1, 1, 8, 8).astype("f4")


def _scale_detector(folder: Path) -> Subject:
    """Return the detector as `train` writes a network: a float scaler, int8, and a float score."""
    x, _, rest = _split("breast_cancer")
    scaler = Scaler.fit(x)
    graph = complete_graph(_read_float_graph(_train_detector(folder).model), scaler, x)
    return Subject(to_tflite.write(graph), rest)


def _mix_digits(*layer_types: DType) -> Subject:
    """Return the digits in TFLite, with a type for each layer with weights and what follows it."""
    found = _load_digits("digits.onnx")
    graph = _read_float_graph(found.model)
    ranges = float_run.find_ranges(graph, [[each] for each in _load_calibration_digits()])
    layers = np.cumsum([each.name in WEIGHTED for each in graph.operators]).clip(1) - 1
    types = {each: layer_types[n] for each, n in zip(graph.operators, layers, strict=True)}
    return Subject(to_tflite.write(mixed_graph.build_graph(graph, ranges, types)), found.samples)


def _mix_digits_in_onnx(folder: Path) -> Subject:
    """Return the digits as onnxruntime quantises them if its first layer is to stay in float."""
    import onnx

    from tinymlaas.models.onnx.ort import ort

    quantization = import_module(".quantization", ort.__name__)  # with its telemetry off
    found = _load_digits("digits.onnx")
    model = onnx.load_from_string(inspect(found.model, "model").model)
    feeds = ({model.graph.input[0].name: each} for each in _load_calibration_digits())
    reader = SimpleNamespace(get_next=lambda: next(feeds, None))
    path = folder / "mixed.onnx"
    quantization.quantize_static(model, path, reader, per_channel=True, nodes_to_exclude=["conv1"])
    return Subject(path.read_bytes(), found.samples)


def _train_trees(kind: str, data: str, **options: int) -> Subject:
    from skl2onnx import to_onnx
    from sklearn import ensemble

    x, y, rest = _split(data)
    fitted = getattr(ensemble, kind)(random_state=0, **options).fit(x, y)
    model = to_onnx(fitted, x[:1], options={"zipmap": False})
    return Subject(model.SerializeToString(), rest)


BUILT_IN: dict[str, Callable[[Path], Subject]] = {
    "digits_int8": lambda _: _load_digits("digits_int8.tflite"),
    "digits_fp32": lambda _: _load_digits("digits.onnx"),
    "tumour_int8": _quantise_detector,
    "tumour_fp32": _train_detector,
    "forest": lambda _: _train_trees("RandomForestClassifier", "digits", n_estimators=10),
    "boosted": lambda _: _train_trees(
        "GradientBoostingClassifier", "breast_cancer", n_estimators=40
    ),
    "mixed_scaler": _scale_detector,
    "mixed_middle": lambda _: _mix_digits(DType.INT8, DType.FLOAT32, DType.INT8),
    "mixed_head": lambda _: _mix_digits(DType.INT16, DType.INT8, DType.FLOAT32),
    "mixed_onnx": _mix_digits_in_onnx,
}
"""Each makes its subject, and may keep files in the folder that it is given."""
