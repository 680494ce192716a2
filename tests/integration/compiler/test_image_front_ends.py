"""The C that reads a camera's frames gives the bytes of `compute_features`.

`tests/unit/models/features/test_image.py` holds these against libraries.
"""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.camera_front_ends import front_ends
from tests.support.compiler.signal_front_ends import computed
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd
from tinymlaas.models.features.image import preprocess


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
