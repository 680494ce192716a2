"""The C that reads a camera's frames gives the bytes of `compute_features`.

`tests/unit/samples/features/test_image.py` holds these against libraries.
"""

from __future__ import annotations

from itertools import cycle, product
from pathlib import Path

import numpy as np
import pytest

import tinymlaas
from tests.integration.compiler.test_front_ends import computed
from tests.unit.samples.features.test_image import FORMATS
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd, image_front_end
from tinymlaas.contract.tensors import Quantization, TensorSpec
from tinymlaas.samples.features.image import preprocess

_RESULTS = (
    ("int8", Quantization(scale=0.017, zero_point=-9)),
    ("float32", None),
    ("uint8", Quantization(scale=0.02, zero_point=120)),
    ("int16", Quantization(scale=0.0001, zero_point=0)),
)
_CAMERAS = (*({"format": each} for each in FORMATS), {"format": "yuyv", "yuv_range": "limited"})


def front_ends(longest: int) -> list[ImageFrontEnd]:
    """Return each format for grey and colour; the other keys take turns, and sizes are random."""
    random, ends = np.random.RandomState(longest), []
    resizes = cycle([{"resize": "crop"}, {"resize": "fit"}, {"resize": "letterbox", "border": 114}])
    interpolations = cycle(["bilinear"] * 4 + ["nearest"])
    for camera, depth in product(_CAMERAS, (1, 3)):
        width, height, *size = random.randint(4, longest, 4).tolist()
        keys = {"kind": "image", "width": width // 2 * 2, "height": height, **camera}
        keys |= {"mean": [120, 110, 130][:depth], "deviation": [58, 57, 60][:depth]}
        keys |= next(resizes) | {"interpolation": next(interpolations)}
        if depth == 3:
            keys["channels"] = str(random.choice(["rgb", "bgr"]))
        shape = (1, *size, depth) if random.randint(2) else (1, depth, *size)
        dtype, steps = _RESULTS[len(ends) // 2 % len(_RESULTS)]
        feeds = TensorSpec(name="x", shape=shape, dtype=dtype, quantization=steps)
        ends.append(image_front_end(tinymlaas.read_features(keys), feeds))
    return ends


def check(ends: list[ImageFrontEnd], board: str, folder: Path, cache: Path) -> None:
    random = np.random.RandomState(1)
    frames = [random.randint(256, size=(5, *end.input.shape)).astype(np.uint8) for end in ends]
    for each in frames:
        each[1], each[2] = 0, 255
    outputs = computed(ends, board, [*map(list, zip(*frames, strict=True))], folder, cache)
    for number, (end, given) in enumerate(zip(ends, frames, strict=True)):
        expected = preprocess(end.features, given, end.feeds)
        got = np.stack([each[number] for each in outputs])
        assert got.tobytes() == expected.tobytes(), end.features
        assert len(np.unique(expected)) > 4, end.features


@pytest.mark.parametrize(
    "board",
    [
        "rpi-pico",
        *(
            pytest.param(each, marks=pytest.mark.slow)
            for each in ("host", "mps3-an547", "esp32-c3-devkitm-1")
        ),
    ],
)
def test_c_image_front_end_matches_python_for_each_pixel_format(board, tmp_path, cache) -> None:
    check(front_ends(40), board, tmp_path, cache)


@pytest.mark.slow
@pytest.mark.parametrize("board", ["arduino-mega2560", "msp-exp430f5529lp"])
def test_image_front_end_works_with_16_bit_int(board, tmp_path, cache) -> None:
    check([front_ends(10)[at] for at in (0, 1, 9)], board, tmp_path, cache)
