"""Fitted models and their files, as users give them to `tinymlaas.compile`."""

from __future__ import annotations

import pickle
import subprocess
import sys
import zipfile
from pathlib import Path

import numpy as np
import onnx
import pytest

import tinymlaas
from tests.support.compiler.operators.running import HOST, UNOPTIMISED, Module
from tests.support.samples.loading import load_samples
from tinymlaas.client.orders.compile_order import make_http_order
from tinymlaas.client.orders.model_files import read_model, serialise_model
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.errors import InvalidModel, UnsupportedModel, UsageError
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.export_mark import read_check
from tinymlaas.models.reference import OnnxReference
from tinymlaas.models.summary import inspect
from tinymlaas.prepare.frameworks.classical.files import convert_file
from tinymlaas.prepare.frameworks.classical.sklearn_export import import_skl2onnx
from tinymlaas.prepare.frameworks.conversion import NO_SAMPLES
from tinymlaas.workers.compilers.native.compile_model import build

for _name in ("skl2onnx", "xgboost", "lightgbm", "catboost", "pandas"):
    pytest.importorskip(_name, reason=f"{_name} (extra dev) is not installed")
import catboost  # noqa: E402
import joblib  # noqa: E402
import lightgbm  # noqa: E402
import pandas as pd  # noqa: E402
import xgboost  # noqa: E402
from sklearn import compose, ensemble, linear_model, metrics, pipeline, preprocessing, tree  # noqa: E402
from sklearn.kernel_approximation import Nystroem  # noqa: E402

X = np.random.default_rng(0).normal(size=(120, 3)).astype(np.float32)
Z = X[:, 0] + X[:, 1] * X[:, 2]
THREE = np.digitize(Z, (-0.5, 0.5))
FRAME = pd.DataFrame({"temperature": X[:, 0], "air flow": X[:, 1], "gear": (X[:, 2] > 0) * 3 + 1})
STATES = np.array(["cold", "ok", "worn out"])[THREE]
HERE = {"compiler": "native", "first": True, "name": "pump"}
SMALL = {"n_estimators": 3, "max_depth": 3, "n_jobs": 1}


def run_converted(model: bytes, rows: np.ndarray = X) -> np.ndarray:
    """Return the last output of a converted model for each row."""
    reference = OnnxReference(model)
    return np.squeeze([reference.run([row[None]])[-1] for row in rows])


def test_a_pipeline_keeps_its_names_and_takes_its_own_table_in_any_order(tmp_path):
    columns = compose.make_column_transformer(
        (preprocessing.StandardScaler(), ["air flow", "temperature"]),
        (preprocessing.OneHotEncoder(), ["gear"]),
    )
    model = pipeline.make_pipeline(columns, linear_model.LogisticRegression()).fit(FRAME, STATES)
    before, predicted = pickle.dumps(model), model.predict(FRAME)
    shuffled = FRAME[["gear", "air flow", "temperature"]]
    module = tinymlaas.compile(model, "host", tmp_path, data=(shuffled, predicted), **HERE)
    assert module.report.accuracy == 1
    export = module.report.coverage.export
    assert (export.framework.split()[0], export.samples) == ("scikit-learn", len(FRAME))
    assert pickle.dumps(model) == before
    header = zipfile.ZipFile(module.path).read("include/pump.h").decode()
    for macro in ("COLUMN_TEMPERATURE 0", "COLUMN_AIR_FLOW 1", "COLUMN_GEAR 2", "CLASS_WORN_OUT 2"):
        assert f"#define PUMP_{macro}\n" in header
    shuffled.assign(site=7, label=predicted).to_csv(table := tmp_path / "with-index.csv")
    assert tinymlaas.run_samples(module.path, table).accuracy == 1
    with pytest.raises(UsageError, match="has no column of numbers 'gear'"):
        tinymlaas.run_samples(module.path, FRAME.rename(columns={"gear": "other"}))


def test_the_header_does_not_renumber_classes_that_the_label_gives_as_numbers(tmp_path):
    model = tree.DecisionTreeClassifier(max_depth=2).fit(X, THREE + 1)
    module = tinymlaas.compile(model, "host", tmp_path, **HERE)
    assert "PUMP_CLASS_" not in zipfile.ZipFile(module.path).read("include/pump.h").decode()


