"""Trains small convolutional networks on labels, reusing the code that distils students.

Distillation trains a student network to imitate a teacher's outputs. Here there is no teacher:
the smoothed one-hot labels take the place of its outputs.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT
from tinymlaas.prepare.compression import distillation, initialisation, network, running
from tinymlaas.prepare.compression.architectures import DESIGNS, Generator
from tinymlaas.prepare.compression.divergence import DivergenceTerm
from tinymlaas.prepare.compression.time_axis import TimeLayout
from tinymlaas.prepare.compression.variation import vary_along_time
from tinymlaas.prepare.training.model_files import Fitted, Scaler, TrainedModelFile, write_graph
from tinymlaas.prepare.training.request import Design
from tinymlaas.prepare.training.windows import WindowPool, balance_weights

FAMILIES = {family.name: family for family in DESIGNS}
_STEPS = 900
_MIN_STEPS = 40
# The budget of a whole training, in the unit of `estimate_step_work`.
_MAX_WORK = 6e11
# The most passes over the data; more would only overfit a small set.
_EPOCHS = 300
_LABEL_SMOOTHING = 0.05
DISTILLATION_TEMPERATURE = 2.0


class _Examples:
    """A source of augmented training windows with labels. All classes are drawn equally often."""

    def __init__(self, x: Array, pool: WindowPool, rows: Array, classes: int) -> None:
        # The network's inputs have a batch axis of 1 each. `_answers` has each class's target.
        self._x = x[:, None]
        self._random = np.random.default_rng(pool.seed)
        self._answers = (
            np.eye(classes, dtype=FLOAT) * (1 - _LABEL_SMOOTHING) + _LABEL_SMOOTHING / classes
        )
        self._labels = labels = pool.labels[rows]
        # Balance the groups too, or the model may learn the one person who dominates a rare class.
        shares = balance_weights(pool.groups[rows] * classes + labels) ** 0.5
        shares /= np.bincount(labels, shares)[labels]
        self._shares = shares / shares.sum()
        # Some typical inputs, from which the network's initial weights are scaled.
        self.inputs = self.draw((), 256, self._random)[:1]

    def draw(
        self, terms: Sequence[DivergenceTerm], count: int, generator: np.random.Generator
    ) -> list[Array]:
        """Return `count` windows and their targets; distillation passes the unused arguments."""
        rows = self._random.choice(len(self._x), count, p=self._shares)
        varied = vary_along_time(self._x[rows], self._random, stretch=True)
        return [varied, self._answers[self._labels[rows], None]]


def _generate(design: Design, steps: int, channels: int) -> network.Network:
    """Return an untrained network for `design`, made by the generator of distilled students.

    That generator expects an original model, but uses only its input and its last layers.
    """
    shape = (1, steps, channels)
    row = (1, design.outputs)
    weights = np.zeros((row[1], steps * channels), FLOAT)
    bias = np.zeros(row[1], FLOAT)
    # A stand-in of tensors 0, 1 and 2: input, a dense layer of zeros, and a softmax.
    original = network.Network(
        shapes=(shape, row, row),
        dtypes=(FLOAT,) * 3,
        constants={},
        inputs=(0,),
        outputs=(2,),
        nodes=(network.Node(network.DENSE, (0,), (1,), weights=weights, bias=bias),),
        tail=(network.Node("SOFTMAX", (1,), (2,), {"beta": 1.0}),),
        # Hard labels need no temperature, so this cancels the one that distillation applies.
        heads=(network.ComparedOutput(1, network.OutputKind.CLASSES, DISTILLATION_TEMPERATURE),),
    )
    generator = Generator(original, TimeLayout(0, (), shape), streams=False)
    return generator.generate(FAMILIES[design.family], design.size)


def fit_network(design: Design, pool: WindowPool, rows: Array, effort: float) -> Fitted:
    """Train a small convolutional classifier on the `rows` of `pool`, with augmentation.

    `effort` scales the number of training steps; 1 is a full training.
    """
    inputs = pool.inputs(design)
    scaler = Scaler.fit(inputs[rows])
    x = scaler.apply(inputs[rows], int8=design.int8)
    examples = _Examples(x, pool, rows, design.outputs)
    model = _generate(design, *inputs.shape[1:])
    batch = distillation.NEW_BATCH
    model = initialisation.standardise(model, examples.inputs, [np.zeros(0)])
    affordable = _MAX_WORK / distillation.estimate_step_work(None, model, batch)
    steps = round(min(effort * min(_STEPS, affordable), _EPOCHS * len(rows) / batch))
    term = DivergenceTerm(model.heads[0])
    steps = max(steps, _MIN_STEPS)
    # The loss is a pair of a teacher's and a student's term. The labels need no term of their own.
    model = distillation.distil_student(
        examples, model, [(term, term)], steps, lambda _: None, distillation.NEW_RATE, batch
    )

    def score(test_rows: Array) -> Array:
        test_inputs = scaler.apply(inputs[test_rows], int8=design.int8)[:, None]
        # `head.value` is the number of the tensor that holds the logits.
        return running.run_in_batches(model, [test_inputs], [term.head.value])[0][:, 0]

    def write() -> TrainedModelFile:
        return write_graph(
            network.to_graph(model)[0], scaler, inputs[rows] if design.int8 else None
        )

    return Fitted(score, write)
