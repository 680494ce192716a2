"""Writes a folder for each kind of model and of samples, with the usual libraries."""

from __future__ import annotations

import shutil
import wave
from math import prod
from pathlib import Path

import numpy as np
import onnx
from onnx import helper, numpy_helper
from PIL import Image

from tests.support.project.project import ROOT

TFLITE = ROOT / "examples" / "digits" / "digits_int8.tflite"


def make_dense_model(shape: tuple[int, ...], outputs: int = 2) -> onnx.ModelProto:
    weights = np.random.default_rng(0).normal(size=(prod(shape), outputs)).astype("f4")
    graph = helper.make_graph(
        [helper.make_node("Flatten", ["x"], ["f"]), helper.make_node("MatMul", ["f", "w"], ["y"])],
        "net",
        [helper.make_tensor_value_info("x", onnx.TensorProto.FLOAT, (1, *shape))],
        [helper.make_tensor_value_info("y", onnx.TensorProto.FLOAT, (1, outputs))],
        [numpy_helper.from_array(weights, "w")],
    )
    return helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)


def write_onnx(folder: Path, outputs: int = 2) -> None:
    """Write two files, as `torch.onnx.export` does by default."""
    model = make_dense_model((256,), outputs)
    onnx.save(model, folder / "net.onnx", save_as_external_data=True, location="net.onnx.data")


def write_mlflow(folder: Path) -> None:
    """Write the layout of `mlflow.onnx.save_model`, and a model that it does not name."""
    write_onnx(folder)
    write_tflite(folder)
    (folder / "MLmodel").write_text("flavors:\n  onnx:\n    data: net.onnx\n")


def write_tflite(folder: Path) -> None:
    shutil.copy(TFLITE, folder)
    (folder / "config.json").write_text("{}")


def write_c_array(folder: Path) -> None:
    values = ", ".join(map(hex, TFLITE.read_bytes()))
    (folder / "model_data.cc").write_text(f"const unsigned char g_model[] = {{{values}}};\n")
    (folder / "model_data.h").write_text("extern const unsigned char g_model[];\n")


def _list_paths(folder: Path, count: int, suffix: str) -> list[Path]:
    """Return paths that alternate between two classes."""
    for name in "01":
        (folder / name).mkdir()
    return [folder / str(number % 2) / f"{number}{suffix}" for number in range(count)]


def write_pictures(folder: Path, count: int = 24, side: int = 8) -> None:
    random = np.random.default_rng(0)
    for path in _list_paths(folder, count, ".png"):
        Image.fromarray(random.integers(0, 256, (side, side), np.uint8)).save(path)


def write_sounds(folder: Path, count: int = 24, length: int = 800) -> None:
    random = np.random.default_rng(0)
    for path in _list_paths(folder, count, ".wav"):
        with wave.open(str(path), "wb") as file:
            file.setparams((1, 2, 16000, 0, "NONE", ""))
            file.writeframes(random.integers(-9000, 9000, length, np.int16).tobytes())


def write_logs(folder: Path, count: int = 24, length: int = 64) -> None:
    random = np.random.default_rng(0)
    for number, path in enumerate(_list_paths(folder, count, ".csv")):
        readings = random.normal(0, 1 + 3 * (number % 2), (length, 3))
        np.savetxt(path, readings, "%.3f", ",", header="ax,ay,az", comments="")


def write_arrays(folder: Path) -> None:
    np.save(folder / "x.npy", np.random.default_rng(0).normal(size=(24, 8)).astype("f4"))
    np.save(folder / "y.npy", np.arange(24) % 2)


def zip_folder(folder: Path) -> Path:
    return Path(shutil.make_archive(str(folder), "zip", folder.parent, folder.name))
