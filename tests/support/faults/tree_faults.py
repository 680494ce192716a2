"""Plants faults in single branches of tree ensembles, and counts those that are revealed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import onnx
from sklearn import datasets, ensemble, pipeline, preprocessing

from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import inspect
from tinymlaas.module.verify.reference import budget, jobs
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.prepare.frameworks.classical.convert import convert_model
from tinymlaas.prepare.frameworks.conversion import NO_SAMPLES
from tinymlaas.targets import catalog

Array = np.ndarray
TOLERANCE = 1e-4  # of a probability, as for any float module
TRAINING_ROWS = 800
_INFINITY = np.float32(np.inf)

THRESHOLD_FAULTS: dict[str, Callable[[np.float32], np.float32]] = {
    "< for <=": lambda limit: np.nextafter(limit, -_INFINITY),
    "<= for <": lambda limit: np.nextafter(limit, _INFINITY),
    "cut to bfloat16": lambda limit: (limit.view(np.uint32) >> 16 << 16).view(np.float32),
    "rounded to float16": lambda limit: np.float32(np.float16(limit)),
}
NAN_FAULT = "NaN takes the other side"


def make_rows(kind: str, seed: int) -> tuple[Array, Array]:
    """Return shuffled rows and labels: digits, or readings that are real, rounded or missing."""
    random = np.random.default_rng(seed)
    if kind == "digits":
        x, y = datasets.load_digits(return_X_y=True)
    else:
        x, y = datasets.make_classification(
            4000, 10, n_informative=6, flip_y=0.2, class_sep=0.6, random_state=seed
        )
    if kind == "rounded":
        x = np.round(20 + 5 * x, 1)
    if kind == "missing":
        x[random.random(x.shape) < 0.1] = np.nan
    order = random.permutation(len(x))
    return x[order].astype(np.float32), y[order]


def _xgboost(seed: int, trees: int) -> Any:
    import xgboost

    return xgboost.XGBClassifier(n_estimators=trees, max_depth=4, n_jobs=1, random_state=seed)


def _lightgbm(seed: int) -> Any:
    import lightgbm

    return lightgbm.LGBMClassifier(n_estimators=30, verbose=-1, n_jobs=1, random_state=seed)


def _catboost(seed: int) -> Any:
    import catboost

    quiet = {"verbose": False, "allow_writing_files": False, "thread_count": 1}
    return catboost.CatBoostClassifier(30, depth=4, random_seed=seed, **quiet)


def _boosted_pipeline(seed: int) -> Any:
    trees = ensemble.GradientBoostingClassifier(n_estimators=20, random_state=seed)
    return pipeline.make_pipeline(preprocessing.StandardScaler(), trees)


MODELS: dict[str, tuple[str, Callable[[int], Any]]] = {
    "forest": ("real", lambda seed: ensemble.RandomForestClassifier(10, random_state=seed)),
    "forest-digits": (
        "digits",
        lambda seed: ensemble.RandomForestClassifier(12, min_samples_leaf=2, random_state=seed),
    ),
    "pipeline": ("rounded", _boosted_pipeline),
    "xgboost-digits": ("digits", lambda seed: _xgboost(seed, 8)),
    "xgboost": ("rounded", lambda seed: _xgboost(seed, 50)),
    "lightgbm": ("missing", _lightgbm),
    "catboost": ("rounded", _catboost),
}


def _open_session(model: onnx.ModelProto) -> Callable[[Array], Array]:
    options = ort.SessionOptions()
    options.intra_op_num_threads = 1
    options.graph_optimization_level = ort.GraphOptimizationLevel.ORT_DISABLE_ALL
    session = ort.InferenceSession(model.SerializeToString(), options)
    return lambda row: session.run(None, {model.graph.input[0].name: row[None]})[-1]


def plant_faults(
    model: onnx.ModelProto, rows: Array, seed: int
) -> Iterator[tuple[str, Callable[[Array], Array]]]:
    """Put one fault at a time into `model`; yield its kind, and which rows it can concern."""
    node = next(each for each in model.graph.node if each.op_type.startswith("TreeEnsemble"))
    lists = {each.name.removeprefix("nodes_"): each for each in node.attribute}
    limits = lists["values"].floats
    sides = lists["missing_value_tracks_true"].ints
    branches = [at for at, mode in enumerate(lists["modes"].strings) if mode != b"LEAF"]
    kinds = [*THRESHOLD_FAULTS, *[NAN_FAULT] * bool(np.isnan(rows).any())]
    for number in np.random.default_rng(seed).permutation(len(branches) * len(kinds)):
        at = branches[number // len(kinds)]
        kind = kinds[number % len(kinds)]
        feature = lists["featureids"].ints[at]
        old = np.float32(limits[at])
        if kind == NAN_FAULT:
            sides[at] ^= 1
            yield kind, lambda x, n=feature: np.isnan(x[:, n])
            sides[at] ^= 1
        else:
            with np.errstate(over="ignore"):
                limits[at] = new = THRESHOLD_FAULTS[kind](old)
            yield kind, lambda x, n=feature, a=old, b=new: (x[:, n] <= a) != (x[:, n] <= b)
            limits[at] = old


def measure(name: str, seed: int, faults: int, board: str) -> tuple[int, Counter, Counter]:
    """Return the number of inputs, and by kind the faults that count and those that are caught."""
    kind, make = MODELS[name]
    x, y = make_rows(kind, seed)
    fitted = make(seed).fit(x[:TRAINING_ROWS], y[:TRAINING_ROWS])
    held_out = x[TRAINING_ROWS:]
    found = inspect(convert_model(fitted, NO_SAMPLES).model, name)
    vectors = jobs.generate_vectors(ModelFiles(found.summary, found.model), jobs.Effort.BOTH)
    further = budget.extra_count(found.summary, catalog.get(board).capability_class())
    inputs = vectors.inputs[0][: budget.GOLDEN_SAMPLES + further, 0]
    model = onnx.load_from_string(found.model)
    right = _open_session(model)
    planted = Counter()
    caught = Counter()
    for fault, concerns in plant_faults(model, held_out, seed):
        if planted.total() == faults:
            break
        if not concerns(held_out).any():
            continue
        wrong = _open_session(model)
        harmful, seen = (
            any(np.abs(wrong(row) - right(row)).max() > TOLERANCE for row in rows[concerns(rows)])
            for rows in (held_out, inputs)
        )
        planted[fault] += harmful
        caught[fault] += harmful and seen
    return len(inputs), planted, caught
