"""Adds a set of updatable modules to tests/integration/stored_modules/, with retrained models.

    python -m scripts.stored_modules NAME [KIND ...]

Run it when a release has new packers. A set stands for devices in the field, so none is ever made
again: if a test of one fails, the product has broken a promise.
"""

from __future__ import annotations

import argparse
import shutil
import tempfile
from pathlib import Path
from typing import Any

import numpy as np

import tinymlaas
from tests.support import retrained_models as models
from tinymlaas.client.orders.model_files import load_job_model
from tinymlaas.models.tflite.schema import IDENTIFIER

FOLDER = Path(__file__).parents[1] / "tests" / "integration" / "stored_modules"
BOARDS = {
    "m4": "nucleo-l4r5zi",
    "m55": "mps3-an547",
    "s3": "esp32-s3-devkitc-1",
    "rv32": "xiao-esp32c3",
}
INT8: dict[str, Any] = {"int8": True, "accept_loss": True}
IMAGE = (1, 8, 8)
# The model, its input's shape, the options of a quantised module, and the boards.
KINDS: dict[str, tuple[Any, tuple[int, ...], dict[str, Any], tuple[str, ...]]] = {
    "int8": (models.convolutional, IMAGE, INT8, ("m4", "s3")),
    "float": (models.convolutional, IMAGE, {}, ("m4", "s3")),
    "trees": (models.forest, (models.WIDTH,), {}, ("m4", "s3")),
    "qdq": (models.in_qdq_form, (models.WIDTH,), {}, ("m4",)),
    "rounded": (models.with_left_weights, (32,), {"int8_weights": True}, ("m4",)),
    "units": (models.with_unlike_units, (32,), {"int8_weights": True}, ("m4",)),
    "stretch": (models.stretching, (models.WIDTH,), {}, ("m4",)),
    "branched": (models.branched, IMAGE, INT8, ("rv32",)),
    "int16": (models.branched, IMAGE, INT8 | {"activations": "int16x8"}, ("m4",)),
    "stream": (models.filter_bank, (16, 8), INT8 | {"stream": 2}, ("m4",)),
    "features": (models.filter_bank, (models.CLIP,), INT8 | {"features": models.LOG_MEL}, ("m4",)),
    "broadcasts": (models.with_broadcasts, (1, 8, 12), INT8, ("m55", "s3")),
    "float_broadcasts": (models.with_broadcasts, (1, 8, 12), {}, ("m4",)),
    "attention": (models.with_attention, (16, 32), INT8, ("m55",)),
    "float_attention": (models.with_attention, (16, 32), {}, ("m4",)),
    "gru": (models.with_gru, (12, 8), INT8, ("m4",)),
    "float_gru": (models.with_gru, (12, 8), {}, ("m4",)),
    "banded": (models.with_banded_matrix, (2, 128), INT8, ("m4",)),
    "float_banded": (models.with_banded_matrix, (2, 128), {}, ("m4",)),
}


def main() -> None:
    """Write the modules of each kind that the set lacks, with a new model and samples."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("name", help="of the new folder, such as the release's")
    parser.add_argument("kinds", nargs="*", default=KINDS, help="by default, all")
    arguments = parser.parse_args()
    (target := FOLDER / arguments.name).mkdir(exist_ok=True)
    for kind in arguments.kinds:
        train, shape, quantising, cores = KINDS[kind]
        if any(target.glob(f"{kind}-*.zip")):
            continue
        new = load_job_model(train(2), tinymlaas.Options()).data or b""
        suffix = "tflite" if new[4:8] == IDENTIFIER else "onnx"
        (target / f"{kind}.{suffix}").write_bytes(new)
        first, later = (models.samples(seed, 64, *shape) for seed in (1, 2))
        if "features" in quantising:
            first, later = ((2000 * each).astype(np.int16) for each in (first, later))
        np.save(target / f"{kind}.npy", later)
        options: dict[str, Any] = {"name": "net", "updatable": True, "option": "objective=latency"}
        options |= quantising
        if quantising and kind != "units":
            options["calibration"] = first
        for core in cores:
            with tempfile.TemporaryDirectory() as folder:
                tinymlaas.compile(train(1), BOARDS[core], folder, **options)
                shutil.copy(next(Path(folder).glob("*.zip")), target / f"{kind}-{core}.zip")


if __name__ == "__main__":
    main()
