"""Models that scikit-learn, XGBoost and LightGBM train here, as their own exporters write them."""

from __future__ import annotations

import numpy as np
import onnx
import pytest
from onnx import helper

from tests.support.compiler.operators.running import HOST, UNOPTIMISED, Module
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.contract.models.classes import find_classification_output
from tinymlaas.data.samples.labels.class_labels import read_labels
from tinymlaas.models import class_names
from tinymlaas.models.predicted_classes import accuracy
from tinymlaas.models.reference import OnnxReference
from tinymlaas.models.summary import inspect
from tinymlaas.workers.compilers.native.compile_model import build

skl2onnx = pytest.importorskip("skl2onnx", reason="the exporter (extra dev) is not installed")
from sklearn import (  # noqa: E402
    cluster,
    compose,
    discriminant_analysis,
    ensemble,
    gaussian_process,
    impute,
    linear_model,
    mixture,
    multiclass,
    naive_bayes,
    neighbors,
    pipeline,
    preprocessing,
    svm,
)

pytestmark = pytest.mark.filterwarnings("ignore::FutureWarning", "ignore::DeprecationWarning")
RNG = np.random.default_rng(0)
X, NEW = (RNG.normal(size=(count, 5)).astype("f") for count in (120, 25))
Z = X[:, 0] + X[:, 1] * X[:, 2]
TWO, FOUR = (Z > 0) * 3 + 2, np.digitize(Z, [-0.7, 0, 0.7])
GAPS, NEW_GAPS = (
    np.where(RNG.random(each.shape) < 0.2, np.float32("nan"), each) for each in (X, NEW)
)


def exported(estimator, y=None, x=X, **more):
    opsets = {"": 17, "ai.onnx.ml": 3}
    return skl2onnx.to_onnx(estimator.fit(x, y), X[:1], target_opset=opsets, **more)


def outputs(model, folder, rows=NEW):
    """Return the module's outputs for all `rows`, and its program, which needs no TVM."""
    found = inspect(model.SerializeToString(), "m.onnx")
    built = build(found.model, "m_run", HOST, Switches(), fmt=found.format)
    module = Module(built, folder, UNOPTIMISED)
    ran = [module.run([row[None]]) for row in rows]
    return [np.squeeze(each) for each in zip(*ran, strict=True)], module.built


@pytest.mark.parametrize("kernel", ["linear", "poly", "rbf", "sigmoid"])
def test_support_vector_machines_match_scikit_learn(kernel, tmp_path):
    how = {"kernel": kernel, "coef0": 0.3}
    regressor = svm.SVR(**how)
    (y,), _ = outputs(exported(regressor, Z), tmp_path / "r")
    np.testing.assert_allclose(y, regressor.predict(NEW), atol=1e-4)
    classifier = svm.SVC(probability=True, random_state=0, **how)
    (classes, scores), _ = outputs(exported(classifier, FOUR), tmp_path / "c")
    assert (classes == classifier.predict(NEW)).all()
    np.testing.assert_allclose(scores, classifier.predict_proba(NEW), atol=1e-4)


@pytest.mark.parametrize(("y", "shape"), [(TWO, "ovr"), (FOUR, "ovo"), (FOUR % 3, "ovr")])
def test_svm_decision_values_match_scikit_learn(y, shape, tmp_path):
    machine = svm.SVC(decision_function_shape=shape)
    (classes, scores), _ = outputs(exported(machine, y), tmp_path)
    assert (classes == machine.predict(NEW)).all()
    scores = scores[:, 0] if y is TWO else scores
    np.testing.assert_allclose(scores, machine.decision_function(NEW), atol=1e-4)


@pytest.mark.parametrize(
    "detector",
    [
        svm.OneClassSVM(),
        neighbors.LocalOutlierFactor(novelty=True),
        ensemble.IsolationForest(n_estimators=12, max_samples=8, random_state=0),
    ],
    ids=lambda each: type(each).__name__,
)
def test_anomaly_detectors_match_scikit_learn(detector, tmp_path):
    (classes, scores), _ = outputs(exported(detector), tmp_path)
    assert (classes == detector.predict(NEW)).all()
    np.testing.assert_allclose(scores, detector.decision_function(NEW), atol=1e-4)