def test_users_names_for_the_classes_1_2_3_are_not_off_by_one(tmp_path):
    model = tree.DecisionTreeClassifier(max_depth=2).fit(X, THREE + 1)
    names, data = ["cold", "ok", "worn"], (X, THREE + 1)
    module = tinymlaas.compile(model, "host", tmp_path, classes=names, data=data, **HERE)
    wanted = dict(
        zip(names, metrics.recall_score(data[1], model.predict(X), average=None), strict=True)
    )
    for found in (module.report.evaluation, tinymlaas.run_samples(module.path, data).evaluation):
        recalls = {each.part: each.module.value for each in found.metrics if each.name == "recall"}
        assert recalls == pytest.approx(wanted)
    zipfile.ZipFile(module.path).extract("include/pump.h", tmp_path)
    (tmp_path / "main.c").write_text(
        '#include <stdio.h>\n#include "include/pump.h"\nint main(void) {\n'
        "  for (int i = 0; i < 5; i++) puts(pump_class_name(pump_class_of_label(i)));\n}\n"
    )
    subprocess.run(["gcc", "-Wall", "-Wconversion", "-Werror", "main.c"], cwd=tmp_path, check=True)
    assert subprocess.check_output([tmp_path / "a.out"], text=True).splitlines() == ["", *names, ""]


@pytest.mark.parametrize("empty", ["passthrough", None, pipeline.Pipeline([("off", None)])])
def test_steps_of_a_pipeline_that_are_switched_off_are_skipped(empty):
    scale = preprocessing.StandardScaler()
    steps = [("first", empty), ("scale", scale), ("third", None), ("last", linear_model.Ridge())]
    model = pipeline.Pipeline(steps).fit(FRAME, Z)
    data = serialise_model(model)
    assert onnx.load_from_string(data).graph.input[0].name == ",".join(FRAME.columns)
    got = run_converted(data, FRAME.to_numpy(np.float32))
    np.testing.assert_allclose(got, model[1:].predict(FRAME), atol=1e-5)
    assert len(model.steps) == 4


def test_linear_xgboost_with_several_outputs_has_one_base_score():
    model = xgboost.XGBRegressor(booster="gblinear", n_estimators=2, n_jobs=1)
    model.fit(X, np.c_[Z, 10 - Z])
    np.testing.assert_allclose(run_converted(serialise_model(model)), model.predict(X), atol=1e-4)


def test_a_table_fills_a_model_that_has_an_input_for_each_column():
    inputs = [TensorSpec(name=name, shape=(1, 1), dtype=DType.FLOAT32) for name in ("b_1", "a")]
    found = load_samples(b"a,other,b 1,label\n1,2,3,0\n4,5,6,1\n", "t.csv", inputs)
    assert np.squeeze(found.samples).tolist() == [[3, 1], [6, 4]]
    assert found.labels.tolist() == [0, 1]


def test_a_farm_gets_the_converted_graph_and_refuses_the_pickle_itself(tmp_path):
    model = linear_model.Ridge().fit(X, Z)
    joblib.dump(model, path := tmp_path / "ridge.joblib", compress=3)
    order, (sent, _) = make_http_order(path, Options("host", None, data=(X, Z)))
    assert onnx.load_from_string(sent).graph.output[0].name == "values"
    assert order.meanings == {"values": "values"}
    np.testing.assert_allclose(run_converted(sent), model.predict(X), atol=1e-5)
    with pytest.raises(InvalidModel, match="which a farm does not load"):
        inspect(path.read_bytes(), path.name)


