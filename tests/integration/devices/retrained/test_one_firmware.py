"""Ten architectures are each trained three times, and one firmware takes all three sets of weights.

The expected outputs are those of TFLM, onnxruntime, PyTorch or scikit-learn, behind the features
of SciPy or TensorFlow. A model that tinymlaas quantises is taken from the store, for TFLM.
"""

from __future__ import annotations

import functools
import itertools
import struct
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest
from ai_edge_litert.interpreter import Interpreter

from tests.integration.devices.retrained import trainings
from tests.integration.devices.retrained.trainings import Training
from tests.integration.devices.weights_rig import Answers, Crashed, Rig
from tests.support.cli.runner import Cli
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.xtensa_tools import with_tools
from tinymlaas.contract.module.stand_in import OTHER_CORE
from tinymlaas.module import image
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.updatable import linked_weights
from tinymlaas.module.weights_image import Threshold, decode_weights

pytestmark = pytest.mark.filterwarnings("ignore")  # of the frameworks and their exporters
S3, CORTEX_M, RV32 = "xiao-esp32s3", "nucleo-l4r5zi", "xiao-esp32c3"
FLOAT_TOLERANCE = 1e-4
ROUNDING_TOLERANCE = 0.02  # where features, or onnxruntime's layers, may be rounded the other way


@dataclass(frozen=True)
class Architecture:
    """How it is trained and compiled. The `tolerance` is a share of the outputs' range."""

    train: Callable[[int], Training]
    flags: str = ""
    tolerance: float = 0
    is_int8: bool = True


ARCHITECTURES = {
    "pipeline": Architecture(trainings.pipeline, "", FLOAT_TOLERANCE, is_int8=False),
    "forest": Architecture(trainings.forest, "--capacity 16k", FLOAT_TOLERANCE, is_int8=False),
    "mlp": Architecture(trainings.mlp, "", ROUNDING_TOLERANCE),
    "cnn": Architecture(trainings.cnn, "--int8"),
    "separable": Architecture(trainings.separable),
    "motion": Architecture(trainings.motion, "", ROUNDING_TOLERANCE, is_int8=False),
    "audio": Architecture(trainings.audio, "", ROUNDING_TOLERANCE),
    "stream": Architecture(trainings.stream, f"--int8 --stream {trainings.HOP}"),
    "gru": Architecture(trainings.gru, "--state auto", FLOAT_TOLERANCE, is_int8=False),
    "autoencoder": Architecture(trainings.autoencoder, "--int8 --anomaly-score"),
}


@functools.cache
def train_three_times(name: str) -> list[Training]:
    return [ARCHITECTURES[name].train(number) for number in range(3)]


def write_files(folder: Path, training: Training, stem: str) -> list[str]:
    """Write a training's files, and return the arguments that name them."""
    (folder / f"{stem}.{training.suffix}").write_bytes(training.model)
    arguments = [f"{stem}.{training.suffix}"]
    if training.calibration is not None:
        np.savez(folder / f"{stem}.npz", x=training.calibration)
        arguments += ["--calibration", f"{stem}.npz"]
    if training.features:
        (folder / f"{stem}.toml").write_text(training.features_as_toml())
        arguments += ["--features", f"{stem}.toml"]
    if training.classes and training.suffix != "pkl":  # an estimator has its own
        arguments += ["--labels", ",".join(training.classes)]
    return arguments


def make_module_and_images(cli: Cli, name: str, board: str) -> tuple[Archive, list[image.Image]]:
    """Return the first training's module, and the weights of all three."""
    first, *later = train_three_times(name)
    flags = ["--updatable", "--option", "objective=latency", *ARCHITECTURES[name].flags.split()]
    built = cli("compile", *write_files(cli.home, first, "net"), "--board", board, *flags, "--json")
    assert built.status == 0, built.err
    module = cli.home / built.json["module"]
    archive = read_archive(module.read_bytes())
    images = [linked_weights(archive)]
    for training in later:
        made = cli("image", *write_files(cli.home, training, "new"), "--for", module, "-o", "n.tmi")
        assert made.status == 0, made.err
        images.append(image.decode((cli.home / "n.tmi").read_bytes()))
    return archive, images


def read_scale(weights: image.Image, tensor: int) -> tuple[float, int]:
    """Return the scale and zero point that firmware finds in an image (device-image-format.md)."""
    at = weights.tensors - image.HEADER_BYTES + tensor * image.TENSOR_BYTES + image.SCALE_FIELD
    return struct.unpack_from("<fi", weights.content, at)


def quantise(x: np.ndarray, scale: float, zero: int) -> np.ndarray:
    return (np.round(x / np.float32(scale)) + zero).clip(-128, 127).astype(np.int8)


