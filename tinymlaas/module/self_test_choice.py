"""Chooses the self-test samples that are most likely to reveal a damaged module.

A damaged network often gives one constant answer, usually a saturated score such as "nothing
heard". So a self-test needs either an unsaturated answer, which any damage changes, or two answers
so far apart that no constant matches both.

An image's self-test generates its inputs from a seed. The first seed is the model digest's first
eight hexadecimal digits, with the lowest bit set. If that seed gives saturated outputs, the
self-test uses a better seed. The first seed's test is then stored behind it; devices ignore that
copy, and rollouts recognise a model by it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import accumulate
from math import isfinite, sqrt

from tinymlaas.contract.tensors import DType, TensorSpec

Answer = Sequence[Sequence[float]]
"""The elements of each output for one sample, as they are stored."""

SENSITIVE = 0.1
"""The `measure_sensitivity` of one probability of 1% or 99%."""
_SMALL_SAMPLE_BYTES = 4 << 10  # a second one is always worth this much flash
# A self-test's calls must reach this share of the sequence's largest distance and sensitivity.
_ENOUGH = 0.5
_INTEGER_RANGES = {DType.INT8: (-128, 127), DType.UINT8: (0, 255), DType.INT16: (-32768, 32767)}
_FLOATS = (DType.FLOAT32, DType.FLOAT16)


def measure_sensitivity(specs: Sequence[TensorSpec], answer: Answer) -> float:
    """Score how well one sample's outputs (`answer`) would reveal a corrupted model.

    Each distinct value adds from 0, if it is saturated, to 0.5, if it is in the middle of its
    range. The term is sqrt(p * (1 - p)), where p is the value's position in that range.
    """
    return sum(
        sqrt(share * (1 - share))
        for spec, values in zip(specs, answer, strict=True)
        for share in _find_shares(spec, sorted(set(filter(isfinite, values))))
    )


def _find_shares(spec: TensorSpec, values: Sequence[float]) -> Iterable[float]:
    """Return where each output value lies in its type's range, from 0 to 1.

    Floats that all lie from 0 to 1 are returned as they are. Otherwise each nonzero float gives
    0.5. Types that hold class numbers give nothing.
    """
    if spec.dtype in _INTEGER_RANGES:
        low, high = _INTEGER_RANGES[spec.dtype]
        return ((value - low) / (high - low) for value in values)
    if spec.dtype not in _FLOATS:  # a class is a rounded decision
        return ()
    if all(0 <= value <= 1 for value in values):
        return values
    return (0.5 for value in values if value)


def choose_samples(
    specs: Sequence[TensorSpec], answers: Sequence[Answer], sample_bytes: int, max_count: int
) -> list[int]:
    """Return the indices of one or two samples for the self-test of a module without state.

    `answers` has each sample's outputs, `sample_bytes` is the flash that a sample takes, and
    `max_count` is the largest number of samples allowed. One sample has the least saturated answer.
    The other has the answer furthest from it, and is left out if samples are large and the first
    suffices.
    """
    sensitivities = [measure_sensitivity(specs, answer) for answer in answers]
    best = sensitivities.index(max(sensitivities))
    if max_count < 2 or (sample_bytes > _SMALL_SAMPLE_BYTES and sensitivities[best] >= SENSITIVE):
        return [best]
    distances = _measure_distances(answers, best)
    return sorted({best, distances.index(max(distances))}) if any(distances) else [best]


def count_calls(specs: Sequence[TensorSpec], answers: Sequence[Answer]) -> int:
    """Return how many calls from the start of a sequence a stateful module's self-test needs.

    The calls must fill the state, so they continue until the answers have clearly changed.
    """
    if not any(distances := _measure_distances(answers, 0)):
        return 1
    sensitivities = [measure_sensitivity(specs, answer) for answer in answers]
    # For each of the two measures, the number of calls after which it is first large enough.
    reached = (
        next(
            n for n, best in enumerate(accumulate(scores, max), 1) if best >= _ENOUGH * max(scores)
        )
        for scores in (distances, sensitivities)
    )
    return max(reached)


def _measure_distances(answers: Sequence[Answer], origin: int) -> list[float]:
    """Return how far each answer is from `answers[origin]`, as a sum over the outputs.

    Each output adds its largest absolute difference, scaled so that the furthest answer gets 1.
    """
    distances = [0.0] * len(answers)
    for samples in zip(*answers, strict=True):
        gaps = [
            max(filter(isfinite, map(_gap, values, samples[origin])), default=0.0)
            for values in samples
        ]
        distances = [a + b / (max(gaps) or 1) for a, b in zip(distances, gaps, strict=True)]
    return distances


def _gap(first: float, other: float) -> float:
    return abs(first - other)
