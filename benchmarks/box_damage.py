"""Shows how well a detector's loss without true boxes predicts its real loss of mAP.

Small detectors like YOLO are trained on pictures of handwritten digits, and then quantised or
rounded. Needs the extra `keras`: python -m benchmarks.box_damage [SEED]
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np
from PIL import Image
from sklearn.datasets import load_digits

from tests.support.accuracy.quantised_tasks import run_quantised
from tests.support.outside_metrics import coco_map
from tinymlaas.contract.models.evaluation import Criteria, Meaning
from tinymlaas.data.evaluate.evaluation import evaluate
from tinymlaas.data.evaluate.limits import check_default_limits, main_metrics
from tinymlaas.data.evaluate.meanings import Context
from tinymlaas.data.samples import encode_npz
from tinymlaas.prepare.frameworks.libraries import import_tensorflow
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

Array = np.ndarray
SIDE = 48
GRID = 6
CLASSES = 3
# of objects in pixels, and of training
SIZES = (10, 14, 18)
STEPS = (1000, 1800)
CELLS = np.float32((np.indices((GRID, GRID))[::-1].reshape(2, -1).T + 0.5) / GRID)
DIGITS = load_digits(n_class=CLASSES)


def draw(random: np.random.Generator, count: int, size: int) -> tuple[Array, Array]:
    """Return noisy pictures with one or two digits, and their rows of class, centre and size."""
    pictures = random.normal(0, 0.08, (count, SIDE, SIDE, 1))
    truth = np.full((count, 2, 5), -1.0)
    for picture, boxes in zip(pictures, truth, strict=True):
        for half in random.permutation(2)[: random.integers(1, 3)]:
            at = random.integers(len(DIGITS.images))
            width, height = np.rint(size * random.uniform(0.7, 1.3, 2)).astype(int)
            left = half * SIDE // 2 + random.integers(SIDE // 2 - width + 1)
            top = random.integers(SIDE - height + 1)
            digit = Image.fromarray(np.float32(DIGITS.images[at][:, 1:7] / 16))
            picture[top : top + height, left : left + width, 0] += digit.resize((width, height))
            box = np.array([left + width / 2, top + height / 2, width, height]) / SIDE
            boxes[half] = [DIGITS.target[at], *box]
    return np.float32(pictures), truth


def assign_cells(truth: Array) -> Array:
    """Return what each cell must say. The three nearest cells all find an object, as in YOLO."""
    wanted = np.zeros((len(truth), GRID**2, 4 + CLASSES), np.float32)
    for sample, at in np.argwhere(truth[..., 0] >= 0):
        kind, *box = truth[sample, at]
        nearest = np.argsort(np.linalg.norm(CELLS - box[:2], axis=1))[:3]
        wanted[sample, nearest] = [*box, *np.eye(CLASSES)[int(kind)]]
    return wanted


def train(tf: Any, random: np.random.Generator, size: int) -> Iterator[tuple[Any, Any]]:
    """Yield a network and the function that gives its boxes, after each number of `STEPS`."""
    layers = tf.keras.layers
    tf.keras.utils.set_random_seed(int(random.integers(1 << 30)))
    body = [
        layers.Conv2D(width, 3, stride, "same", activation="relu")
        for width, stride in ((8, 2), (16, 2), (32, 2), (32, 1))
    ]
    network = tf.keras.Sequential(
        [layers.Input((SIDE, SIDE, 1)), *body, layers.Conv2D(4 + CLASSES, 1)]
    )

    def detect(pictures: Any) -> Any:
        raw = tf.sigmoid(tf.reshape(network(pictures), (-1, GRID**2, 4 + CLASSES)))
        centres = (raw[..., :2] - 0.5) * (4 / GRID) + CELLS
        sizes = raw[..., 2:4] * (2 * size / SIDE)
        return tf.concat([centres, sizes, raw[..., 4:]], axis=-1)

    rate = tf.keras.optimizers.schedules.CosineDecay(0.006, STEPS[-1])
    optimiser = tf.keras.optimizers.Adam(rate)
    (pictures, truth) = draw(random, 3000, size)
    wanted = assign_cells(truth)

    @tf.function
    def step(x: Any, y: Any) -> None:
        with tf.GradientTape() as tape:
            found = detect(x)
            used = tf.reduce_sum(y[..., 4:], axis=-1, keepdims=True)
            apart = tf.reduce_mean(used * tf.abs(found - y)[..., :4]) * 10 * SIDE / size
            loss = apart + 20 * tf.reduce_mean(
                tf.losses.binary_crossentropy(y[..., 4:], found[..., 4:])
            )
        optimiser.apply(tape.gradient(loss, network.trainable_weights), network.trainable_weights)

    for done in range(1, STEPS[-1] + 1):
        rows = random.integers(len(pictures), size=16)
        step(pictures[rows], wanted[rows])
        if done in STEPS:
            yield network, detect


def degrade(tf: Any, network: Any, detect: Any, x: Array) -> Iterator[tuple[str, Array]]:
    """Yield the boxes of plain int8, and of the float model with coarser numbers in one place."""
    from tensorflow.python.framework.convert_to_constants import convert_variables_to_constants_v2

    call = tf.function(detect).get_concrete_function(tf.TensorSpec((1, *x.shape[1:])))
    frozen = [convert_variables_to_constants_v2(call)]
    model = tf.lite.TFLiteConverter.from_concrete_functions(frozen).convert()
    asked = QuantisationRequest(
        model, "m", encode_npz(x[:100]), "c", criteria=Criteria(accept_loss=True)
    )
    yield "int8", run_quantised(quantise(asked, Path()).model, x)
    rows = detect(x).numpy()
    weights = network.get_weights()
    for steps in (128, 96, 64, 48, 32):
        yield f"{steps} steps of coordinates", np.rint(rows * steps) / steps
    for steps in (63, 31, 15, 11, 7, 5):
        scales = [np.abs(w).max(axis=tuple(range(w.ndim - 1))) / steps for w in weights]
        network.set_weights([np.rint(w / s) * s for w, s in zip(weights, scales, strict=True)])
        yield f"±{steps} steps of weights", detect(x).numpy()
    network.set_weights(weights)


def measure(truth: Array, original: Array, changed: Array) -> tuple[float, float, bool]:
    """Return the real loss, the loss without truth, and whether the latter counts as damage."""
    context = Context(["y"], {"y": Meaning.BOXES})
    found = evaluate([original], [changed], context)
    (figure,) = main_metrics(found)
    real = coco_map(truth, original) - coco_map(truth, changed)
    return real, 1 - figure.module.value, bool(check_default_limits(found).broken)


def main(seed: int) -> None:
    """Print both losses of each detector after each change."""
    tf = import_tensorflow()
    for size in SIZES:
        random = np.random.default_rng([seed, size])
        for network, detect in train(tf, random, size):
            x, truth = draw(random, 300, size)
            original = detect(x).numpy()
            print(f"objects of {size} pixels, mAP {coco_map(truth, original):.0%}")
            for name, changed in degrade(tf, network, detect, x):
                real, alone, damaged = measure(truth, original, changed)
                print(f"  {name:25} loses {real:6.1%}, and {alone:6.1%} without truth", end="")
                print(": damaged" if damaged else "", flush=True)


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 1)
