"""Trains a student to give the teacher's answers on varied samples; no labels are needed.

The optimiser is SOAP: Adam in the eigenbasis of the gradient's covariance; see `optimiser`. Biases
and depthwise weights get plain Adam.

Batch normalisation has been folded into the weights, so the optimiser imitates its effect. It
centres each layer's inputs on their mean, and scales each weight's update by the standard
deviations of its input and output channels.

"Work" is computing effort, in equivalents of a multiply-accumulate; see `running.macs_per_sample`.
A `DivergenceTerm` is the loss at one compared tensor; `terms` and `parts` are both lists of them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Protocol

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.prepare.compression import divergence, running, weighted
from tinymlaas.prepare.compression.divergence import DivergenceTerm
from tinymlaas.prepare.compression.network import DEPTHWISE, Inputs, Network, Node
from tinymlaas.prepare.compression.optimiser import MAX_AXIS_SIZE, Optimiser
from tinymlaas.prepare.compression.variation import Augmentation

# The batch size and the peak learning rate for a network that is already trained.
BATCH = 32
RATE = 0.04
NEW_BATCH = 64
NEW_RATE = 0.25
"""For a network that starts untrained."""
_WARM_UP_STEPS = 30
_MIN_FAN_IN = 64  # keeps the updates of layers with few inputs from growing large
_BIAS_UNIT = 0.125  # the scale of a bias's updates, as a share of its channel's standard deviation
_MIN_RELATIVE_STD = 0.3  # floor for a channel's standard deviation, as a share of the tensor's mean
_BATCHES_PER_DRAW = 8  # batches that are augmented and labelled together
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
        """Prepare to train `node`, given the moments of its input `source` and its `result`."""
        input_std, output_std = _channel_std(source), _channel_std(result)
        fan_in = max(node.weight_array.size // len(node.bias_array), _MIN_FAN_IN)
        # The natural size of each weight: output_std / (input_std × sqrt(fan_in)).
        update_scale = (
            weighted.broadcast_outputs(node, output_std)
            / weighted.broadcast_inputs(node, input_std)
            / fan_in**0.5
        )
        # `turned` selects SOAP, which rotates the gradient, instead of plain Adam.
        self._weights = Optimiser(
            update_scale, node.weight_array.shape, turned=node.name != DEPTHWISE
        )
        self._bias = Optimiser(output_std * _BIAS_UNIT, node.bias_array.shape, turned=False)
        self._centre = weighted.broadcast_inputs(node, source.mean)

    def apply_gradients(self, node: Node, weights: Array, bias: Array, rate: float) -> Node:
        """Return `node` after one step; `weights` and `bias` are the gradients for these."""
        # This is the gradient for centred inputs. The bias then makes up for the shift that the
        # change of the weights causes at the mean input.
        centred_gradient = weights - weighted.broadcast_outputs(node, bias) * self._centre
        weight_update = self._weights.compute_update(centred_gradient, rate)
        # The new weights are no longer multiples of a quantisation step, so `steps` is cleared.
        bias_change = weighted.sum_per_output(
            node, weight_update * self._centre
        ) - self._bias.compute_update(bias, rate)
        return replace(
            node,
            weights=node.weight_array - weight_update,
            bias=node.bias_array + bias_change,
            steps=None,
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
    optimisers = {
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
            optimisers[node.output].apply_gradients(
                node, weight_gradient, bias_gradient, learning_rate
            )
            for node, (weight_gradient, bias_gradient) in gradients(
                student, student_terms, batch
            ).items()
            if node.output in optimisers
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
    for sub_batch in running.batches(network, batch):
        tape = running.Tape()
        # The gradients from which backpropagation starts, by tensor number.
        seeds = running.Values()
        values = running.forward(network, sub_batch[:input_count], tape)
        for term, teacher_answer in zip(parts, sub_batch[input_count:], strict=True):
            tensor_number = term.head.value
            seeds[tensor_number] = seeds.get(tensor_number, 0) + term.gradient(
                teacher_answer, values[tensor_number]
            ) / len(batch[0])
        for gradient in running.backward(network, values, tape, seeds):
            weight_gradient, bias_gradient = totals.get(gradient.node, (0, 0))
            totals[gradient.node] = (
                weight_gradient + gradient.weights,
                bias_gradient + gradient.bias,
            )
    return totals
