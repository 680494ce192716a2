"""Runs a model behind its front end, and draws the signals that such a module is tried on."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.features import FrontEnd
from tinymlaas.models.arrays import Array
from tinymlaas.models.reference import Reference

_QUIETEST, _LOUDEST = 1.0, 16.0  # bits of a sound's level: the loudest are clipped
_PARTIALS = 4


class FrontEndReference:
    """A `Reference` that takes a sensor's samples. Its features have the bits of a module's."""

    def __init__(self, network: Reference, front_end: FrontEnd) -> None:
        """Put `front_end` before `network`, which is in its initial state."""
        from tinymlaas.models.features.extraction import Extractor

        self._network, self._extractor = network, Extractor(front_end)
        self.name, self.exact = f"{network.name} after compute_features", network.exact

    def reset(self) -> None:
        """See `Reference.reset`."""
        self._network.reset()
        self._extractor.reset()

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """See `Reference.run`."""
        return self._network.run(self._extractor(inputs))


def for_network(
    front_end: FrontEnd | None, samples: Sequence[Sequence[Array]]
) -> list[list[Array]]:
    """Return what the network gets when the module is called with `samples`, one after another."""
    if front_end is None:
        return [list(sample) for sample in samples]
    from tinymlaas.models.features.extraction import Extractor

    return list(map(Extractor(front_end), samples))


def calls(front_end: FrontEnd, random: np.random.RandomState, count: int) -> Array:
    """Return the inputs of `count` calls: sounds of all levels, one after another, and pauses.

    Noise of one level has the same features every time, and would show little of a network.
    """
    found = front_end.features.definition
    signal, start = np.zeros((count * front_end.samples, found.axes)), 0
    while start < len(signal):
        part = signal[start : start + random.randint(1, 12) * max(found.hop, found.window)]
        start += len(part)
        for axis in range(found.axes if random.randint(10) else 0):
            level = 2.0 ** random.uniform(_QUIETEST, _LOUDEST)
            resting = random.standard_normal() * (found.kind == "motion")
            part[:, axis] = level * (_sound(random, len(part)) + resting)
    steps = np.round(signal).clip(-32768, 32767).astype(np.int16)
    return steps.reshape(count, *front_end.input.shape)


def _sound(random: np.random.RandomState, length: int) -> Array:
    """Return a few gliding tones in noise, of about 1 at most."""
    time = np.arange(length)[:, None]
    pitch, glide = 2.0 ** random.uniform(-6, 1.5, _PARTIALS), random.uniform(-0.2, 0.2, _PARTIALS)
    tones = np.sin(pitch * time * (1 + glide * time / length)) * random.rand(_PARTIALS) / 2
    return np.asarray(tones.sum(axis=1) + 2.0 ** random.uniform(-9, 0) * random.randn(length))
