"""Float models to quantise, made on the spot, and how the stage is called."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from tests.support.project.project import DIGITS
from tinymlaas import sandbox
from tinymlaas.contract.results.quantisation import Activations, QuantisationOutcome
from tinymlaas.sandbox import job_files
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise_with_cache

_KERAS = """
import keras
import numpy as np
import tensorflow as tf
from tensorflow.python.framework.convert_to_constants import convert_variables_to_constants_v2

keras.utils.set_random_seed(1)
x = data["x"].reshape(-1, 8, 8, 1).astype("float32") / 16
layers = keras.layers
model = keras.Sequential([
    layers.Input((8, 8, 1), name="image"),
    layers.Conv2D(8, 3, activation="relu", padding="same"),
    layers.MaxPooling2D(2),
    layers.DepthwiseConv2D(3, padding="same", activation="relu"),
    layers.Flatten(),
    layers.Dense(10, activation="softmax"),
])
model.compile(optimizer=keras.optimizers.Adam(0.01), loss="sparse_categorical_crossentropy")
model.fit(x[:180], data["labels"][:180], epochs=12, verbose=0)
model.save("d.keras")
np.savez("d.npz", image=x[180:], labels=data["labels"][180:])
call = tf.function(lambda image: model(image, training=False))
concrete = call.get_concrete_function(tf.TensorSpec((1, 8, 8, 1), tf.float32, name="image"))
frozen = convert_variables_to_constants_v2(concrete)
open("d.tflite", "wb").write(tf.lite.TFLiteConverter.from_concrete_functions([frozen]).convert())
"""


def with_tensorflow(program: str, folder: Path, **given: object) -> Path:
    """Run `program` with the variables `given`; put the files that it writes into `folder`.

    It runs as a job of the quantiser's zygote, which has imported TensorFlow already.
    """
    files = sandbox.call(
        "builtins:eval",
        "exec(program, given) or read(here)",
        {"program": program, "given": given, "read": job_files.read, "here": Path()},
        returns=job_files.Files,
        step=sandbox.WorkKind.QUANTISE,
        what="making models",
        preload=("tinymlaas.prepare.frameworks.warm",),
    )
    job_files.write(folder, files)
    return folder


def train(folder: Path) -> tuple[Path, Path, Path]:
    """Train a small CNN on half of the digits; return .keras, .tflite and calibration files."""
    with_tensorflow(_KERAS, folder, data=dict(np.load(DIGITS / "test_digits.npz")))
    return folder / "d.keras", folder / "d.tflite", folder / "d.npz"


def quantised(
    model: bytes,
    calibration: bytes,
    activations: Activations = Activations.INT8,
    store: MemoryStore | None = None,
) -> tuple[bytes, QuantisationOutcome]:
    """Run the stage as a worker does; return the model and the outcome."""
    from tinymlaas.storage import keys

    kept = store or MemoryStore()
    outcome = quantise_with_cache(
        QuantisationRequest(model, "m", calibration, "c.npz", activations), kept
    )
    return kept.get(keys.blob(outcome.model_digest)), outcome


Tensor = tuple[str, Sequence[int]]


def onnx_model(
    nodes: Sequence[object],
    inputs: Sequence[Tensor],
    outputs: Sequence[Tensor],
    **weights: np.ndarray,
) -> bytes:
    from onnx import TensorProto, helper, numpy_helper

    def infos(tensors):
        return [helper.make_tensor_value_info(n, TensorProto.FLOAT, s) for n, s in tensors]

    constants = [numpy_helper.from_array(value, name) for name, value in weights.items()]
    graph = helper.make_graph(nodes, "g", infos(inputs), infos(outputs), constants)
    opset = [helper.make_opsetid("", 13)]
    return helper.make_model(graph, opset_imports=opset, ir_version=8).SerializeToString()


def rgb_model() -> bytes:
    from onnx import helper

    weights = np.random.default_rng(0).normal(size=(4, 3, 3, 3)).astype(np.float32)
    node = helper.make_node("Conv", ["a", "w"], ["y"], pads=[1, 1, 1, 1])
    return onnx_model([node], [("a", (1, 3, 10, 12))], [("y", (1, 4, 10, 12))], w=weights)
