"""Columns of text become enums in the header, and tables of samples keep their text."""

from __future__ import annotations

import subprocess
import zipfile

import numpy as np
import pytest

import tinymlaas
from tinymlaas.client.orders.compile_order import make_http_order
from tinymlaas.client.orders.model_files import serialise_model
from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.contract.requests.options import Options
from tinymlaas.models.input_columns import read_embedded
from tinymlaas.models.reference import OnnxReference

for _name in ("skl2onnx", "xgboost", "lightgbm", "pandas"):
    pytest.importorskip(_name, reason=f"{_name} (extra dev) is not installed")
import lightgbm  # noqa: E402
import pandas as pd  # noqa: E402
import xgboost  # noqa: E402
from sklearn import ensemble, impute, model_selection  # noqa: E402
from sklearn.compose import make_column_transformer as by_column  # noqa: E402
from sklearn.linear_model import Ridge  # noqa: E402
from sklearn.pipeline import make_pipeline  # noqa: E402
from sklearn.preprocessing import OneHotEncoder, OrdinalEncoder, TargetEncoder  # noqa: E402

NUMBERS = np.random.default_rng(0)
CODES = NUMBERS.choice(4, 160, p=(0.4, 0.3, 0.25, 0.05))
TABLE = pd.DataFrame(
    {
        "serial": [f"{n}/B" if n % 2 else str(n) for n in range(160)],
        "load": NUMBERS.normal(size=160).round(2),
        "shift": np.array(["1st", "2nd", "night, late", "<= 5 */"])[CODES],
    }
)
GAPS = TABLE.assign(shift=TABLE["shift"].mask(np.arange(160) % 9 == 0))
Y = TABLE["load"].to_numpy() + np.array([3, -2, 5, 9])[CODES]
HERE = {"compiler": "native", "first": True, "name": "pump"}


def fit(encoder, table=TABLE):
    columns = by_column(("passthrough", ["load"]), (encoder, ["shift"]))
    return make_pipeline(columns, Ridge()).fit(table, Y)


def assert_same_predictions(model, table) -> None:
    """Compare the model with its conversion, which gets the codes that its mark lists."""
    data = serialise_model(model)
    (column,) = (each for each in read_embedded(data) if each.categories)
    codes = {text: code for code, text in enumerate(column.categories)}
    shifts = [np.nan if pd.isna(each) else codes.get(each, -1) for each in table["shift"]]
    rows = table.assign(shift=shifts, serial=0)[table.columns].to_numpy(np.float32)
    reference = OnnxReference(data)
    got = np.squeeze([reference.run([row[None]]) for row in rows])
    np.testing.assert_allclose(got, model.predict(table), atol=1e-4)


@pytest.fixture(scope="module")
def compiled(tmp_path_factory):
    model = fit(OneHotEncoder())
    folder = tmp_path_factory.mktemp("text")
    return model, tinymlaas.compile(model, "host", folder, data=(TABLE, Y), **HERE)


@pytest.mark.slow
def test_a_table_of_text_calibrates_an_int8_candidate(tmp_path):
    whole_race = HERE | {"first": False}
    module = tinymlaas.compile(
        fit(OneHotEncoder()), "host", tmp_path, calibration=TABLE, **whole_race
    )
    assert any(each.quantised and each.status == "verified" for each in module.result.candidates)


def test_the_enum_has_the_codes_that_the_module_takes(compiled, tmp_path):
    model, module = compiled
    assert module.report.coverage.export.samples >= len(TABLE)
    zipfile.ZipFile(module.path).extract("include/pump.h", tmp_path)
    (tmp_path / "main.c").write_text(
        '#include <stdio.h>\n#include "include/pump.h"\nint main(void) {\n'
        "  enum pump_category_shift shift = PUMP_CATEGORY_SHIFT_NIGHT_LATE;\n"
        '  printf("%d %d %d", PUMP_COLUMN_SHIFT, (int)shift, PUMP_CATEGORY_SHIFT_2ND);\n}\n'
    )
    subprocess.run(["gcc", "-Wall", "-pedantic", "-Werror", "main.c"], cwd=tmp_path, check=True)
    place, *codes = map(int, subprocess.check_output([tmp_path / "a.out"]).split())
    rows = np.zeros((2, 3))
    rows[:, place] = codes
    table = pd.DataFrame({"serial": "", "load": 0.0, "shift": ["night, late", "2nd"]})
    np.testing.assert_allclose(module.predict(rows), model.predict(table), atol=1e-4)


