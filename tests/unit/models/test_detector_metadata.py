"""The metadata of YOLO's files is read as Ultralytics's `engine/exporter.py` writes it."""

import io
import json
import zipfile

import onnx
import pytest

from tests.support.detectors import colour_detector
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.detector_metadata import read_yolo_metadata
from tinymlaas.models.graph.detector_facts import read_graph_facts
from tinymlaas.models.summary import inspect

ENTRIES = {"task": "obb", "names": {0: "plane", 1: "ship"}}


def test_an_onnx_file_gives_its_number_of_classes():
    model = onnx.load_from_string(colour_detector())
    onnx.helper.set_model_props(model, {key: str(value) for key, value in ENTRIES.items()})
    inspected = inspect(data := model.SerializeToString(), "model")
    facts = read_graph_facts(inspected.summary, inspected.model, data)
    assert (facts.class_count, facts.lacks_objectness) == (2, True)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (str(ENTRIES), (2, True)),
        (json.dumps(ENTRIES), (2, True)),
        (str({"stride": 32, "names": ["a", "b", "c"]}), (3, False)),
        ("person\nbicycle\n", (0, False)),
        ("{'names': [" + "[" * 100_000, (0, False)),
    ],
    ids=["python", "json", "yolov5", "labels", "damaged"],
)
def test_a_tflite_file_has_it_in_an_archive_at_its_end(text, expected):
    file = io.BytesIO(b"the model")
    with zipfile.ZipFile(file, "a") as archive:
        archive.writestr("metadata.json", text)
    assert read_yolo_metadata(file.getvalue(), ModelFormat.TFLITE) == expected
