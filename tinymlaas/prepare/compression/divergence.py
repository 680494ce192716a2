"""Measures how far a compressed network's outputs are from the original's (the divergence).

For classes it is the Kullback-Leibler divergence at temperature 2, for other outputs half the mean
square error over the variance. Values that the evaluation judges one by one each have their own
variance.

A "head" is a tensor at which two networks are compared, such as the logits before a softmax. Each
head has one `DivergenceTerm`; `parts` is a list of these. `want` holds the original's outputs.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.module.compression import Measure
from tinymlaas.data.evaluate.anomalies import FALSE_ALARMS, anomaly_scores
from tinymlaas.data.evaluate.meanings import squeeze_inner
from tinymlaas.data.evaluate.values import mixed_unit_axis
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT
from tinymlaas.prepare.compression import operators, running
from tinymlaas.prepare.compression.network import ComparedOutput, Inputs, Network, OutputKind

_TEMPERATURE = 2.0
_TINY = 1e-12
_INT8_NOISE = 1 / 255**2 / 12  # the variance of rounding to int8, by the square of the range
_DECISIVE_SHARE = 0.4
"""With two classes, small errors and honest confidence, the divergence equals the expected loss of
accuracy. With more classes about this share of it is between the two that compete."""


@dataclass(frozen=True)
class DivergenceTerm:
    """One output's contribution to the divergence between a compressed network and the original.

    Attributes:
        head: What is compared.
        variance: That of a real head; an array if its values have different units.
        spread: The range of a real head, in the same form.
        doubt: The mean product of the two largest probabilities: how many samples are near a tie.
        margin: For a reconstruction, the rise of its anomaly score that gives about ten times as
            many false alarms; otherwise 0.
    """

    head: ComparedOutput
    variance: float | Array = 1.0
    spread: float | Array = 1.0
    doubt: float = 0.0
    margin: float = 0.0

    def transform(self, x: Array) -> Array:
        """Convert an output tensor `x` to what is compared: softened probabilities, or
        `x` itself.
        """
        if self.head.kind is OutputKind.REAL:
            return x.astype(FLOAT, copy=False)
        logits = x * (self.head.beta / _TEMPERATURE)
        binary = self.head.kind is OutputKind.BINARY
        return operators.logistic(logits) if binary else operators.softmax(logits)

    def mean_divergence(self, want: Array, actual: Array) -> float:
        """Return the mean divergence between the original's output `want` and the changed one
        `actual`.
        """
        p = want.astype(np.float64)
        q = actual.astype(np.float64).reshape(want.shape)
        if self.head.kind is OutputKind.REAL:
            return float(np.mean((p - q) ** 2 / self.variance) / 2)
        if self.head.kind is OutputKind.BINARY:
            p = np.stack([p, 1 - p], -1)
            q = np.stack([q, 1 - q], -1)
        return max(float((p * np.log((p + _TINY) / (q + _TINY))).sum(axis=-1).mean()), 0.0)

    def gradient(self, want: Array, x: Array) -> Array:
        """Return the gradient at `x` of the divergence summed over the samples."""
        return np.asarray(
            (self.transform(x) - want.reshape(x.shape))
            * (self._gradient_scale() / self._predictions_per_sample(x))
        )

    def random_gradient(self, x: Array, generator: np.random.Generator) -> Array:
        """Return a random gradient at `x` whose covariance is the divergence's curvature."""
        signs = generator.integers(2, size=x.shape).astype(FLOAT) * 2 - 1
        if self.head.kind is OutputKind.REAL:
            return np.asarray(
                signs * (self._gradient_scale() / self._predictions_per_sample(x)) ** 0.5
            )
        p = self.transform(x)
        if self.head.kind is OutputKind.BINARY:
            noise = signs * np.sqrt(p * (1 - p))
        else:
            # This noise has the covariance diag(p) - p pᵀ, the Fisher information of a softmax.
            noise = signs * np.sqrt(p)
            noise -= p * noise.sum(axis=-1, keepdims=True)
        return np.asarray(noise * (self._gradient_scale() / self._predictions_per_sample(x) ** 0.5))

    def _gradient_scale(self) -> float | Array:
        return (
            1 / self.variance
            if self.head.kind is OutputKind.REAL
            else self.head.beta / _TEMPERATURE
        )

    def _predictions_per_sample(self, x: Array) -> int:
        return int(x[0].size // (x.shape[-1] if self.head.kind is OutputKind.CLASSES else 1))


def terms(
    network: Network,
    inputs: Inputs,
    heads: Sequence[ComparedOutput],
    meanings: Mapping[int, Meaning] | None = None,
) -> tuple[DivergenceTerm, ...]:
    """Return a divergence term for each of `heads`, scaled by its statistics on `inputs`.

    `meanings` are by the positions of the heads that are the model's outputs.
    """
    head_outputs = (
        running.run_in_batches(network, inputs, [head.value for head in heads]) if heads else []
    )
    return tuple(
        _build_term(head, x, (meanings or {}).get(position), inputs[0])
        for position, (head, x) in enumerate(zip(heads, head_outputs, strict=True))
    )


def _build_real_valued_term(
    head: ComparedOutput, x: Array, meaning: Meaning | None, signal: Array
) -> DivergenceTerm:
    """Return the term for the real outputs `x`; `signal` is the input that they may reconstruct."""
    values = squeeze_inner(x)
    spread = float(np.ptp(x)) or 1.0
    variances = values.var(axis=0, dtype=np.float64, keepdims=True)
    variance = max(float(variances.mean()), _TINY)
    if meaning is Meaning.RECONSTRUCTION:
        # The median and the 90th percentile are known better than the last percent of the
        # scores, and the frequency of scores falls alike there.
        median_score, high_score = np.quantile(anomaly_scores(x, signal), (0.5, 0.9))
        return DivergenceTerm(head, variance, spread, margin=float(high_score - median_score))
    if meaning not in (Meaning.VALUES, Meaning.BOXES) or (axis := mixed_unit_axis(values)) is None:
        return DivergenceTerm(head, variance, spread)
    # The values along `axis` have different units, so each gets its own variance and range.
    other_axes = tuple(other_axis for other_axis in range(values.ndim) if other_axis != axis)
    spreads = np.ptp(values, axis=other_axes, keepdims=True)
    # All values share one int8 scale, so to keep one more exactly than that would gain nothing.
    variances = np.maximum(variances.mean(axis=other_axes, keepdims=True), _INT8_NOISE * spread**2)
    variances = np.where(spreads > 0, variances, variance)
    spreads = np.maximum(spreads, 2 * np.sqrt(variances))
    variances, spreads = (
        np.broadcast_to(statistic[0], values.shape[1:]).astype(FLOAT).reshape(x.shape[1:])
        for statistic in (variances, spreads)
    )
    return DivergenceTerm(head, variances, spreads)


def _build_term(
    head: ComparedOutput, x: Array, meaning: Meaning | None, signal: Array
) -> DivergenceTerm:
    p = DivergenceTerm(head).transform(x)
    if head.kind is OutputKind.REAL:
        return _build_real_valued_term(head, p, meaning, signal)
    top_two = np.stack([p, 1 - p], -1) if head.kind is OutputKind.BINARY else np.sort(p)[..., -2:]
    return DivergenceTerm(head, doubt=float(top_two.prod(axis=-1).mean()))


def barrier_heads(network: Network) -> list[ComparedOutput]:
    """Return extra comparison points at the inputs of operators that have no gradient.

    Without them, distillation could not train the layers before such an operator.
    """
    values = (
        value
        for node in network.nodes
        if node.weights is None and operators.find_numpy_implementation(network, node) is None
        for value in node.inputs
        if value in network.weight_dependent and network.dtypes[value] == FLOAT
    )
    return [ComparedOutput(value, OutputKind.REAL) for value in dict.fromkeys(values)]


def run_outputs(
    network: Network,
    parts: Sequence[DivergenceTerm],
    inputs: Inputs,
    edits: running.Edits | None = None,
) -> list[Array]:
    """Run `network` on `inputs`, and return the output that each divergence term compares."""
    head_outputs = running.run_in_batches(
        network, inputs, [part.head.value for part in parts], edits
    )
    return [part.transform(x) for part, x in zip(parts, head_outputs, strict=True)]


def total(parts: Sequence[DivergenceTerm], want: Sequence[Array], actual: Sequence[Array]) -> float:
    """Return the divergence between two networks' outputs, summed over the terms `parts`."""
    divergence_sum = sum(
        part.mean_divergence(a, b) for part, a, b in zip(parts, want, actual, strict=True)
    )
    return divergence_sum if np.isfinite(divergence_sum) else 1 / _TINY


def to_loss(parts: Sequence[DivergenceTerm], divergence: float, measure: Measure) -> float:
    """Convert a divergence from the original's outputs into the expected loss in `measure`."""

    def loss_of_term(part: DivergenceTerm) -> float:
        if part.head.kind is OutputKind.REAL:
            # The loss is the RMS error as a share of the output's range.
            mean_square_error = 2 * divergence * np.asarray(part.variance, np.float64)
            error = float(np.max(np.sqrt(mean_square_error) / part.spread))
            return (
                max(error, _alarm_loss(float(mean_square_error) / part.margin))
                if part.margin
                else error
            )
        accuracy_lost = divergence * (
            _DECISIVE_SHARE if part.head.kind is OutputKind.CLASSES else 1
        )
        # An error of size σ changes classes in proportion to σ, and loses accuracy by σ².
        changed_share = max((4 / np.pi * part.doubt * accuracy_lost) ** 0.5, accuracy_lost)
        return min(accuracy_lost if measure is Measure.ACCURACY else changed_share, 1.0)

    classes = [part for part in parts if part.head.kind is not OutputKind.REAL]
    return max(map(loss_of_term, classes if classes and measure is Measure.ACCURACY else parts))


def _alarm_loss(rise: float) -> float:
    """Return an anomaly detector's loss from extra false alarms when its scores rise by `rise`.

    `rise` is in units of `DivergenceTerm.margin`. The alarms grow tenfold with the first margin. A
    parabola follows that, and still orders models that are far beyond it. ``--max-loss`` allows
    twice its share of further false alarms.
    """
    # The slope at 0 is ln 10, and the parabola adds nine times the alarms at a rise of 1.
    return FALSE_ALARMS * (2.3 * rise + 6.7 * rise**2) / 2


class Probe:
    """Measures how far modified copies of a network diverge from it, on a few samples."""

    def __init__(self, network: Network, parts: Sequence[DivergenceTerm], inputs: Inputs) -> None:
        """Run the reference `network` on `inputs`, and keep its outputs for later comparisons."""
        self._parts = parts
        self._inputs = inputs
        self._want = run_outputs(network, parts, inputs)

    def measure(
        self,
        network: Network,
        edits: running.Edits | None = None,
        parts: Sequence[DivergenceTerm] | None = None,
    ) -> float:
        """Return the divergence of `network` from the reference network.

        A network with another architecture must be given its own terms as `parts`.
        """
        outputs = run_outputs(network, parts or self._parts, self._inputs, edits)
        return total(self._parts, self._want, outputs)

    def measure_disagreement(self, network: Network, parts: Sequence[DivergenceTerm]) -> float:
        """Return the share of samples that `network` puts into another class, counting one more.

        It is infinite unless every head has one row of classes.
        """
        kinds = zip(self._parts, self._want, strict=True)
        if any(p.head.kind is not OutputKind.CLASSES or x[0].size > x.shape[-1] for p, x in kinds):
            return float("inf")
        pairs = zip(self._want, run_outputs(network, parts, self._inputs), strict=True)
        max_changed = max(np.sum(a.argmax(-1).ravel() != b.argmax(-1).ravel()) for a, b in pairs)
        # The extra sample keeps a few agreeing samples from promising a share of zero.
        return float(max_changed + 1) / (len(self._inputs[0]) + 1)
