"""Trains a student to give the teacher's answers on varied samples; no labels are needed.

Batch normalisation has been folded into the weights, so the optimiser imitates its effect. It
centres each layer's inputs on their mean, and scales each weight's update by the standard
deviations of its input and output channels.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Protocol

import numpy as np

from tinymlaas.compression import divergence, running, weighted
from tinymlaas.compression.divergence import DivergenceTerm
from tinymlaas.compression.network import DEPTHWISE, Inputs, Network, Node
from tinymlaas.compression.optimiser import MAX_AXIS_SIZE, Optimiser
from tinymlaas.compression.variation import Augmentation
from tinymlaas.models.arrays import Array

BATCH = 32
RATE = 0.04
NEW_BATCH = 64
NEW_RATE = 0.25
"""For a network that starts untrained."""
_WARM_UP_STEPS = 30
_MIN_FAN_IN = 64
_BIAS_UNIT = 0.125
_MIN_RELATIVE_STD = 0.3
_BATCHES_PER_DRAW = 8
_WORK_PER_NODE = 6_000_000  # work of a step for each node, whatever its size
# The optimiser's work for each weight: a fixed part, and a part for each row and column of the
# weight matrix, for rotating the gradient into the eigenbasis.
_WORK_PER_WEIGHT = 400
_EIGENBASIS_WORK = 12


class ExampleSource(Protocol):
    """A source of samples with the teacher's answers."""

    @property
    def inputs(self) -> Inputs:
        """Typical samples."""

    def draw(
        self, terms: Sequence[DivergenceTerm], count: int, generator: np.random.Generator
    ) -> list[Array]:
        """Return `count` random inputs, followed by the answers for the teacher's `terms`."""


@dataclass(frozen=True)
class Teacher:
    """The original network that distillation imitates, with the samples and their augmentation."""

    network: Network
    inputs: Inputs
    variation: Augmentation

    def draw(
        self, terms: Sequence[DivergenceTerm], count: int, generator: np.random.Generator
    ) -> list[Array]:
        """Return `count` newly augmented inputs, followed by the answers for each of `terms`."""
        drawn = self.variation.augment(self.inputs, count, generator)
        return [*drawn, *divergence.run_outputs(self.network, terms, drawn)]


def estimate_step_work(teacher: Network | None, student: Network, batch: int = BATCH) -> int:
    """Return the work of one step of training; without a `teacher`, its answers are known."""
    # A forward and a backward pass count as three forward passes.
    work = 3 * batch * running.macs_per_sample(student)
    work += batch * running.macs_per_sample(teacher) if teacher else 0
    work += _WORK_PER_NODE * len(student.nodes)
    for node in student.trainable:
        sides = [
            side
            for side in (len(node.weight_array), node.weight_array[0].size)
            if side <= MAX_AXIS_SIZE
        ]
        work += node.weight_array.size * (_WORK_PER_WEIGHT + _EIGENBASIS_WORK * sum(sides))
    return work


class _LayerOptimiser:
    """The optimiser state for the weights and the bias of one layer during distillation."""

    def __init__(
        self, node: Node, source: running.ChannelMoments, result: running.ChannelMoments
    ) -> None:
        before, after = _channel_std(source), _channel_std(result)
        fan = max(node.weight_array.size // len(node.bias_array), _MIN_FAN_IN)
        unit = (
            weighted.broadcast_outputs(node, after)
            / weighted.broadcast_inputs(node, before)
            / fan**0.5
        )
        self._weights = Optimiser(unit, node.weight_array.shape, turned=node.name != DEPTHWISE)
        self._bias = Optimiser(after * _BIAS_UNIT, node.bias_array.shape, turned=False)
        self._centre = weighted.broadcast_inputs(node, source.mean)

    def apply_gradients(self, node: Node, weights: Array, bias: Array, rate: float) -> Node:
        # This is the gradient for centred inputs. The bias then makes up for the shift that the
        # change of the weights causes at the mean input.
        centred = weights - weighted.broadcast_outputs(node, bias) * self._centre
        change = self._weights.compute_update(centred, rate)
        shift = weighted.sum_per_output(node, change * self._centre) - self._bias.compute_update(
            bias, rate
        )
        return replace(
            node, weights=node.weight_array - change, bias=node.bias_array + shift, steps=None
        )


def _channel_std(moments: running.ChannelMoments) -> Array:
    spread = np.sqrt(np.maximum(moments.square - moments.mean**2, 0))
    return np.asarray(np.maximum(spread, _MIN_RELATIVE_STD * float(spread.mean()) or 1.0))


def distil_student(
    teacher: ExampleSource,
    student: Network,
    pairs: Sequence[tuple[DivergenceTerm, DivergenceTerm]],
    steps: int,
    report: Callable[[int], None],
    rate: float = RATE,
    batch_size: int = BATCH,
) -> Network:
    """Train `student` for `steps` steps to imitate the teacher, and return it.

    `pairs` are the teacher's and the student's loss terms. `report` is called before each step.
    """
    generator = np.random.default_rng(steps)
    teacher_terms, student_terms = zip(*pairs, strict=True)
    moments = running.channel_moments(student, running.take_rows(teacher.inputs, slice(4 * BATCH)))
    unshared = (node for node in student.trainable if node.owner is None)  # shared weights stay
    layers = {
        n.output: _LayerOptimiser(n, moments[n.inputs[0]], moments[n.output]) for n in unshared
    }
    for step in range(steps):
        report(step)
        # Several batches are drawn at once. `offset` is the first row of this one among them, and
        # returns to 0 when they are used up.
        if not (offset := step % _BATCHES_PER_DRAW * batch_size):
            drawn = teacher.draw(teacher_terms, _BATCHES_PER_DRAW * batch_size, generator)
        batch = running.take_rows(drawn, slice(offset, offset + batch_size))
        # The rate rises linearly during the warm-up, and decays linearly to zero.
        learning_rate = rate * min((step + 1) / _WARM_UP_STEPS, 1) * (1 - step / steps)
        student = student.replace_nodes(
            layers[node.output].apply_gradients(node, weights, bias, learning_rate)
            for node, (weights, bias) in gradients(student, student_terms, batch).items()
            if node.output in layers
        )
    return student


def gradients(
    network: Network, parts: Sequence[DivergenceTerm], batch: Sequence[Array]
) -> dict[Node, tuple[Array, Array]]:
    """Return the gradient of the distillation loss for each layer's weights and bias.

    `batch` has the inputs, and after them the wanted answers for each of `parts`.
    """
    totals: dict[Node, tuple[Array, Array]] = {}
    input_count = len(network.inputs)
    for piece in running.batches(network, batch):
        tape = running.Tape()
        seeds = running.Values()
        values = running.forward(network, piece[:input_count], tape)
        for part, want in zip(parts, piece[input_count:], strict=True):
            value = part.head.value
            seeds[value] = seeds.get(value, 0) + part.gradient(want, values[value]) / len(batch[0])
        for gradient in running.backward(network, values, tape, seeds):
            weights, bias = totals.get(gradient.node, (0, 0))
            totals[gradient.node] = weights + gradient.weights, bias + gradient.bias
    return totals
