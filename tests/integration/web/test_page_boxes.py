"""The page of a real farm draws a detector's boxes on one of the job's samples."""

from __future__ import annotations

import zipfile

import numpy as np
import pytest
from PIL import Image

from tests.integration.web.keyboard import (
    activate,
    assert_presentable,
    await_result,
    choose,
    own_browser,  # noqa: F401 - two fixtures
    page,  # noqa: F401 - two fixtures
    shown,
    tab_to,
    type_into,
)
from tests.support.detectors import colour_detector

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("samples", ["squares.npz", "squares.zip"])
def test_the_page_draws_the_boxes_of_the_sample_with_most_objects(page, tmp_path, samples):  # noqa: F811
    pictures = np.zeros((2, 3, 64, 64), np.float32)
    pictures[1, 0, 8:24, 4:20] = 1
    pictures[1, 1, 36:52, 40:56] = 1
    np.savez(tmp_path / "squares.npz", x=pictures)
    with zipfile.ZipFile(tmp_path / "squares.zip", "w") as folder:  # a worker unpacks this
        for index, picture in enumerate(pictures):
            with folder.open(f"{index}.png", "w") as file:
                Image.fromarray(np.uint8(255 * picture.transpose(1, 2, 0))).save(file, "PNG")
    (tmp_path / "colours.onnx").write_bytes(colour_detector())

    choose(page, "Choose files", tmp_path / "colours.onnx")
    type_into(page, "board-search", "nucleo-f446re")
    activate(page, "summary Samples")
    tab_to(page, "button Choose files")  # of the calibration samples
    choose(page, "Choose files", tmp_path / samples)
    activate(page, "button Compile")
    await_result(page)

    assert "169 boxes, each with a centre and a size" in shown(page, "notes")
    corners = page.execute_script(
        "return [...document.querySelectorAll('#boxes rect')].map(box =>"
        " [box.x, box.y, box.width, box.height].map(length => length.baseVal.value))"
    )
    assert sorted(corners) == [[4, 8, 16, 16], [40, 36, 16, 16]]
    assert_presentable(page)  # a picture that the page's policy blocks would be in the console
