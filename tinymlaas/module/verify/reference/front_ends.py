"""Adds feature extraction to a reference runtime, and generates test signals and pictures.

A *front end* turns raw sensor data into the features that the network reads.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.contract.front_ends.features import AnyFrontEnd, FrontEnd
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd
from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd
from tinymlaas.models.arrays import Array
from tinymlaas.models.float_limits import FLOAT_MAX
from tinymlaas.models.reference import Reference

# The range of a sound's amplitude, as powers of two. The loudest sounds are clipped to int16.
_QUIETEST = 1.0
_LOUDEST = 16.0
_PARTIALS = 4  # tones in one test sound
_MAX_SHAPES = 24  # bounds the number of ellipses in one test picture


class FrontEndReference:
    """A reference runtime that takes raw sensor data, with features bit-exact to a module's."""

    def __init__(self, network: Reference, front_end: AnyFrontEnd) -> None:
        """Put the feature extraction `front_end` before a freshly reset reference `network`."""
        from tinymlaas.models.features.extraction import make_extractor

        self._network = network
        self._extractor = make_extractor(front_end)
        self.name = f"{network.name} after compute_features"
        self.exact = network.exact

    def reset(self) -> None:
        """Reset the state of both the feature extractor and the reference network."""
        self._network.reset()
        self._extractor.reset()

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Extract features from raw sensor `inputs`, and run the reference network on them."""
        return self._network.run(self._extractor(inputs))


def to_network_inputs(
    front_end: AnyFrontEnd | None, samples: Sequence[Sequence[Array]]
) -> list[list[Array]]:
    """Convert successive raw `samples` to the network's inputs, by the module's front end."""
    if front_end is None:
        return [list(sample) for sample in samples]
    from tinymlaas.models.features.extraction import make_extractor

    return list(map(make_extractor(front_end), samples))


def find_readings(
    front_end: ScaleFrontEnd,
    fed: Array,
    random: np.random.RandomState,
    thresholds: Sequence[tuple[Array, Array]] = (),
) -> Array:
    """Return readings that a module scales to about the network's inputs `fed`.

    For integers they lie anywhere within a step, and beyond the ends of the range, so that the
    module's rounding and clipping are tested too. A float that lies next to a tree's threshold
    stays on its side; `thresholds` are those of the network's `Hints`.
    """
    from tinymlaas.models.features.scaling import ScalePlan

    plan = ScalePlan(front_end)
    values = fed.astype(np.float64).reshape(-1, *front_end.split)
    if fed.dtype.kind != "f":
        low, high = plan.limits
        steps = values - plan.base
        beyond = np.where(steps <= low, -high, np.where(steps >= high, high, 1))
        values = steps + beyond * random.random_sample(values.shape)
    factors = np.where(plan.factors, plan.factors, 1)[:, None]
    readings = plan.centres[:, None] + (values - plan.addends[:, None]) / factors
    if thresholds and fed.dtype.kind == "f":
        # The hints have the floats on both sides. A complex number pairs a place with its value.
        neighbours = np.concatenate([places + 1j * floats for places, floats in thresholds])
        places = np.arange(fed[0].size).reshape(front_end.split)
        is_above, is_below = (
            np.isin(places + 1j * np.nextafter(values.astype(np.float32), end), neighbours)
            for end in np.array([-FLOAT_MAX, FLOAT_MAX], np.float32)
        )
        rounding = np.finfo(np.float32).eps * (abs(readings) + 3 * abs(values / factors))
        readings += rounding * np.sign(factors) * (is_above.astype(int) - is_below)
    return np.asarray(readings.clip(-FLOAT_MAX, FLOAT_MAX), np.float32).reshape(fed.shape)


def make_signals(
    front_end: FrontEnd | ImageFrontEnd, random: np.random.RandomState, count: int
) -> Array:
    """Generate test signals for `count` module calls: sounds of varying level, and pauses.

    Noise of one level has the same features every time, and would show little of a network.
    A camera gets scenes of coloured shapes.
    """
    if isinstance(front_end, ImageFrontEnd):
        return np.stack([_generate_test_frame(front_end, random) for _ in range(count)])
    definition = front_end.features.definition
    signal = np.zeros((count * front_end.samples, definition.axes))
    # Fill the signal with parts of 1 to 11 feature windows, each with its own sound and level.
    start = 0
    while start < len(signal):
        part = signal[
            start : start + random.randint(1, 12) * max(definition.hop, definition.window)
        ]
        start += len(part)
        # One part in ten stays silent.
        for axis in range(definition.axes if random.randint(10) else 0):
            level = 2.0 ** random.uniform(_QUIETEST, _LOUDEST)
            resting = random.standard_normal()  # always drawn, to keep the random sequence
            offset = resting if definition.kind == "motion" else 0.0
            part[:, axis] = level * (_generate_test_sound(random, len(part)) + offset)
    steps = np.round(signal).clip(-32768, 32767).astype(np.int16)
    return steps.reshape(count, *front_end.input.shape)


def _generate_test_frame(front_end: ImageFrontEnd, random: np.random.RandomState) -> Array:
    """Return the bytes of a frame with ellipses of all sizes and colours, and some noise."""
    from tinymlaas.models.features.image import encode_camera_frame

    camera = front_end.features
    down = np.linspace(0, 1, camera.height)[:, None]
    across = np.linspace(0, 1, camera.width)
    scene = np.full((camera.height, camera.width, 3), random.randint(256, size=3))
    for _ in range(random.randint(1, _MAX_SHAPES)):
        (y, x) = random.rand(2)
        (radius_y, radius_x) = 2.0 ** random.uniform(-5, -1, 2)
        inside = ((down - y) / radius_y) ** 2 + ((across - x) / radius_x) ** 2 < 1
        scene[inside] = random.randint(256, size=3)
    noise = 1 << random.randint(1, 7)
    scene += random.randint(-noise, noise + 1, scene.shape)
    return encode_camera_frame(camera, scene.clip(0, 255))[None]


def _generate_test_sound(random: np.random.RandomState, length: int) -> Array:
    """Generate a test sound: a few gliding tones in noise, with an amplitude of about 1."""
    time = np.arange(length)[:, None]
    # The pitch is in radians per sample, and the glide is its relative drift over the sound.
    pitch = 2.0 ** random.uniform(-6, 1.5, _PARTIALS)
    glide = random.uniform(-0.2, 0.2, _PARTIALS)
    tones = np.sin(pitch * time * (1 + glide * time / length)) * random.rand(_PARTIALS) / 2
    return np.asarray(tones.sum(axis=1) + 2.0 ** random.uniform(-9, 0) * random.randn(length))
