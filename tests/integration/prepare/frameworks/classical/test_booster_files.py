"""A booster's file compiles as editors and Git leave it, and a damaged one gets one line."""

from __future__ import annotations

import codecs
import re

import numpy as np
import pytest

from tests.integration.prepare.frameworks.classical.judging import draw_readings, run_outputs
from tinymlaas.client.orders.model_files import read_model
from tinymlaas.contract.errors import InvalidModel
from tinymlaas.models.classical_libraries import library_of_file
from tinymlaas.prepare.frameworks.classical.files import convert_file
from tinymlaas.prepare.frameworks.conversion import NO_SAMPLES
from tinymlaas.system.sandbox_choice import use_sandbox

# isort: split
import catboost
import lightgbm
import xgboost

X, Y = draw_readings(200, 0)
NAMES = ["°C", "load", "speed", "torque"]
TEXTS = {
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "bom": lambda text: text.encode("utf-8-sig"),
    "powershell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "big-endian": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "trimmed": lambda text: re.sub(r"\n\n+", "\n\n", text).strip().encode(),
}


@pytest.fixture(scope="module")
def saved(tmp_path_factory) -> dict[str, tuple[bytes, np.ndarray]]:
    """Each format's file, and its model's predictions."""
    folder = tmp_path_factory.mktemp("boosters")
    light = lightgbm.train(
        {"verbose": -1, "num_threads": 1}, lightgbm.Dataset(X, Y, feature_name=NAMES), 3
    )
    extreme = xgboost.XGBRegressor(n_estimators=3, max_depth=2, n_jobs=1).fit(X, Y)
    cat = catboost.CatBoostRegressor(3, depth=2, verbose=0, allow_writing_files=False).fit(X, Y)
    models = {"txt": light, "json": extreme, "ubj": extreme, "cbm": cat, "cb.json": cat}
    for suffix, model in models.items():
        form = {"format": suffix.rpartition(".")[2]} if model is cat else {}
        model.save_model(str(folder / f"m.{suffix}"), **form)
    return {
        key: ((folder / f"m.{key}").read_bytes(), each.predict(X)) for key, each in models.items()
    }


@pytest.mark.parametrize("form", TEXTS)
@pytest.mark.parametrize("suffix", ["txt", "json", "cb.json"])
@pytest.mark.wide("txt-crlf", "json-powershell")
def test_a_text_file_is_read_with_any_line_ends_and_byte_order_mark(saved, suffix, form):
    data, wanted = saved[suffix]
    (got,) = run_outputs(convert_file(TEXTS[form](data.decode()), "m", NO_SAMPLES).model, X)
    np.testing.assert_allclose(got.ravel(), wanted, atol=1e-5)


def test_a_lightgbm_file_in_a_windows_code_page_keeps_its_names(saved):
    data = saved["txt"][0].decode().encode("cp1252")
    assert ",".join(NAMES).encode() in convert_file(data, "m", NO_SAMPLES).model


def test_a_file_of_xgboost_1_keeps_its_missing_value():
    """`XGBModel.save_model` of 1.7.6 puts the estimator's parameters into this attribute."""
    rows = np.where((np.median(Y) < Y)[:, None], np.float32(-999), X)
    model = xgboost.XGBRegressor(n_estimators=3, max_depth=2, n_jobs=1, missing=-999).fit(rows, Y)
    booster = model.get_booster()
    booster.set_attr(scikit_learn='{"missing": -999, "_estimator_type": "regressor"}')
    conversion = convert_file(bytes(booster.save_raw("json")), "m", NO_SAMPLES)
    (output,) = run_outputs(conversion.model, rows)
    np.testing.assert_allclose(output.ravel(), model.predict(rows), atol=1e-5)


def test_no_part_of_a_lightgbm_file_is_taken_for_the_whole(saved):
    data = saved["txt"][0]
    ends = [each.end() for each in re.finditer(rb"\n", data[: data.index(b"end of parameters")])]
    first, second = (data.index(b"Tree=%d" % number) for number in (1, 2))
    for part in (*(data[:end] for end in ends[1:]), data[:-4], data[:first] + data[second:]):
        with pytest.raises(InvalidModel, match=r"^m\.txt: is an incomplete LightGBM model"):
            convert_file(part, "m.txt", NO_SAMPLES)


@pytest.mark.parametrize("suffix", ["ubj", "cb.json"])
def test_a_truncated_file_does_not_reach_a_reader_that_would_miss_that(saved, suffix):
    data = saved[suffix][0].rstrip()
    for end in (*range(40, len(data), 37), len(data) - 1):
        with pytest.raises(InvalidModel, match=r"^m: is an incomplete"):
            convert_file(data[:end], "m", NO_SAMPLES)


@pytest.mark.slow
@pytest.mark.parametrize("suffix", ["json", "ubj", "cbm", "cb.json"])
def test_a_truncated_file_gets_one_line_without_the_sandbox(saved, suffix, tmp_path):
    data, path = saved[suffix][0], tmp_path / f"m.{suffix}"
    for end in (len(data) // 2, len(data) - 9):
        path.write_bytes(data[:end])
        assert library_of_file(data[:end])
        with use_sandbox(False), pytest.raises(InvalidModel, match=rf"^m\.{suffix}: [^\n]*$"):
            read_model(path, 1 << 20)


@pytest.mark.slow
@pytest.mark.parametrize("has_sandbox", [True, False], ids=["linux", "elsewhere"])
def test_a_file_that_crashes_its_reader_gets_one_line(saved, has_sandbox, tmp_path, monkeypatch):
    monkeypatch.setattr("tinymlaas.prepare.frameworks.dispatch.is_linux", lambda: has_sandbox)
    damaged = re.sub(rb"left_child=-?\d+", b"left_child=2000000000", saved["txt"][0])
    (path := tmp_path / "m.txt").write_bytes(damaged)
    with pytest.raises(InvalidModel, match=r"^m\.txt: is probably damaged[^\n]*$"):
        read_model(path, 1 << 20)
