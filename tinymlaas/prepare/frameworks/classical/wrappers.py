"""Takes the wrappers off a fitted scikit-learn model, which leaves the steps that compute."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

Step = tuple[str, Any]

# These predict as the estimator in the attribute does.
_DELEGATES = {
    "BaseSearchCV": "best_estimator_",
    "FrozenEstimator": "estimator",
    "RANSACRegressor": "estimator_",
    "SelfTrainingClassifier": "estimator_",
}
_KEPT = "kept by tinymlaas"  # the name by which `find_selection` recognises `select_columns`
_ENSEMBLES = ("_BaseVoting", "_BaseStacking", "OneVsRestClassifier", "_MultiOutputEstimator")


@dataclass(frozen=True)
class DecisionThreshold:
    """A decision rule: choose the class at index `positive` if `method` gives at least `value`."""

    method: str
    value: float
    positive: int


@dataclass(frozen=True)
class Unwrapped:
    """A model flattened into a list of steps.

    Attributes:
        steps: The named steps, in order. They are shared with the user's model.
        threshold: Replaces the last step's own decision, if set.
        targets: Transformers whose `inverse_transform` is applied to the prediction, in order.
    """

    steps: tuple[Step, ...]
    threshold: DecisionThreshold | None = None
    targets: tuple[Any, ...] = ()

    @property
    def last(self) -> Any:
        """The last step."""
        return self.steps[-1][1]

    @property
    def model(self) -> Any:
        """The only step, or else a flat pipeline of the steps."""
        if len(self.steps) == 1:
            return self.last
        from sklearn.pipeline import Pipeline

        return Pipeline(list(self.steps))


def is_kind(model: Any, *names: str) -> bool:
    """Return whether `model` is of a class with one of these `names`, or of a subclass."""
    return any(base.__name__ in names for base in type(model).__mro__)


def unwrap(model: Any, name: str = "", *, is_last: bool = True) -> Unwrapped:
    """Flatten a fitted scikit-learn `model` into the list of steps that run in a prediction.

    A wrapper such as GridSearchCV is replaced by its estimator, and nested pipelines are inlined.
    Samplers and disabled steps are dropped. An ensemble stays one step. `name` is the model's name
    in its pipeline, where it acts as a transformer unless it `is_last`.

    Raises:
        AttributeError: a wrapper is not fitted.
    """
    for kind, attribute in _DELEGATES.items():
        if is_kind(model, kind):
            return unwrap(getattr(model, attribute), name, is_last=is_last)
    if is_kind(model, "BaseThresholdClassifier"):
        inner = getattr(model, "estimator_", model.estimator)
        return replace(unwrap(inner, name), threshold=_read_threshold(model))
    if is_kind(model, "TransformedTargetRegressor"):
        unwrapped = unwrap(model.regressor_, name)
        return replace(unwrapped, targets=(*unwrapped.targets, model.transformer_))
    if hasattr(model, "steps"):
        return _unwrap_pipeline(model, is_last=is_last)
    if is_last and is_kind(model, "RFE") and hasattr(model, "predict"):
        selector = select_columns(np.flatnonzero(model.support_).tolist(), model.n_features_in_)
        if hasattr(model, "feature_names_in_"):
            selector.feature_names_in_ = model.feature_names_in_
        unwrapped = unwrap(model.estimator_, name)
        return replace(unwrapped, steps=((f"{name} features", selector), *unwrapped.steps))
    # It may be "passthrough", or a sampler, which acts only in training.
    is_idle = model is None or isinstance(model, str) or hasattr(model, "fit_resample")
    return Unwrapped(() if is_idle else ((name, model),))


def list_members(step: Any) -> list[tuple[Any, list[int] | None]]:
    """Return (estimator, its input columns) for each member of an ensemble or a FeatureUnion.

    The columns are None if the member takes all. Any other `step` gives an empty list.
    """
    if is_kind(step, "BaseBagging") and not is_kind(step, "IsolationForest"):
        pairs = zip(step.estimators_, step.estimators_features_, strict=True)
        return [(member, columns.tolist()) for member, columns in pairs]
    if is_kind(step, "CalibratedClassifierCV"):
        return [(pair.estimator, None) for pair in step.calibrated_classifiers_]
    if is_kind(step, "FeatureUnion"):
        return [(member, None) for _, member in step.transformer_list if member != "drop"]
    return [(member, None) for member in step.estimators_] if is_kind(step, *_ENSEMBLES) else []


def select_columns(indices: Sequence[int], count: int) -> Any:
    """Return a fitted transformer that takes `count` columns, and keeps those at `indices`."""
    from sklearn.compose import ColumnTransformer

    return ColumnTransformer([(_KEPT, "passthrough", list(indices))]).fit(np.zeros((1, count)))


def find_selection(step: Any) -> list[int] | None:
    """Return the indices of the columns that a feature selector keeps; None for any other step."""
    if hasattr(step, "get_support"):
        return list(step.get_support(indices=True))
    columns = getattr(step, "_transformer_to_input_indices", {}).get(_KEPT)
    return columns if columns and len(set(columns)) == len(columns) else None


def _unwrap_pipeline(model: Any, *, is_last: bool) -> Unwrapped:
    parts = [
        unwrap(step, name, is_last=is_last and number == len(model.steps))
        for number, (name, step) in enumerate(model.steps, 1)
    ]
    steps = tuple(step for part in parts for step in part.steps)
    return replace(parts[-1], steps=steps) if parts else Unwrapped(())


def _read_threshold(model: Any) -> DecisionThreshold:
    """Return the rule of a TunedThresholdClassifierCV or a FixedThresholdClassifier."""
    method = model.response_method
    if method == "auto":
        method = "predict_proba" if hasattr(model, "predict_proba") else "decision_function"
    if hasattr(model, "best_threshold_"):
        value = model.best_threshold_
        label = model._curve_scorer._get_pos_label()
    else:
        value = model.threshold
        label = model.pos_label
    if value == "auto":
        value = 0.5 if method == "predict_proba" else 0.0
    # The positive class is the second one, unless the user has named the first.
    return DecisionThreshold(method, float(value), int(label is None or label != model.classes_[0]))
