"""Finds the classes whose takes are events, and simulates a sensor at rest around short takes.

A take is one recording of one class, as [readings, axes]. Its course is how its level changes from
its start to its end.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.models.arrays import Array

_MAX_SAMPLED_TAKES = 60  # takes of a class
_PARTS_PER_TAKE = 8
# The mean course of events explains this share of their variance, beyond chance.
_MIN_SHARED = 0.15
# n unrelated takes share 1/n of their variance on average. Up to this multiple counts as chance.
_CHANCE_FACTOR = 3.0
_BLOCK_READINGS = 8
# In a burst, the most active block changes this many times as much as the quietest.
_MIN_BURST = 4.0
# An axis whose readings span at most this many of the sensor's steps only flickers.
_MAX_FLICKER_STEPS = 4.5
_EDGE_READINGS = 7
# Simulated rest has up to this many times the noise of the take's quieter end.
_MAX_NOISE = 1.5


def are_events(takes: Sequence[Array]) -> bool:
    """Return whether the takes of a class are events such as gestures, and not a steady signal.

    Events share a course in time, or each has a burst. Noise and walking have neither.
    """
    takes = takes[:: -(-len(takes) // _MAX_SAMPLED_TAKES)]
    if np.mean([_has_burst(take) for take in takes]) > 0.5:
        return True
    count = min(_PARTS_PER_TAKE, *map(len, takes))
    # [takes, parts, axes]: the mean of each successive part of each take.
    courses = np.array([[x.mean(axis=0) for x in np.array_split(take, count)] for take in takes])
    courses -= courses.mean(axis=1, keepdims=True)
    shared = courses.mean(axis=0).var(axis=0)
    return bool(
        (shared > (_MIN_SHARED + _CHANCE_FACTOR / len(takes)) * courses.var(axis=(0, 1))).any()
    )


def _has_burst(take: Array) -> bool:
    changes = np.abs(np.diff(take, axis=0))
    count = int(np.clip(len(changes) // _BLOCK_READINGS, 1, _PARTS_PER_TAKE))
    activity = np.array([block.mean(axis=0) for block in np.array_split(changes, count)])
    # A coarse sensor at rest repeats its value, so a flicker of one step is no burst.
    # The sensor's step on each axis is taken to be its smallest change.
    steps = np.where(changes > 0, changes, changes.max(axis=0)).min(axis=0)
    only_flickers = np.ptp(take, axis=0) <= _MAX_FLICKER_STEPS * steps
    activity = np.maximum(activity, only_flickers * steps / 2)
    activity = (activity / np.maximum(activity.mean(axis=0), 1e-30)).sum(axis=1)
    return bool(activity.max() > _MIN_BURST * activity.min())


def surround_with_rest(
    take: Array, length: int, random: np.random.Generator, *, is_audio: bool
) -> Array:
    """Return a window of `length` readings that has `take` at a random place.

    The rest continues the level of each end. Its noise varies around that of the quieter end, so
    that a model does not take a flat line for the sign of a short class.
    """
    ends = np.stack([take[:_EDGE_READINGS], take[-_EDGE_READINGS:]])
    edge = random.integers(1, _EDGE_READINGS + 1)
    levels = np.median([take[:edge], take[-edge:]], axis=1) * (not is_audio)
    # Second differences ignore a slope; those of white noise have six times its variance.
    noise = np.diff(ends, 2, axis=1).std(axis=1).min(axis=0) / 6**0.5
    start = random.integers(length - len(take) + 1)
    window = np.repeat(levels, [start, length - start], axis=0)
    window += random.uniform(0, _MAX_NOISE) * noise * random.standard_normal(window.shape)
    window[start : start + len(take)] = take
    return np.asarray(window)
