"""Finds test inputs that would expose a wrong conversion of a network.

One search finds the input ranges that the network has learnt, and another finds an input for each
class. Both need the framework's gradients. Without gradients they find nothing, and
`describe_weakness` says what the comparison then lacks.

Keras gets 8 generated inputs. PyTorch gets the example and 15 variations of it, and as many in the
learnt ranges. With state, both get 64 in a row. The ranges follow the scaling before the first
layer with weights, such as `Normalization`, `Rescaling`, a batch norm or `(x - mean) / std`. One
more input is searched for each of up to 32 classes, unless the network keeps state or rounds to 8
or 16 bits.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.frameworks.network_samples import Calls

Backward = Callable[[Sequence[Array]], list[Array]]
"""Takes a weight for each element of the outputs; returns the weighted sum's gradient by input."""
Differentiable = Callable[[Sequence[Array]], tuple[list[Array], Backward]]
"""Takes a function's inputs, and returns its outputs and their `Backward`."""

MAX_SEARCHED_CLASSES = 32
# The steps of gradient ascent for all classes together, and for one.
_MAX_STEPS = 192
_MAX_STEPS_FOR_A_CLASS = 24
# The class search's first step, as a share of an input's spread, and its growth in each step.
_FIRST_STEP = 0.1
_STEP_GROWTH = 1.1
# The second point at which slopes are measured. It is so far from zero that float32 resolves a
# small scale beside a large offset.
_FAR_INPUT = 1024.0
_MIN_PROBABILITY = 1e-36  # whose inverse is a float32
_ADVICE = "give real samples with --data FILE; they need no labels"


@dataclass(frozen=True)
class InputRange:
    """The input range that a model normalises: it computes (x - `centre`) / `spread`."""

    centre: Array
    spread: Array

    def denormalise(self, standard: Array) -> Array:
        """Undo the model's normalisation: return centre + spread × `standard`."""
        return np.asarray(self.centre + self.spread * standard, standard.dtype)


def find_learnt_ranges(front: Differentiable, like: Sequence[Array]) -> list[InputRange | None]:
    """Recover each input's range from the model's built-in normalisation; None if it has none.

    `front` is the model up to its first layers with weights. `like` are example inputs. If `front`
    computes (x - centre) / spread, then half its squared output is a parabola in each element of x.
    The vertex is the centre, and the curvature gives the spread.
    """

    def find_slopes(values: Sequence[Array | float]) -> list[Array]:
        pairs = zip(like, values, strict=True)
        outputs, backward = front([(0 * x + v * _is_float(x)).astype(x.dtype) for x, v in pairs])
        return [gradient.astype(np.float64) for gradient in backward(outputs)]

    with suppress(Exception), np.errstate(all="ignore"):  # a user's layer may raise anything
        ranges = []
        at_zero, at_far_input = (find_slopes([value] * len(like)) for value in (0.0, _FAR_INPUT))
        for first, second in zip(at_zero, at_far_input, strict=True):
            curvature = (second - first) / _FAR_INPUT
            used = curvature > 0
            spread = np.where(used, curvature**-0.5, 1)
            ranges.append(InputRange(np.where(used, -first / curvature, 0), spread))
        slopes = find_slopes([input_range.centre + input_range.spread for input_range in ranges])
        return [
            input_range if _is_scaling(input_range, slope) else None
            for input_range, slope in zip(ranges, slopes, strict=True)
        ]
    return [None] * len(like)


def _is_scaling(input_range: InputRange, slope: Array) -> bool:
    """Return whether `input_range` is a real normalisation, and not the identity.

    `slope` is the gradient at centre + spread, which must be about 1 / spread.
    """
    is_parabola = np.median(np.abs(slope * input_range.spread - 1)) < 0.05
    is_identity = np.allclose(input_range.centre, 0, atol=0.01) and np.allclose(
        input_range.spread, 1, 0.01
    )
    return bool(is_parabola and np.isfinite(input_range.centre).all() and not is_identity)