@pytest.mark.parametrize(
    ("how", "options"),
    [({}, {}), ({}, {"optim": "cdist"}), ({"p": 1}, {}), ({"p": 3}, {})],
)
def test_nearest_neighbours_keep_one_distance_for_each_sample(how, options, tmp_path):
    classifier = neighbors.KNeighborsClassifier(**how)
    (classes, scores), built = outputs(exported(classifier, FOUR, options=options), tmp_path)
    assert (classes == classifier.predict(NEW)).all()
    np.testing.assert_allclose(scores, classifier.predict_proba(NEW), atol=1e-5)
    assert built.arena_bytes < X.nbytes / 2


@pytest.mark.parametrize(
    "classifier",
    [
        naive_bayes.GaussianNB(),
        naive_bayes.BernoulliNB(),
        discriminant_analysis.QuadraticDiscriminantAnalysis(),
        multiclass.OneVsRestClassifier(linear_model.LogisticRegression()),
        ensemble.AdaBoostClassifier(n_estimators=3, random_state=0),
        ensemble.RandomForestClassifier(5, max_depth=4, random_state=0),
        mixture.GaussianMixture(3, random_state=0),
    ],
    ids=lambda each: type(each).__name__,
)
def test_classifier_probabilities_match_scikit_learn(classifier, tmp_path):
    (classes, scores), _ = outputs(exported(classifier, FOUR * 2 + 1), tmp_path)
    assert (classes == classifier.predict(NEW)).all()
    np.testing.assert_allclose(scores, classifier.predict_proba(NEW), atol=1e-4)


def test_naive_bayes_is_accurate_far_from_its_training_data(tmp_path):
    classifier, far = naive_bayes.GaussianNB(), NEW * 30
    (_, scores), _ = outputs(exported(classifier, FOUR), tmp_path, far)
    np.testing.assert_allclose(scores, classifier.predict_proba(far), atol=2e-3)


@pytest.mark.parametrize(
    "regressor",
    [
        ensemble.AdaBoostRegressor(n_estimators=4, random_state=0),
        gaussian_process.GaussianProcessRegressor(alpha=0.1),
    ],
    ids=lambda each: type(each).__name__,
)
def test_regressors_match_scikit_learn(regressor, tmp_path):
    (y,), _ = outputs(exported(regressor, Z), tmp_path)
    np.testing.assert_allclose(y, regressor.predict(NEW), atol=1e-3)  # which is in float64


@pytest.mark.parametrize(
    "transformer",
    [
        cluster.KMeans(3, random_state=0),
        compose.ColumnTransformer([("some", preprocessing.Normalizer("max"), [0, 3, 1])]),
        preprocessing.Binarizer(),
        preprocessing.KBinsDiscretizer(encode="ordinal"),
        preprocessing.PolynomialFeatures(),
        preprocessing.PowerTransformer(),
    ],
    ids=lambda each: type(each).__name__,
)
def test_scikit_learn_transformers_match_onnxruntime(transformer, tmp_path):
    model = exported(transformer)
    (*_, y), _ = outputs(model, tmp_path)
    right = OnnxReference(model.SerializeToString()).run([NEW])[-1]
    np.testing.assert_allclose(y, right, atol=1e-4)


def test_a_forest_for_float64_takes_float32(tmp_path):
    forest = ensemble.RandomForestRegressor(3, random_state=0).fit(X, Z)
    model = skl2onnx.to_onnx(forest, X[:1].astype(np.float64), target_opset=18)
    assert "takes and returns float32" in inspect(model.SerializeToString(), "m.onnx").notes[0]
    (y,), _ = outputs(model, tmp_path)
    np.testing.assert_allclose(y, forest.predict(NEW), atol=1e-5)


