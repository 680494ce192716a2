"""The page of a real farm draws a detector's boxes on one of the job's samples."""

from __future__ import annotations

import io
import zipfile

import numpy as np
import pytest
from PIL import Image

from tests.integration.farm.web.conftest import API_TOKENS
from tests.integration.farm.web.keyboard import (
    activate,
    assert_presentable,
    await_result,
    choose,
    own_browser,  # noqa: F401 - two fixtures
    page,  # noqa: F401 - two fixtures
    shown,
    type_into,
)
from tests.support.detectors import colour_detector
from tests.support.http_api import Http

pytestmark = pytest.mark.slow

CAMERA = 'kind = "image"\nformat = "rgb888"\nwidth = 64\nheight = 64\ndeviation = 255\n'


def test_the_page_draws_the_boxes_of_the_sample_with_most_objects(page, tmp_path):  # noqa: F811
    pictures = np.zeros((2, 3, 64, 64), np.float32)
    pictures[1, 0, 8:24, 4:20] = 1
    pictures[1, 1, 36:52, 40:56] = 1
    np.savez(tmp_path / "squares.npz", x=pictures)
    (tmp_path / "colours.onnx").write_bytes(colour_detector())

    choose(page, "Choose files", tmp_path / "colours.onnx")
    choose(page, "Choose files", tmp_path / "squares.npz")
    type_into(page, "board-search", "nucleo-f446re")
    activate(page, "button Compile")
    await_result(page)

    assert "169 boxes, each with a centre and a size" in shown(page, "notes")
    corners = page.execute_script(
        "return [...document.querySelectorAll('#boxes rect')].map(box =>"
        " [box.x, box.y, box.width, box.height].map(length => length.baseVal.value))"
    )
    assert sorted(corners) == [[4, 8, 16, 16], [40, 36, 16, 16]]
    assert_presentable(page)  # a picture that the page's policy blocks would be in the console


def test_the_report_draws_the_boxes_on_a_picture_that_a_worker_has_unpacked(real_farm):
    pixels = np.zeros((64, 64, 3), np.uint8)
    pixels[8:24, 4:20, 0] = 255
    upload = io.BytesIO()
    with zipfile.ZipFile(upload, "w") as folder, folder.open("square.png", "w") as file:
        Image.fromarray(pixels).save(file, "PNG")
    files = {
        "model": ("colours.onnx", colour_detector()),
        "data": ("photos.zip", upload.getvalue()),
        "features": ("camera.toml", CAMERA),
    }
    http = Http(real_farm, API_TOKENS["acme"])
    fields = {"board": "host", "compiler": "native"}
    job = http("POST", "/v1/jobs?wait=100", 200, files=files, data=fields).json()
    assert job["status"] == "done", job["reasons"]
    route = f"/v1/jobs/{job['job_id']}/report"
    assert "data:image/jpeg" not in http("GET", route, 200).text
    report = http("GET", f"{route}?with_data=true", 200).text
    assert "data:image/jpeg" in report
    assert '<rect x="4.00" y="8.00" width="16.00" height="16.00"/>' in report
