"""The files that a guide expects its reader to have: a model and a few recordings or pictures."""

from __future__ import annotations

import wave
from pathlib import Path

import numpy as np
import onnx
from onnx import TensorProto, helper, numpy_helper
from PIL import Image

from tests.support.detectors import colour_detector

CLASSES = 3
RATE = 16_000


def write_model(path: Path, shape: list[int]) -> None:
    """Write an untrained classifier, one convolution and a mean, for a channels-first input."""
    kernel = [3] * (len(shape) - 2)
    weights = np.random.default_rng(0).normal(0, 0.01, (CLASSES, shape[1], *kernel))
    nodes = [
        helper.make_node("Conv", ["x", "w"], ["convolved"], kernel_shape=kernel),
        helper.make_node("GlobalAveragePool", ["convolved"], ["pooled"]),
        helper.make_node("Flatten", ["pooled"], ["logits"]),
        helper.make_node("Softmax", ["logits"], ["scores"]),
    ]
    graph = helper.make_graph(
        nodes,
        path.stem,
        [helper.make_tensor_value_info("x", TensorProto.FLOAT, shape)],
        [helper.make_tensor_value_info("scores", TensorProto.FLOAT, [1, CLASSES])],
        [numpy_helper.from_array(weights.astype(np.float32), "w")],
    )
    opsets = [helper.make_opsetid("", 17)]
    onnx.save(helper.make_model(graph, opset_imports=opsets, ir_version=8), path)


def write_audio_files(folder: Path) -> None:
    """Write a model of 40 bands by 51 frames, a clip, and a folder of clips for each class."""
    write_model(folder / "model.onnx", [1, 40, 51])
    noise = np.random.default_rng(0).integers(-3000, 3000, RATE, dtype=np.int16)
    for name in ("yes.wav", "words/yes/1.wav", "words/no/1.wav"):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        with wave.open(str(folder / name), "wb") as file:
            file.setparams((1, 2, RATE, 0, "NONE", ""))
            file.writeframes(noise.tobytes())


def write_camera_files(folder: Path) -> None:
    """Write a model of 32 by 32 colour pixels, a detector, and a folder with a picture."""
    write_model(folder / "model.onnx", [1, 3, 32, 32])
    (folder / "yolo.onnx").write_bytes(colour_detector())
    pixels = np.random.default_rng(0).integers(0, 256, (120, 160, 3), dtype=np.uint8)
    (folder / "photos").mkdir()
    Image.fromarray(pixels).save(folder / "photos" / "cat.jpg")


def write_motion_files(folder: Path) -> None:
    """Write a model of 3 axes by 128 readings, and a log of a sensor."""
    write_model(folder / "activity.onnx", [1, 3, 128])
    readings = np.random.default_rng(0).normal(size=(400, 3))
    np.savetxt(folder / "walk.csv", readings, "%.3f", ",", header="x,y,z", comments="")
