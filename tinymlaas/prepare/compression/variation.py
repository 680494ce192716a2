"""Augments the training samples for distillation; the original model labels the new ones.

Samples are shifted and mirrored along those axes for which that hardly changes the original's
answers, such as time and an image's width. Then they are mixed and spliced with one another,
and get some noise. The "divergence" is the distance between two sets of outputs, and `parts` are
its terms, one for each output.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.prepare.compression import divergence, running
from tinymlaas.prepare.compression.network import Inputs, Network

_MIN_SPATIAL_AXIS_LENGTH = 8  # a shorter axis is one of channels
_SHIFT = 0.1  # of an axis
# A change of the input is harmless if it causes less than this share of the divergence between
# different samples.
_HARMLESS_DIVERGENCE_SHARE = 0.2
# The shares of the samples that are blended with another, spliced with another, and given noise.
_MIXED_SHARE = 0.5
_SPLICED_SHARE = 0.3
_NOISY_SHARE = 0.5
_NOISE = 0.4  # of the samples' spread, at most
# Both are natural logarithms: the largest change of speed, and the standard deviation of the gain.
_STRETCH = 0.15
_GAIN = 0.15
_OFFSET = 0.5  # of the difference between two samples' means, at most
# For raw recordings: the standard deviation of the gain's logarithm, and the highest relative level
# at which another recording is added as background.
_LOUDNESS = 0.4
_BACKGROUND = 0.25


@dataclass(frozen=True)
class Augmentation:
    """The data augmentation for each model input: the axes that may be shifted or mirrored."""

    shifts: tuple[tuple[int, ...], ...]
    mirrors: tuple[tuple[int, ...], ...]

    def shift_flip(self, inputs: Inputs, count: int, generator: np.random.Generator) -> list[Array]:
        """Return `count` samples, each shifted and mirrored at random."""
        samples = running.take_rows(inputs, np.resize(generator.permutation(len(inputs[0])), count))
        for x, shifts, mirrors in zip(samples, self.shifts, self.mirrors, strict=True):
            for axis in mirrors:
                is_mirrored = generator.random(count) < 0.5
                x[is_mirrored] = np.flip(x[is_mirrored], axis)
            for axis in shifts:
                distances = generator.integers(-max_shift(x, axis), max_shift(x, axis) + 1, count)
                for distance in np.unique(distances):
                    x[distances == distance] = np.roll(x[distances == distance], distance, axis)
        return samples

    def augment(self, inputs: Inputs, count: int, generator: np.random.Generator) -> list[Array]:
        """Return `count` augmented samples: shifted and mirrored, and some spliced, blended or
        noisy.
        """

        def amounts(share: float, x: Array) -> Array:
            """Return for each sample a random amount below 1, or 0 for all but a `share`."""
            fractions = generator.random(count) * (generator.random(count) < share)
            return np.asarray(fractions, np.float32).reshape(-1, *[1] * (x.ndim - 1))

        samples = self.shift_flip(inputs, count, generator)
        for x, shifts in zip(samples, self.shifts, strict=True):
            if x.dtype.kind != "f":
                continue
            low = x.min()
            high = x.max()
            spread = x.std(axis=(0, *shifts), keepdims=True)
            if shifts:
                # Splice: up to half of the axis, from a random start, comes from another sample.
                axis = shifts[generator.integers(len(shifts))]
                broadcast_shape = [-1 if dimension == axis else 1 for dimension in range(x.ndim)]
                positions = np.linspace(0, 1, x.shape[axis], endpoint=False).reshape(
                    broadcast_shape
                )
                is_spliced = (positions + amounts(1, x)) % 1 < amounts(_SPLICED_SHARE, x) / 2
                np.copyto(x, np.roll(x, 1, axis=0), where=is_spliced)
            # Mixup: blend with another sample, which gets a weight of at most a half.
            x[...] += amounts(_MIXED_SHARE, x) / 2 * (x[::-1] - x)
            noise = generator.standard_normal(x.shape, np.float32)
            np.clip(x + amounts(_NOISY_SHARE, x) * _NOISE * spread * noise, low, high, out=x)
        return samples

    def top_up_with_augmented(self, inputs: Inputs, count: int) -> list[Array]:
        """Return `count` training samples: the given ones, plus augmented ones if there are too
        few.
        """
        if (missing_count := count - len(inputs[0])) <= 0:
            return running.take_rows(inputs, slice(count))
        augmented_samples = self.augment(inputs, missing_count, np.random.default_rng(0))
        return [np.concatenate(both) for both in zip(inputs, augmented_samples, strict=True)]


def max_shift(x: Array, axis: int) -> int:
    """Return by how many positions a sample is shifted along `axis` at most."""
    return max(round(_SHIFT * int(x.shape[axis])), 1)


def vary_along_time(x: Array, generator: np.random.Generator, *, stretch: bool) -> Array:
    """Return signals (samples, channels, time, channels) with other gains, offsets and speeds."""
    count, _, steps, _ = x.shape
    if stretch:
        # Resample about the middle, with linear interpolation.
        speeds = np.exp(generator.uniform(-_STRETCH, _STRETCH, (count, 1)))
        positions = ((np.arange(steps) - steps // 2) * speeds + steps // 2).clip(0, steps - 1)
        left_steps = np.minimum(positions.astype(int), steps - 2)
        # NumPy is slow along a short last axis, so whole readings are taken, and are then flat.
        readings = x.swapaxes(1, 2).reshape(count * steps, -1)
        left_rows = (left_steps + steps * np.arange(count)[:, None]).ravel()
        left, right = (readings.take(left_rows + shift, axis=0).ravel() for shift in (0, 1))
        fraction = (positions - left_steps).astype(np.float32).repeat(readings.shape[1])
        mixed = left * (1 - fraction) + right * fraction
        x = mixed.reshape(count, steps, x.shape[1], -1).swapaxes(1, 2)
    mean = x.mean(axis=2, keepdims=True)
    offsets = _OFFSET * generator.random((count, 1, 1, 1), np.float32)
    gains = np.exp(_GAIN * generator.standard_normal(mean.shape, np.float32))
    # The offset is a part of the difference between the means of two other samples.
    shifts = offsets * (np.roll(mean, 3, 0) - np.roll(mean, 7, 0))
    mean, gains, shifts = (factor.repeat(steps, axis=2) for factor in (mean, gains, shifts))
    varied = mean + (x - mean) * gains + shifts
    return np.ascontiguousarray(varied.clip(x.min(), x.max()))


def vary_recording(signal: Array, other: Array, generator: np.random.Generator) -> Array:
    """Return an int16 `signal` (time, …) at another speed and gain, perhaps over the `other`."""
    steps = len(signal)
    rows = signal.reshape(len(signal), -1)
    speed = np.exp(generator.uniform(-_STRETCH, _STRETCH))
    positions = (np.arange(steps) - steps / 2) * speed + steps / 2 + generator.random()
    varied = np.stack(
        [np.interp(positions, np.arange(steps), channel) for channel in rows.T], axis=1
    )
    mean = varied.mean(axis=0)  # such as gravity, which no gain changes
    varied = (varied - mean) * np.exp(_LOUDNESS * generator.standard_normal())
    if generator.random() < _MIXED_SHARE:
        background = other.reshape(rows.shape) - other.reshape(rows.shape).mean(axis=0)
        level = _BACKGROUND * generator.random() * varied.std() / max(background.std(), 1.0)
        varied += level * np.roll(background, generator.integers(steps), axis=0)
    return np.asarray((varied + mean).round().clip(-32768, 32767), np.int16).reshape(signal.shape)


def make_harm_test(
    network: Network, parts: Sequence[divergence.DivergenceTerm], inputs: Inputs
) -> Callable[[int, Array], bool]:
    """Return a test of whether new values for the input at a position hardly change the output."""
    want = divergence.run_outputs(network, parts, inputs)
    limit = _HARMLESS_DIVERGENCE_SHARE * divergence.total(
        parts, want, [np.roll(x, 1, axis=0) for x in want]
    )

    def indifferent(input_index: int, changed: Array) -> bool:
        changed_inputs = [
            changed if position == input_index else x for position, x in enumerate(inputs)
        ]
        return (
            divergence.total(parts, want, divergence.run_outputs(network, parts, changed_inputs))
            < limit
        )

    return indifferent


def find_safe(
    network: Network, parts: Sequence[divergence.DivergenceTerm], inputs: Inputs
) -> Augmentation:
    """Find the shifts and mirrorings of the input that hardly change the outputs of `network`."""
    indifferent = make_harm_test(network, parts, inputs)
    shifts = []
    mirrors = []
    for position, x in enumerate(inputs):
        axes = [axis for axis in range(1, x.ndim) if x.shape[axis] >= _MIN_SPATIAL_AXIS_LENGTH]
        shifts.append(
            tuple(a for a in axes if indifferent(position, np.roll(x, max_shift(x, a), a)))
        )
        mirrors.append(tuple(a for a in axes if indifferent(position, np.flip(x, a))))
    return Augmentation(tuple(shifts), tuple(mirrors))
