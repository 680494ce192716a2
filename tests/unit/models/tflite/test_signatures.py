"""Of several signatures one is compiled, the user's choice; what is left out is said."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.models.builders import tiny_onnx, tiny_tflite
from tests.support.models.tflite.unusual_files import signed
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import inspect
from tinymlaas.models.tflite.model import read_tflite


def computed(data: bytes) -> list[float]:
    row = np.array([[1, 2, 3, 4]], "f4")
    return open_reference(data, ModelFormat.TFLITE).run([row])[0].reshape(-1).tolist()


def test_the_chosen_signature_names_the_inputs_and_outputs() -> None:
    found = inspect(signed(train="ADD", infer="MUL"), "m", signature="infer")
    assert dict(found.signature_names) == {"infer_a": "a", "infer_y": "y"}
    assert inspect(tiny_tflite(), "m").signature_names == ()


def test_first_signature_is_the_default_and_others_are_noted() -> None:
    found = inspect(signed(train="ADD", infer="MUL"), "m")
    assert computed(found.model) == [4, 5, 6, 7]
    assert found.notes == (
        "the model has 2 signatures: using 'train', ignoring 'infer'; --signature NAME chooses "
        "another",
    )


@pytest.mark.parametrize(
    ("name", "want"), [("train", [4, 5, 6, 7]), ("infer", [4, 8, 12, 16]), ("last", [4, 3, 2, 1])]
)
def test_named_signature_is_selected(name: str, want: list[float]) -> None:
    found = inspect(signed(train="ADD", infer="MUL", last="SUB"), "m", signature=name)
    assert [abs(value) for value in computed(found.model)] == want
    assert found.notes == ()
    assert [spec.name for spec in found.summary.inputs] == [f"{name}_a"]
    only = read_tflite(found.model)
    assert (len(only.graphs), only.signatures) == (1, ((name, 0),))
    assert only.constants == 16  # what the others hold takes no flash


def test_model_with_one_signature_is_unchanged() -> None:
    data = signed(serving_default="ADD")
    assert inspect(data, "m").model == data
    assert inspect(data, "m", signature="serving_default").model == data


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (signed(train="ADD", infer="MUL"), "did you mean 'infer'"),
        (signed(one="ADD", two="MUL"), "it has 'one', 'two'"),
        (tiny_tflite(), "has no signatures"),
        (tiny_onnx(), "only TFLite"),
    ],
)
def test_unknown_signature_name_is_refused(data: bytes, words: str) -> None:
    with pytest.raises(UsageError, match=words):
        inspect(data, "m", signature="inferr")