def test_a_loaded_module_takes_text_in_files_frames_and_rows(compiled, tmp_path):
    model, module = compiled[0], tinymlaas.load(compiled[1].path)
    wanted = model.predict(TABLE)
    TABLE[["shift", "load"]].to_csv(file := tmp_path / "rows.csv", sep=";", decimal=",")
    for given in (file, TABLE.to_numpy().tolist()):
        np.testing.assert_allclose(module.predict(given), wanted, atol=1e-4)
    assert module.predict(TABLE.iloc[3]) == pytest.approx(wanted[3], abs=1e-4)
    with pytest.raises(
        UsageError, match="line 2 holds '3rd' in column 'shift', where the model kn"
    ):
        module.predict(TABLE.assign(shift="3rd"))


def test_a_table_of_text_is_sent_to_a_farm_as_it_is():
    _, (_, sent) = make_http_order(fit(OneHotEncoder()), Options("host", None, data=(TABLE, Y)))
    assert b"1st" in sent


@pytest.mark.parametrize(
    "encoder",
    [
        OneHotEncoder(handle_unknown="ignore"),
        OneHotEncoder(handle_unknown="infrequent_if_exist", min_frequency=20, drop="first"),
        OrdinalEncoder(
            handle_unknown="use_encoded_value", unknown_value=9, encoded_missing_value=7
        ),
        TargetEncoder(),
        make_pipeline(impute.SimpleImputer(strategy="most_frequent"), TargetEncoder()),
        make_pipeline(
            impute.SimpleImputer(strategy="constant", missing_values="2nd"), TargetEncoder()
        ),
    ],
)
@pytest.mark.filterwarnings("ignore::UserWarning")
def test_missing_and_unknown_text_gives_what_the_encoder_gives(encoder):
    table = TABLE if "2nd" in repr(encoder) else GAPS
    fresh = table.assign(shift=table["shift"].mask(np.arange(160) % 7 == 1, "new"))
    assert_same_predictions(fit(encoder, table), fresh)


@pytest.mark.parametrize(
    "model",
    [
        ensemble.HistGradientBoostingRegressor(max_iter=3),
        xgboost.XGBRegressor(n_estimators=3, enable_categorical=True, n_jobs=1),
        model_selection.GridSearchCV(
            lightgbm.LGBMRegressor(n_estimators=3, min_data_per_group=5, n_jobs=1, verbose=-1), {}
        ),
    ],
    ids=["scikit-learn", "xgboost", "lightgbm"],
)
def test_a_booster_takes_the_text_of_a_categorical_column(model):
    table = GAPS[["load", "shift"]].astype({"shift": "category"})
    assert_same_predictions(model.fit(table, Y), table)


def test_members_that_order_the_categories_differently_share_one_enum():
    backwards = OrdinalEncoder(categories=[sorted(set(TABLE["shift"]), reverse=True)])
    members = [("a", fit(OneHotEncoder())), ("b", fit(backwards))]
    assert_same_predictions(ensemble.VotingRegressor(members).fit(TABLE, Y), TABLE)


def test_members_may_fill_in_missing_text_differently():
    fillers = (impute.SimpleImputer(strategy=each) for each in ("constant", "most_frequent"))
    members = [(each.strategy, fit(make_pipeline(each, OneHotEncoder()), GAPS)) for each in fillers]
    assert_same_predictions(ensemble.VotingRegressor(members).fit(GAPS, Y), GAPS)


def test_a_column_with_a_category_for_each_row_is_refused():
    table = pd.DataFrame({"load": 0.0, "shift": [f"id {n}" for n in range(4097)]})
    model = make_pipeline(by_column((OrdinalEncoder(), ["shift"])), Ridge())
    with pytest.raises(UnsupportedModel, match=r"'shift' has 4,097 categories, .* up to 4,096"):
        serialise_model(model.fit(table, np.arange(4097)))