def dequantise(x: np.ndarray, scale: float, zero: int) -> np.ndarray:
    return (x.astype(float) - zero) * scale if x.dtype == np.int8 else x


def run_tflm(model: bytes, samples: np.ndarray) -> np.ndarray:
    """Modules promise TFLM's bits. LiteRT, which rounds otherwise, only reads scales."""
    described, oracle = Interpreter(model_content=model), Oracle(model)
    (given,), (result,) = described.get_input_details(), described.get_output_details()
    steps = quantise(samples, *given["quantization"]).reshape(-1, *given["shape"])
    rows = [oracle.run([each], 1)[0].ravel() for each in np.ascontiguousarray(steps)]
    return dequantise(np.stack(rows), *result["quantization"])


def read_quantised_model(cli: Cli, weights: image.Image) -> bytes:
    return next((cli.home / "store" / "blobs").rglob(weights.model_digest)).read_bytes()


def compute_expected(cli: Cli, training: Training, weights: image.Image) -> np.ndarray:
    seen = training.calls if training.seen is None else training.seen
    if training.calibration is None:
        return run_tflm(training.model, seen) if training.answers is None else training.answers
    found = run_tflm(read_quantised_model(cli, weights), seen)
    own, trained = found[training.common :], training.answers[training.common :]
    assert np.abs(own - trained).mean() < ROUNDING_TOLERANCE * np.ptp(trained)
    return found


def make_inputs(module: Archive, training: Training, weights: image.Image) -> list[np.ndarray]:
    (spec,) = (each.spec for each in module.manifest.inputs)
    x = training.calls.reshape(len(training.calls), *spec.shape)
    return [quantise(x, *read_scale(weights, 0)) if spec.dtype.value == "int8" else x]


def read_scores(answers: Answers, weights: image.Image) -> np.ndarray:
    """Return the last output in real numbers; an estimator's first is its label."""
    scores = dequantise(answers.outputs[-1], *read_scale(weights, len(answers.outputs)))
    return scores.reshape(len(scores), -1)


def check_classifier(training: Training, weights: image.Image, scores: np.ndarray) -> None:
    assert decode_weights(weights).class_names == training.classes
    assert (scores[training.common :].argmax(axis=1) == training.labels).mean() > 0.6


def check_anomaly_threshold(cli: Cli, training: Training, weights: image.Image) -> None:
    normal = training.calibration
    errors = ((run_tflm(read_quantised_model(cli, weights), normal) - normal) ** 2).mean(axis=1)
    assert errors.mean() < normal.var() / 4
    assert 0.005 < (errors > decode_weights(weights).thresholds[Threshold.ANOMALY]).mean() < 0.015


@pytest.mark.wide(f"pipeline-{CORTEX_M}")
@pytest.mark.pairwise(each=1)  # in this order, the ESP32-S3 gets two int8 architectures
@pytest.mark.parametrize("board", [CORTEX_M, pytest.param(S3, marks=with_tools), RV32])
@pytest.mark.parametrize("name", ARCHITECTURES)
def test_one_firmware_gives_the_outputs_of_three_trainings(
    cli: Cli, cache: Path, tmp_path: Path, name: str, board: str
) -> None:
    architecture, trained = ARCHITECTURES[name], train_three_times(name)
    module, images = make_module_and_images(cli, name, board)
    assert module.manifest.verification.machine != OTHER_CORE
    rig = Rig(module, tmp_path / "rig", cache)
    inputs = [make_inputs(module, *each) for each in zip(trained, images, strict=True)]
    found = rig.run(list(zip([None, *images[1:]], inputs, strict=True)))

    assert [(each.version, each.fault) for each in found] == [(1, 0), (2, 0), (3, 0)]
    on_common_inputs = []
    for training, weights, answers in zip(trained, images, found, strict=True):
        scores, expected = read_scores(answers, weights), compute_expected(cli, training, weights)
        allowed = architecture.tolerance * np.ptp(expected)
        np.testing.assert_allclose(scores, expected, rtol=0, atol=allowed)
        on_common_inputs.append((scores[: training.common], allowed))
        if training.classes:
            check_classifier(training, weights, scores)
        else:
            check_anomaly_threshold(cli, training, weights)
    for (one, allowed), (other, also_allowed) in itertools.combinations(on_common_inputs, 2):
        assert np.abs(one - other).max() > allowed + also_allowed

    if board == S3 and architecture.is_int8:  # no layer of later weights falls back to scalar code
        counts = [each.vector_instructions for each in found]
        assert min(counts) > 0.9 * max(counts), counts
    if board == CORTEX_M:
        rig.execute_slot(0, protected=False)
        with pytest.raises(Crashed, match="HardFault"):
            rig.execute_slot(0, protected=True)