def search_classes(model: Differentiable, calls: Calls, outputs: Calls) -> Calls:
    """Search by gradient ascent for an input of each class, for up to 32 classes.

    It starts from the inputs `calls`, for which the model gave `outputs`. It returns the new
    inputs, even those that missed their class; none if the model has no class scores or no
    gradients.
    """
    score_output = next(
        (index for index, y in enumerate(outputs[0]) if _is_float(y) and _is_row(y)), None
    )
    if score_output is None:
        return []
    values = np.array([call_outputs[score_output].ravel() for call_outputs in outputs])
    if values.shape[1] > MAX_SEARCHED_CLASSES and not _are_probabilities(values):
        return []
    # A single score decides at 0.5 if it is a probability, and otherwise at 0.
    threshold = 0.5 * _are_probabilities(values)
    scores = _to_class_scores(values, threshold)
    if values.shape[1] > 1 and _are_probabilities(values):
        scores = np.log(np.maximum(scores, _MIN_PROBABILITY))
    margins = scores - scores.max(axis=1, keepdims=True)
    spreads = [np.std(input_values, axis=0) for input_values in zip(*calls, strict=True)]
    new_inputs = []
    total_steps = 0
    with suppress(Exception):  # not every operator has a gradient
        for target_class in range(min(scores.shape[1], MAX_SEARCHED_CLASSES)):
            # Start from the input on which this class came closest to winning.
            inputs = calls[int(margins[:, target_class].argmax())]
            results, backward = model(inputs)
            for step in range(_MAX_STEPS_FOR_A_CLASS):
                class_scores = _to_class_scores(results[score_output].reshape(1, -1), threshold)[0]
                if step and (class_scores.argmax() == target_class or total_steps >= _MAX_STEPS):
                    break
                weights = [np.zeros_like(y) for y in results]
                weights[score_output] += _weigh_lead(
                    class_scores, target_class, results[score_output]
                )
                # Each element moves by the sign of its gradient, in steps that grow.
                size = _FIRST_STEP * _STEP_GROWTH**step
                total_steps = total_steps + 1
                moved = [
                    (x + size * spread * np.sign(slope)).astype(x.dtype) if _is_float(x) else x
                    for x, spread, slope in zip(inputs, spreads, backward(weights), strict=True)
                ]
                results, backward = model(moved)
                if not are_finite(results) or all(map(np.array_equal, moved, inputs)):
                    break
                inputs = moved
            if not any(inputs is call for call in calls):
                new_inputs.append(inputs)
    return new_inputs


def _weigh_lead(scores: Array, target_class: int, output: Array) -> Array:
    """Return the gradient of the score of `target_class` minus the best other class's score.

    It is taken with respect to the model's `output`, from which `scores` come. Probabilities are
    compared by their logarithms, whose difference does not saturate.
    """
    weights = np.zeros_like(scores)
    weights[target_class] = 1
    weights[np.where(weights == 0, scores, -np.inf).argmax()] = -1
    if output.size > 1 and _are_probabilities(scores[None]):
        weights /= np.maximum(scores, _MIN_PROBABILITY)  # the derivative of log(p) is 1 / p
    # A single score is the last of its two columns in `scores`.
    return weights[-output.size :].reshape(output.shape).astype(output.dtype)


def describe_weakness(outputs: Calls, framework: str) -> tuple[str, ...]:
    """Return a note if the `outputs` on which a conversion was compared could hide a fault.

    Probabilities hide the classes that never win. Logits and other numbers hide nothing, unless
    they never change.
    """
    compared = f"the {len(outputs):,} generated inputs for the comparison with {framework}"
    for output_series in zip(*outputs, strict=True):
        values = np.array(output_series, np.float64).reshape(len(output_series), -1)
        reason = f"{compared} all give the same output" * bool((values == values[0]).all())
        if _is_float(output_series[0]) and _is_row(output_series[0]) and _are_probabilities(values):
            scores = _to_class_scores(values, 0.5)
            if (reached := len(set(scores.argmax(axis=1)))) < scores.shape[1]:
                reason = f"{compared} reach only {reached:,} of {scores.shape[1]:,} classes"
        if reason and values.size:
            return (Code.WEAK_CHECK(why=reason, advice=_ADVICE),)
    return ()


def are_finite(outputs: Sequence[Array]) -> bool:
    """Return whether the `outputs` of a call have neither NaN nor infinity."""
    return all(np.isfinite(output).all() for output in outputs)


def _is_float(array: Array) -> bool:
    return array.dtype.kind == "f"


def _is_row(output: Array) -> bool:
    return output.size > 0 and output.size == max(output.shape, default=1)


def _are_probabilities(rows: Array) -> bool:
    """Return whether `rows` are what a softmax gives, or a single sigmoid."""
    in_range = rows.min() >= 0 and rows.max() <= 1
    return bool(in_range and (rows.shape[1] == 1 or np.allclose(rows.sum(axis=1), 1, atol=0.02)))


def _to_class_scores(rows: Array, threshold: float) -> Array:
    """Turn a binary classifier's single score s into two columns: threshold - s, s - threshold.

    `rows` with several columns are returned unchanged.
    """
    return np.hstack([threshold - rows, rows - threshold]) if rows.shape[1] == 1 else rows