class TouchesFile:
    """Is unpickled by creating a file."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self):
        return open, (str(self.path), "w")


def test_a_pickle_is_loaded_in_the_sandbox(tmp_path):
    path = tmp_path / "model.pkl"
    path.write_bytes(pickle.dumps([TouchesFile(tmp_path / "touched"), linear_model.Ridge]))
    with pytest.raises(InvalidModel, match=r"^model\.pkl: "):
        read_model(path, 1 << 20)
    assert not (tmp_path / "touched").exists()


@pytest.mark.parametrize(
    "suffix", ["json", "ubj", "txt", "cbm", "cb.json", "pkl", "gz", "xz", "bz2"]
)
def test_a_saved_model_gives_the_probabilities_of_the_one_that_was_saved(suffix, tmp_path):
    path = tmp_path / f"model.{suffix}"
    if suffix in ("json", "ubj"):
        (model := xgboost.XGBClassifier(**SMALL).fit(X, THREE)).save_model(path)
    elif suffix == "txt":
        model = lightgbm.LGBMClassifier(verbose=-1, **SMALL).fit(X, THREE)
        model.booster_.save_model(path)
    elif suffix in ("cbm", "cb.json"):
        model = catboost.CatBoostClassifier(3, depth=2, verbose=0, allow_writing_files=False)
        model.fit(X, STATES).save_model(str(path), suffix.rpartition(".")[2])
    else:
        joblib.dump(model := tree.DecisionTreeClassifier(max_depth=3).fit(X, THREE), path)
    with pytest.raises(InvalidModel, match="a saved estimator or booster"):
        inspect(path.read_bytes(), "upload")
    converted = convert_file(path.read_bytes(), path.name, NO_SAMPLES).model
    np.testing.assert_allclose(run_converted(converted), model.predict_proba(X), atol=1e-5)
    with pytest.raises(InvalidModel, match=r"cannot be loaded|is an incomplete"):
        convert_file(path.read_bytes()[:60], path.name, NO_SAMPLES)


@pytest.mark.parametrize("objective", ["binary:logistic", "multi:softmax", "survival:aft"])
def test_a_booster_without_an_estimator_gives_what_its_predict_does(objective):
    bounds = {"label_lower_bound": np.exp(Z), "label_upper_bound": np.exp(Z)}
    rows = xgboost.DMatrix(FRAME, THREE if "multi" in objective else Z > 0, **bounds)
    how = {"objective": objective, "nthread": 1} | (
        {"num_class": 3} if "multi" in objective else {}
    )
    booster = xgboost.train(how, rows, 3)
    got = run_converted(serialise_model(booster), FRAME.to_numpy(np.float32))
    np.testing.assert_allclose(got, booster.predict(rows), rtol=1e-5)


def test_tied_votes_of_a_forest_give_the_class_that_scikit_learn_gives():
    labels = np.random.default_rng(1).integers(2, size=len(X))
    forest = ensemble.RandomForestClassifier(10, random_state=0).fit(X, labels)
    rows = -X
    assert (forest.predict_proba(rows)[:, 0] == 0.5).sum() > 5
    reference = OnnxReference(serialise_model(forest))
    assert [reference.run([row[None]])[0][0] for row in rows] == forest.predict(rows).tolist()


@pytest.mark.parametrize(
    ("labels", "scaled"),
    [(THREE, False), (THREE * 3 - 1, False), (THREE > 0, False), (THREE * 2, True), (Z, False)],
    ids=["classes", "labels", "binary", "pipeline", "regression"],
)
@pytest.mark.wide("labels")
def test_a_fitted_forest_is_as_fast_and_small_as_its_onnx_export(labels, scaled, tmp_path):
    import_skl2onnx()
    import skl2onnx

    kind = ensemble.RandomForestRegressor if labels is Z else ensemble.RandomForestClassifier
    model = kind(10, max_depth=4, random_state=0)
    model = pipeline.make_pipeline(preprocessing.StandardScaler(), model) if scaled else model
    model.fit(X, labels * 1)
    options = None if labels is Z else {"zipmap": False}
    exported = skl2onnx.to_onnx(model, X[:1], options=options, target_opset=18)
    fitted = tinymlaas.compile(model, "rpi-pico", tmp_path / "fitted", **HERE)
    from_onnx = tinymlaas.compile(exported, "rpi-pico", tmp_path / "onnx", **HERE)
    assert fitted.report.cycles <= 1.15 * from_onnx.report.cycles
    assert fitted.report.flash_bytes <= 1.15 * from_onnx.report.flash_bytes
    np.testing.assert_allclose(np.ravel(fitted.predict(X)), model.predict(X), atol=1e-5)


def test_a_forest_is_packed_as_counts_of_samples_for_the_objective_flash(tmp_path):
    forest = ensemble.RandomForestClassifier(7, max_depth=4, random_state=0).fit(X, THREE)
    found = inspect(serialise_model(forest), "forest")
    built = build(found.model, "m_run", HOST, parse({"objective": "flash"}), fmt=found.format)
    assert "(float)count /" in built.source
    module = Module(built, tmp_path, UNOPTIMISED)
    got = np.squeeze([module.run([row[None]])[1] for row in X])
    np.testing.assert_allclose(got, forest.predict_proba(X), atol=1e-6)


class ClippedTree(tree.DecisionTreeRegressor):
    """Predicts otherwise than its trees do if the second feature is `special`."""

    special = 0.0

    def predict(self, rows):
        found = np.isclose(rows[:, 1], self.special, rtol=0, atol=0, equal_nan=True)
        return super().predict(rows) + found


@pytest.mark.parametrize(
    ("special", "where"),
    [(0.0, "inputs with zeros"), (np.nan, "missing values"), (X[5, 1], "1 of 120 samples of")],
)
def test_a_model_that_differs_from_its_conversion_is_refused(special, where, tmp_path):
    model = ClippedTree(max_depth=3).fit(X, Z)
    model.special = special
    with pytest.raises(
        UnsupportedModel, match=f"ClippedTree: the converted model differs .*{where}"
    ):
        tinymlaas.compile(model, "host", tmp_path, data=X)


def test_what_cannot_be_converted_is_refused_with_its_cause():
    with pytest.raises(UsageError, match="Ridge is not fitted"):
        serialise_model(linear_model.Ridge())
    steps = Nystroem(n_components=5), linear_model.Ridge()
    with pytest.raises(UnsupportedModel, match="no converter for Nystroem"):
        serialise_model(pipeline.make_pipeline(*steps).fit(X, Z))
    with pytest.raises(InvalidModel, match="holds a dict, not a model"):
        convert_file(pickle.dumps({"model": linear_model.Ridge()}), "m.pkl", NO_SAMPLES)


@pytest.mark.parametrize(
    ("step", "advice", "mended"),
    [
        (preprocessing.FunctionTransformer(np.sort), "without that step", []),
    ],
)
@pytest.mark.filterwarnings("ignore::UserWarning", "ignore::FutureWarning")
def test_a_step_that_skl2onnx_refuses_gets_a_next_step_that_works(step, advice, mended):
    rows = np.rint(X)
    with pytest.raises(UnsupportedModel, match=advice):
        serialise_model(pipeline.make_pipeline(step, linear_model.Ridge()).fit(rows, Z))
    model = pipeline.make_pipeline(*mended, linear_model.Ridge()).fit(rows, Z)
    got = run_converted(serialise_model(model), rows)
    np.testing.assert_allclose(got, model.predict(rows), atol=1e-4)


def test_converting_twice_gives_the_same_bytes_and_leaves_skl2onnx_as_it_was():
    from skl2onnx._supported_operators import sklearn_operator_name_map

    steps = preprocessing.StandardScaler(), xgboost.XGBRegressor(**SMALL)
    model, before = pipeline.make_pipeline(*steps).fit(X, Z), dict(sklearn_operator_name_map)
    data = serialise_model(model)
    assert data == serialise_model(model)
    assert sklearn_operator_name_map == before
    assert read_check(data).framework.split()[::3] == ["XGBoost", "scikit-learn"]
    # XGBoost's thresholds are values of the training rows, which the scaler rounds in float32.
    np.testing.assert_allclose(run_converted(data), model.predict(X), atol=1e-5)


@pytest.mark.parametrize("name", ["digits.onnx", "digits_int8.tflite"])
def test_compiling_an_onnx_or_tflite_file_imports_no_framework(name, tmp_path):
    digits = Path(__file__).parents[5] / "examples/digits" / name
    program = (
        "import sys, tinymlaas; "
        "tinymlaas.compile(sys.argv[1], 'host', sys.argv[2], compiler='native', first=True); "
        "print(*{name.partition('.')[0] for name in sys.modules})"
    )
    command = [sys.executable, "-c", program, digits, tmp_path]
    imported = set(
        subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
    )
    libraries = "sklearn skl2onnx xgboost lightgbm catboost pandas joblib torch keras tensorflow"
    assert "tinymlaas" in imported
    assert not imported & set(libraries.split())
