import importlib.util
import io
import zipfile

import pytest

from tinymlaas.contract.errors import InvalidModel, UnsupportedModel, UsageError
from tinymlaas.contract.results.quantisation import FloatFormat
from tinymlaas.prepare.frameworks import libraries
from tinymlaas.prepare.frameworks.from_keras import check_keras_file, reject_custom_code
from tinymlaas.workers.build.models.quantised_model import detect_format


def archive(**members):
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as made:
        for name, content in members.items():
            made.writestr(name, content)
    return buffer.getvalue()


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\x89HDF\r\n\x1a\n" + bytes(64), "damaged HDF5 file"),
        (archive(**{"data.pkl": b""}), "not a .keras model"),
        (b"PK\x03\x04" + bytes(64), "damaged .keras file"),
        (
            archive(**{"metadata.json": "{}", "config.json": "{", "model.weights.h5": ""}),
            "damaged .keras file",
        ),
    ],
)
def test_invalid_keras_file_is_refused_before_loading(data, reason):
    assert detect_format(data, "m") is FloatFormat.KERAS
    with pytest.raises(InvalidModel) as error:
        check_keras_file(data, "m.keras")
    assert reason in error.value.reasons[0]


def test_a_function_of_another_module_is_refused_before_anything_imports_it():
    """tf_keras imports what a file names: its function for an activation may be any of Python's."""
    code = {"module": "os", "class_name": "function", "config": "system"}
    layer = {"module": "keras.layers", "class_name": "Dense", "config": {"activation": code}}
    own = {"module": "builtins", "class_name": "function", "config": "relu"}
    reject_custom_code({"config": {"layers": [layer | {"config": {"activation": own}}]}}, "m.h5")
    with pytest.raises(UnsupportedModel, match="a custom class from os"):
        reject_custom_code({"config": {"layers": [layer]}}, "m.h5")


def test_a_file_of_no_known_format_is_refused():
    with pytest.raises(InvalidModel):
        detect_format(b"not a model at all", "m.onnx")


def test_only_keras_models_need_tensorflow_and_name_its_extra(monkeypatch):
    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None)
    assert "tensorflow" not in libraries.require_libraries(FloatFormat.ONNX)
    assert "tensorflow" not in libraries.require_libraries(FloatFormat.TFLITE)
    with pytest.raises(UsageError, match=r"tensorflow.*pip install .*\[quantize\]"):
        libraries.require_libraries(FloatFormat.KERAS)