def test_missing_values_are_imputed(tmp_path):
    steps = pipeline.make_pipeline(impute.SimpleImputer(), linear_model.LogisticRegression())
    (_, scores), _ = outputs(exported(steps, FOUR, GAPS), tmp_path / "nan", NEW_GAPS)
    np.testing.assert_allclose(scores, steps.predict_proba(NEW_GAPS), atol=1e-5)
    zeros, rows = impute.SimpleImputer(missing_values=0.0), np.nan_to_num(NEW_GAPS)
    (filled,), _ = outputs(exported(zeros), tmp_path / "zero", rows)
    np.testing.assert_allclose(filled, zeros.transform(rows))


@pytest.mark.parametrize("library", ["xgboost", "lightgbm"])
@pytest.mark.parametrize("y", [TWO // 3, FOUR], ids=["two", "four"])
def test_boosted_trees_with_missing_values_and_categories(library, y, tmp_path):
    package, tools = pytest.importorskip(library), pytest.importorskip("onnxmltools")
    x, rows = GAPS.copy(), NEW_GAPS.copy()
    x[:, 3], rows[:, 3] = y * 2 + np.arange(len(y)) % 2, np.arange(len(rows)) % 8
    if library == "xgboost":
        trees = package.XGBClassifier(n_estimators=8, n_jobs=1).fit(x, y)
    else:
        small = {"min_child_samples": 3, "min_data_per_group": 1, "verbose": -1}
        trees = package.LGBMClassifier(n_estimators=8, n_jobs=1, **small)
        trees.fit(x, y, categorical_feature=[3])
    types = [("x", tools.convert.common.data_types.FloatTensorType([None, 5]))]
    model = getattr(tools, f"convert_{library}")(trees, initial_types=types)
    (classes, scores), _ = outputs(model, tmp_path, rows)
    assert (classes == trees.predict(rows)).all()
    np.testing.assert_allclose(scores, trees.predict_proba(rows), atol=1e-5)


def test_error_names_the_unknown_operator_not_its_successor():
    nodes = [
        helper.make_node(
            "FeatureVectorizer", ["x"], ["v"], domain="ai.onnx.ml", inputdimensions=[5]
        ),
        helper.make_node("Cast", ["v"], ["y"], to=1),
    ]
    x, y = (helper.make_tensor_value_info(name, onnx.TensorProto.FLOAT, [None, 5]) for name in "xy")
    opsets = [helper.make_opsetid("", 17), helper.make_opsetid("ai.onnx.ml", 1)]
    model = helper.make_model(helper.make_graph(nodes, "g", [x], [y]), opset_imports=opsets)
    with pytest.raises(UnsupportedModel, match=r"ai\.onnx\.ml\.FeatureVectorizer is not supported"):
        inspect(model.SerializeToString(), "m.onnx")


@pytest.mark.parametrize("probability", [False, True])
def test_note_warns_when_the_lower_svm_score_wins(probability):
    machine = svm.SVC(probability=probability, random_state=0)
    found = inspect(exported(machine, np.where(Z > 0, "b", "a")).SerializeToString(), "m.onnx")
    *_, scores = OnnxReference(found.model).run([row := X[None, np.argmax(Z)]])
    lower = machine.classes_[scores.argmin()] == machine.predict(row)[0]
    assert lower == any("has the lower one" in each for each in found.notes) == (not probability)
    assert find_classification_output(found.summary, 2) is None


@pytest.mark.parametrize("zipmap", [False, True])
@pytest.mark.parametrize(
    ("names", "shape"), [(("bee", "ant"), "ovr"), (("10", "9"), "ovr"), (("c", "a", "b"), "ovo")]
)
def test_accuracy_of_an_svm_with_named_classes_matches_scikit_learn(names, shape, zipmap):
    y = np.array(names)[FOUR % len(names)]
    machine = svm.SVC(decision_function_shape=shape).fit(X, y)
    model = skl2onnx.to_onnx(machine, X[:1], options={"zipmap": zipmap}, target_opset=18)
    found = inspect(model.SerializeToString(), "m.onnx")
    specs, reference = found.summary.outputs, OnnxReference(found.model)
    for given in (y, *([y.astype(int)] if names[0].isdigit() else [])):
        labels = read_labels(given, specs, class_names.read_embedded(found.model))
        got = [reference.run([row[None]])[labels.output] for row in X]
        assert accuracy(got, labels.classes, specs[labels.output]) == machine.score(X, y) > 0.6


@pytest.mark.parametrize("zipmap", [False, True])
def test_svm_outputs_its_predicted_class_after_its_probabilities(zipmap, tmp_path):
    y = np.where(Z > 1.5, "worn", "good")
    machine = svm.SVC(probability=True, class_weight="balanced", random_state=0)
    (scores, places), _ = outputs(exported(machine, y, options={"zipmap": zipmap}), tmp_path, X)
    np.testing.assert_allclose(scores, machine.predict_proba(X), atol=1e-3)
    assert machine.classes_[places].tolist() == machine.predict(X).tolist()
    assert (places != scores.argmax(axis=1)).any()


@pytest.mark.parametrize("machine", [svm.LinearSVC(), linear_model.RidgeClassifier()])
def test_a_decision_value_is_not_taken_for_a_probability(machine):
    y = np.where(Z > 0, "run", "idle")
    model = skl2onnx.to_onnx(machine.fit(X, y), X[:1], target_opset=18)
    found = inspect(model.SerializeToString(), "m.onnx")
    specs, reference = found.summary.outputs, OnnxReference(found.model)
    labels = read_labels(y, specs, class_names.read_embedded(found.model))
    got = [reference.run([row[None]])[labels.output] for row in X]
    assert accuracy(got, labels.classes, specs[labels.output]) == machine.score(X, y) > 0.6
    assert find_classification_output(found.summary, 2) is None


def test_class_names_in_another_order_than_the_models_are_refused():
    own = ("idle", "run")
    assert class_names.choose_names(None, own) == own
    assert class_names.choose_names(("Idle", "Run"), own) == ("Idle", "Run")
    assert class_names.choose_names(("still", "fast"), own) == ("still", "fast")
    with pytest.raises(UsageError, match='in another order: give "idle,run"'):
        class_names.choose_names(("Run", "Idle"), own)


def test_svm_with_only_a_string_label_output_keeps_its_classes():
    y = np.where(Z > 0, 7, 5)
    machine = svm.SVC().fit(X, y)
    model = skl2onnx.to_onnx(machine, X[:1], options={"zipmap": False}, target_opset=18)
    model.graph.node.append(onnx.helper.make_node("Cast", ["label"], ["text"], to=8))
    del model.graph.output[:]
    model.graph.output.append(onnx.helper.make_tensor_value_info("text", 8, [None]))
    found = inspect(model.SerializeToString(), "m.onnx")
    names, reference = class_names.read_embedded(found.model), OnnxReference(found.model)
    got = [int(names[reference.run([row[None]])[0].item()]) for row in X]
    assert got == machine.predict(X).tolist()


def test_anomaly_score_is_not_taken_for_a_probability():
    found = inspect(exported(svm.OneClassSVM()).SerializeToString(), "m.onnx")
    assert find_classification_output(found.summary, 2) is None


def test_an_svm_that_is_too_large_is_not_sent_to_the_quantiser():
    assert inspect(exported(svm.SVR(), Z).SerializeToString(), "m.onnx").summary.stays_float


def test_knn_imputer_is_refused_by_name():
    model = skl2onnx.to_onnx(impute.KNNImputer().fit(GAPS), X[:1], target_opset=18)
    with pytest.raises(UnsupportedModel, match="KNNImputer is not supported"):
        inspect(model.SerializeToString(), "m.onnx")
