"""Categorical columns, as skl2onnx exports them, are encoded as scikit-learn encodes them."""

import numpy as np
import pytest
from skl2onnx import to_onnx
from sklearn.preprocessing import OneHotEncoder, OrdinalEncoder

from tests.unit.models.onnx.ml_models import ml, model, run, value
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.summary import inspect

SEEN = np.float32([[10, 0], [20, 1], [50, 1], [-3, 0]])
UNSEEN = np.float32([[11, 1], [50, 2]])


def encoded(encoder, rows):
    found = inspect(to_onnx(encoder, SEEN[:1]).SerializeToString(), "m.onnx")
    assert not [use for use in found.summary.operators if "Encoder" in use.name]
    return np.concatenate([run(found.model, row[None])[0] for row in rows]), found.notes


@pytest.mark.parametrize(
    ("encoder", "rows"),
    [
        (OneHotEncoder(sparse_output=False, drop="first"), SEEN),
        (OneHotEncoder(sparse_output=False, handle_unknown="ignore"), [*SEEN, *UNSEEN]),
        (OrdinalEncoder(handle_unknown="use_encoded_value", unknown_value=9), [*SEEN, *UNSEEN]),
    ],
    ids=["first dropped", "one-hot", "ordinal"],
)
def test_columns_are_encoded_as_by_scikit_learn(encoder, rows):
    got, _ = encoded(encoder.fit(SEEN), rows)
    assert got.tolist() == encoder.transform(np.array(rows)).tolist()


def test_an_unknown_category_gives_zeros_and_a_note():
    got, notes = encoded(OneHotEncoder(sparse_output=False).fit(SEEN), UNSEEN)
    assert got.tolist() == [[0, 0, 0, 0, 0, 1], [0, 0, 0, 1, 0, 0]]
    assert any("none of a OneHotEncoder's categories" in note for note in notes)


def test_nan_can_be_a_key():
    node = ml(
        "LabelEncoder", keys_floats=[2.0, np.nan], values_floats=[5.0, 6.0], default_float=7.0
    )
    found = inspect(model([node], [value("y", shape=(1, 4))]), "m.onnx")
    assert run(found.model, np.float32([[np.nan, 2, 3, np.inf]]))[0].tolist() == [[6, 5, 7, 7]]


def test_text_categories_are_refused_with_advice():
    node = ml("OneHotEncoder", cats_strings=["low", "high"])
    with pytest.raises(UnsupportedModel, match="train on integer codes"):
        inspect(model([node], [value("y", shape=(1, 4, 2))]), "m.onnx")
