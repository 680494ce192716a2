"""A table's text becomes the codes of a model's categories."""

from __future__ import annotations

import numpy as np
import pytest

from tinymlaas.contract.errors import InvalidModel, UsageError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.module.input_columns import InputColumn
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import ModelTensors
from tinymlaas.data.samples.formats.python_objects import pack_samples
from tinymlaas.data.samples.loading import load_excerpt
from tinymlaas.data.user_files.excerpts import Excerpt
from tinymlaas.models.input_columns import encode_columns, read_embedded
from tinymlaas.module.toolchain.c_helpers import category_code

CITY = InputColumn(place=1, name="city", categories=(" Zürich", "a, b", "NA"))
SERIAL = InputColumn(place=2, name="serial")


def read(text: str | bytes, *columns: InputColumn, name="load,city,serial", **more) -> np.ndarray:
    spec = TensorSpec(name=name, shape=(1, name.count(",") + 1), dtype=DType.FLOAT32)
    ends = ModelTensors([spec], columns=columns or (CITY, SERIAL), any_labels=True, **more)
    data = text if isinstance(text, bytes) else text.encode()
    return load_excerpt(Excerpt.whole(data), "t.csv", ends).inputs[0][:, 0]


@pytest.mark.parametrize(
    "text",
    [
        'load,city,serial\n1.5,Zürich,7/B\n2,"a, b",8\n3,NA,\n',
        "Pump 4\nCity;Load;label\nZürich;1,5;ok\na, b;2;ok\n\nNA;3;worn\n".encode("cp1252"),
        ",load,city\r\n0,1.5,0\r\n1,2,1\r\n2,3,2.0\r\n".encode("utf-16"),
        "1.5\tZürich\tx\n2\ta, b\ty\n3\tNA\t4\n",
        pack_samples([[1.5, "Zürich", None], [2, "a, b", "x"], [3, "NA", 1]], "x").data,
    ],
    ids=["plain", "spreadsheet", "codes", "no headings", "rows"],
)
def test_text_becomes_codes_and_a_dropped_column_zeros(text):
    assert read(text).tolist() == [[1.5, 0, 0], [2, 1, 0], [3, 2, 0]]


def test_the_users_columns_say_which_holds_the_text():
    sensor = Sensor(columns=("kW", "town", "id"))
    assert read("town,id,kW\nNA,x,4\n", sensor=sensor).tolist() == [[4, 2, 0]]


def test_categories_that_look_like_numbers_are_not_taken_for_codes():
    doors = InputColumn(place=1, name="city", categories=("2", "4", "5more"), takes_unknown=True)
    found = read("load,city\n0,2\n0,5more\n0,1\n0,\n", doors, SERIAL, gaps=True)
    np.testing.assert_array_equal(found[:, 1], [0, 2, -1, np.nan])


def test_a_table_of_only_text_keeps_a_row_of_missing_values():
    first = InputColumn(place=0, name="kind", categories=("x", "y"))
    found = read("kind,city\ny,NA\n,\nx,Zürich\n", first, CITY, name="kind,city", gaps=True)
    np.testing.assert_array_equal(found, [[1, 2], [np.nan, np.nan], [0, 0]])


def test_text_that_the_model_does_not_take_is_refused_with_its_line():
    with pytest.raises(UsageError, match="line 3 holds 'zürich' in column 'city', where the model"):
        read("load,city\n1,NA\n2,zürich\n")
    alike = InputColumn(place=1, name="city", categories=("a", "a "), takes_unknown=True)
    with pytest.raises(UsageError, match="differ only in spaces"):
        read("load,city\n1,a\n", alike, SERIAL)


def test_each_category_gets_a_name_of_its_own_in_c():
    texts = (">50K", "<=50K", "東京", "*/ x", "unknown")
    column = InputColumn(place=0, name="pay", categories=texts, takes_unknown=True)
    code = category_code("m", [column])
    names = [line.split()[0] for line in code.splitlines() if line.startswith("  M_")]
    wanted = ("50K", "50K_1", "2", "X", "UNKNOWN", "UNKNOWN_1")
    assert names == [f"M_CATEGORY_PAY_{each}" for each in wanted]
    assert code.count("*/") == code.count("/*")


def test_the_mark_keeps_any_text_and_a_damaged_one_is_refused():
    mark = encode_columns([CITY, SERIAL]).encode()
    assert read_embedded(b"\0" + mark + b"\0") == (CITY, SERIAL)
    with pytest.raises(InvalidModel, match="list of columns is damaged"):
        read_embedded(mark.replace(b"place", b"other"))
