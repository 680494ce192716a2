"""Draws training windows from streams, at any shift and with other speed, gain and noise.

Sounds are varied as log-mel frames, so that their features are computed only once.

A stream is a continuous signal with labelled events; all else in it is background. A step is a
frame of features or a reading. Events are lasting if they are much longer than a window, as walking
is, and otherwise brief. Rest is the signal of an idle sensor.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT
from tinymlaas.prepare.compression.divergence import DivergenceTerm
from tinymlaas.prepare.compression.network import Network
from tinymlaas.prepare.compression.running import run_in_batches
from tinymlaas.prepare.training.front_ends import compute_inputs
from tinymlaas.prepare.training.model_files import Scaler
from tinymlaas.prepare.training.request import Design
from tinymlaas.prepare.training.streams.designs import (
    LOG_OFFSET,
    readings_per_step,
    steps_per_window,
)
from tinymlaas.prepare.training.streams.recordings import BACKGROUND
from tinymlaas.prepare.training.streams.splicing import LASTING_WINDOWS, LabelledSignal

_UNUSED = -1  # the label of a window that is never drawn
# A window that holds this share of an event must report it.
_WHOLE_SHARE = 0.95
# A window that holds no more than this share of an event is background.
_PART_SHARE = 0.5
# How often background, whole events and partial events are drawn.
_DRAWN_SHARES = (0.55, 0.39, 0.06)
_REST_SHARE = 0.03  # of the windows, which are replaced by rest
_LABEL_SMOOTHING = 0.02
_TYPICAL_WINDOWS = 256
_NOISE_WINDOWS = 32
# The natural logarithm of the largest change of speed, which is about 20%.
_MAX_LOG_SPEED = 0.18
_MAX_BAND_SHIFT = 1.5
_SOUND_GAIN_DB = (-15, 8)
_NOISE_DB = (-30, 0)  # relative to a window's mean energy
_OTHER_SOUND_DB = (-35, -10)
_MAX_MASKED_BANDS = 6
# This share of the mined background windows counts as hard. Those then make half of the background
# that is drawn.
_HARD_SHARE = 0.08


def label_windows(stream: LabelledSignal, design: Design) -> Array:
    """Return the class of the window that starts at each step of `stream`.

    A window with only part of an event gets a separate label: the event's class plus the number of
    event classes.
    """
    steps = steps_per_window(design)
    step = readings_per_step(design)
    labels = np.full(len(stream.values), BACKGROUND, np.int16)
    for event in stream.events:
        start = event.active_start // step
        end = max(event.active_end // step, start + 1)
        window_starts = np.arange(max(start - steps, 0), end)
        covered_steps = np.minimum(window_starts + steps, end) - np.maximum(window_starts, start)
        share = covered_steps / min(end - start, steps)
        # For a lasting event, `share` is the part of the window that it fills, and less is enough.
        is_lasting = end - start > LASTING_WINDOWS * steps
        part_share, whole_share = (0.25, 0.6) if is_lasting else (_PART_SHARE, _WHOLE_SHARE)
        partial_label = event.label + design.outputs - 1
        labels[window_starts[(share > part_share) & (labels[window_starts] == BACKGROUND)]] = (
            partial_label
        )
        labels[window_starts[share >= whole_share]] = event.label
    # Do not train on windows that lie mostly in the simulated margins.
    labels[: steps // 2] = _UNUSED
    labels[-(steps * 3 // 2) :] = _UNUSED
    return labels


class AugmentedWindows:
    """An endless source of augmented training windows; event classes are drawn equally often.

    Attributes:
        typical: Some varied windows, to calibrate the quantiser with.
        scaler: Scales the windows that `draw` returns.
        inputs: The `typical` windows as the network takes them.
    """

    def __init__(
        self,
        streams: Sequence[LabelledSignal],
        design: Design,
        random: np.random.Generator,
        *,
        are_brief: bool,
        scaler: Scaler | None = None,
    ) -> None:
        """Label all windows of `streams`.

        Speed and pitch are augmented, and rest is simulated, only if the events `are_brief`.
        Long-lasting classes, such as a motor's speeds, may differ in exactly those properties.
        """
        self._random = random
        self._are_brief = are_brief
        self._is_sound = design.features is not None
        self._steps = steps_per_window(design)
        self._values = np.concatenate([stream.values for stream in streams])
        labels = np.concatenate([label_windows(stream, design) for stream in streams])
        # The labels of `label_windows`: the background, whole events, and partial events.
        counts = np.array([1, design.outputs - 1, design.outputs - 1])
        # For each label, the first steps of its windows. `_shares` is how often it is drawn.
        self._starts = [np.flatnonzero(labels == label) for label in range(counts.sum())]
        self._background = self._starts[BACKGROUND]
        shares = np.repeat(_DRAWN_SHARES / counts, counts)
        shares *= [len(starts) > 0 for starts in self._starts]
        self._shares = shares / shares.sum()
        certain = np.eye(design.outputs, dtype=FLOAT)
        # A partial event may count as background, but never as another class.
        doubtful = (certain[1:] + certain[BACKGROUND]) / 2
        self._answers = np.concatenate([certain, doubtful]) * (1 - _LABEL_SMOOTHING)
        self._answers += _LABEL_SMOOTHING / design.outputs
        noise = random.standard_normal((_NOISE_WINDOWS, design.window, design.axes), FLOAT)
        if self._is_sound:
            # Undo the logarithm, since sounds and noise add up as energies.
            self._values = np.maximum(np.exp(self._values) - LOG_OFFSET, 0)
            noise = np.exp(compute_inputs(design.features, 0.1 * noise))
            self._noise = noise / noise.mean(axis=(0, 1))
        else:
            windows = self._cut_windows(self._draw_starts(_TYPICAL_WINDOWS)[0])
            # How much each axis typically varies within a window. It scales noise and offsets.
            self._spread = (windows - windows[:, :1]).std(axis=1).mean(axis=0)
            self._noise = noise * self._spread
        self.typical = self._draw_windows(_TYPICAL_WINDOWS)[0]
        self.scaler = scaler or Scaler.fit(self.typical)
        self.inputs = [self.scaler.apply(self.typical)[:, None]]

    def draw(
        self, terms: Sequence[DivergenceTerm], count: int, generator: np.random.Generator
    ) -> list[Array]:
        """Return `count` scaled windows, and the probabilities that the network should give."""
        x, labels = self._draw_windows(count)
        return [self.scaler.apply(x)[:, None], self._answers[labels, None]]

    def emphasise_false_alarms(self, model: Network, count: int) -> None:
        """Mine hard negatives: draw background more often if `model` nearly takes it for events.

        Most background is easy, and teaches nothing. About `count` windows are looked at.
        """
        starts = self._background
        if not len(starts):
            return
        batches = -(-min(count, len(starts)) // _TYPICAL_WINDOWS)
        tried = self._random.choice(starts, (batches, _TYPICAL_WINDOWS))
        margins = []
        for batch in tried:
            x = self._vary(self._cut_windows(batch), np.zeros(len(batch), bool))
            x = self.scaler.apply(x)[:, None]
            logits = run_in_batches(model, [x], [model.heads[0].value])[0][:, 0]
            margins.append(logits[:, BACKGROUND] - logits[:, BACKGROUND + 1 :].max(axis=1))
        order = np.argsort(np.concatenate(margins), kind="stable")
        hard = tried.ravel()[order[: int(_HARD_SHARE * tried.size)]]
        self._starts[BACKGROUND] = np.concatenate([starts, np.resize(hard, len(starts))])

    def _draw_starts(self, count: int) -> tuple[Array, Array]:
        """Return the first steps of `count` random windows, and their labels."""
        labels = self._random.choice(len(self._shares), count, p=self._shares)
        starts = np.zeros(count, int)
        for label in np.unique(labels):
            rows = labels == label
            starts[rows] = self._random.choice(self._starts[label], rows.sum())
        return starts, labels

    def _draw_windows(self, count: int) -> tuple[Array, Array]:
        starts, labels = self._draw_starts(count)
        at_rest = self._are_brief & (self._random.random(count) < _REST_SHARE)
        labels[at_rest] = BACKGROUND
        return self._vary(self._cut_windows(starts), at_rest), labels

    def _vary(self, x: Array, at_rest: Array) -> Array:
        return self._vary_sound(x, at_rest) if self._is_sound else self._vary_motion(x, at_rest)

    def _cut_windows(self, starts: Array) -> Array:
        """Cut training windows at `starts`; for brief events, randomly stretch each half."""
        max_log_speed = _MAX_LOG_SPEED if self._are_brief else 0
        speeds = np.exp(self._uniform(-max_log_speed, max_log_speed, len(starts), 2))
        offsets = np.arange(self._steps) - self._steps // 2
        offsets = np.rint(offsets * speeds[:, (offsets > 0).astype(int)]).astype(int)
        steps = starts[:, None] + self._steps // 2 + offsets
        return np.asarray(self._values.take(steps, axis=0, mode="clip"))

    def _uniform(self, low: float, high: float, *shape: int) -> Array:
        return low + (high - low) * self._random.random(shape, FLOAT)

    def _draw_noise(self, count: int) -> Array:
        rows = self._noise.reshape(-1, self._noise.shape[2])
        row_indices = self._random.integers(len(rows), size=(count, self._steps))
        return np.asarray(rows.take(row_indices, axis=0))

    def _vary_motion(self, x: Array, at_rest: Array) -> Array:
        """Augment the motion windows `x` with random gain, mixing of axes, offset and noise.

        The windows that `at_rest` marks are first made motionless. `x` is overwritten.
        """
        count, _, axes = x.shape
        x[at_rest] = x[at_rest, :1]
        mean = x[:, :: self._steps // 16].mean(axis=1, keepdims=True)  # a sample is enough
        strength = 1.0 if self._are_brief else 0.3
        gains = np.exp(strength * self._uniform(-0.35, 0.35, count, 1, 1))
        # Each axis leaks into the others, much as if the sensor were mounted at another angle.
        leaks = strength * self._uniform(-0.4, 0.4, count, axes, axes) / axes**0.5
        spread = self._spread
        # Axes may have different units, so a leak is scaled by the ratio of their spreads.
        units = spread / np.where(spread > 0, spread, np.inf)[:, None]
        mixing = gains * (np.eye(axes, dtype=FLOAT) + leaks * units)
        x -= mean
        x = x @ mixing
        x += mean + strength * spread * self._uniform(-0.7, 0.7, count, 1, axes)
        noise = self._draw_noise(count)
        noise *= strength * self._uniform(0, 0.5, count, 1, 1) ** 2
        x += noise
        return x

    def _vary_sound(self, x: Array, at_rest: Array) -> Array:
        """Augment the mel energies `x` with random pitch, gain and noise; return their logarithms.

        The windows that `at_rest` marks are first made silent. `x` is overwritten.
        """
        count, _, bands = x.shape
        level = x.mean(axis=(1, 2), keepdims=True)
        x[at_rest] = 0
        if self._are_brief:
            shifts = self._uniform(-_MAX_BAND_SHIFT, _MAX_BAND_SHIFT, count, 1, 1)
            shifts = shifts + np.log(self._draw_curves(count, bands, _MAX_BAND_SHIFT / 2))
            band_numbers = np.arange(bands, dtype=FLOAT)
            sources = (band_numbers + shifts).clip(0, bands - 1)
            # Shift the pitch: each band interpolates between the two bands around its source.
            x = x @ np.maximum(1 - np.abs(band_numbers[:, None] - sources), 0)
            # Mask a random run of neighbouring bands. A negative width masks none.
            distances = np.abs(band_numbers - self._uniform(0, bands, count, 1, 1))
            is_masked = distances < self._uniform(-0.25, 0.5, count, 1, 1) * _MAX_MASKED_BANDS
            x *= np.where(is_masked, 0.02, 1).astype(FLOAT)
        # Add coloured noise, mix in some background sound, and apply a random frequency response.
        colours = self._draw_curves(count, bands, 3.0)
        colours *= level / colours.mean(axis=2, keepdims=True)
        x += self._draw_noise(count) * (colours * self._draw_gains(_NOISE_DB, count, chance=0.7))
        if len(self._background):
            other_sounds = self._cut_windows(self._random.choice(self._background, count))
            factors = level / (other_sounds.mean(axis=(1, 2), keepdims=True) + LOG_OFFSET)
            x += other_sounds * (factors * self._draw_gains(_OTHER_SOUND_DB, count, chance=0.3))
        x *= self._draw_curves(count, bands, 1.2) * self._draw_gains(_SOUND_GAIN_DB, count)
        return np.asarray(np.log(x + LOG_OFFSET))

    def _draw_gains(self, decibels: tuple[int, int], count: int, chance: float = 1.0) -> Array:
        """Return `count` random power gains in the range `decibels`.

        Each is kept with the probability `chance`, and is otherwise 0.
        """
        gains = 10 ** (self._uniform(decibels[0], decibels[1], count, 1, 1) / 10)
        return np.asarray(gains * (self._random.random(gains.shape) < chance))

    def _draw_curves(self, count: int, bands: int, depth: float) -> Array:
        """Return smooth random frequency responses, as [count, 1, bands]."""
        # The logarithm of a response is a random sum of four cosines, the faster ones weaker.
        orders = np.arange(1, 5, dtype=FLOAT)[:, None]
        waves = np.cos(orders * np.linspace(0, np.pi, bands, dtype=FLOAT)) / orders
        return np.asarray(np.exp(self._uniform(-depth, depth, count, len(orders)) @ waves)[:, None])
