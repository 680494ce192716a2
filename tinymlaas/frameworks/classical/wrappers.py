"""Takes the wrappers off a fitted scikit-learn model, which leaves the steps that compute."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

from tinymlaas.contract.errors import UsageError

Step = tuple[str, Any]

# These predict as the estimator in the attribute does.
_DELEGATES = {
    "BaseSearchCV": "best_estimator_",
    "FrozenEstimator": "estimator",
    "RANSACRegressor": "estimator_",
    "SelfTrainingClassifier": "estimator_",
}


@dataclass(frozen=True)
class Threshold:
    """A decision for the class at the place `positive`, if its `method` gives at least `value`."""

    method: str
    value: float
    positive: int


@dataclass(frozen=True)
class Unwrapped:
    """A model as named `steps`, each of which takes the result of the one before.

    A `threshold` replaces the decision of the last step. The `inverse_transform` of each of the
    `targets` follows its prediction, in their order. Steps are shared with the user's model.
    """

    steps: tuple[Step, ...]
    threshold: Threshold | None = None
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
    return any(each.__name__ in names for each in type(model).__mro__)


def unwrap(model: Any, name: str = "") -> Unwrapped:
    """Return the steps of a fitted `model`, which is called `name` in its pipeline.

    Searches, frozen estimators, samplers, nested pipelines and steps that are switched off are
    gone. An ensemble is one step; its members may have wrappers of their own.

    Raises:
        UsageError: a search has kept no estimator.
    """
    for kind, attribute in _DELEGATES.items():
        if is_kind(model, kind):
            if not hasattr(model, attribute):
                raise UsageError(
                    f"{type(model).__name__} holds no fitted estimator: fit it, with refit=True"
                )
            return unwrap(getattr(model, attribute), name)
    if is_kind(model, "BaseThresholdClassifier"):
        inner = getattr(model, "estimator_", model.estimator)
        return replace(unwrap(inner, name), threshold=_read_threshold(model))
    if is_kind(model, "TransformedTargetRegressor"):
        found = unwrap(model.regressor_, name)
        return replace(found, targets=(*found.targets, model.transformer_))
    if hasattr(model, "steps"):
        return _unwrap_pipeline(model)
    if model is None or isinstance(model, str) or hasattr(model, "fit_resample"):
        return Unwrapped(())  # "passthrough", or a sampler, which acts only in training
    return Unwrapped(((name, model),))


def _unwrap_pipeline(model: Any) -> Unwrapped:
    parts = [unwrap(step, name) for name, step in model.steps]
    steps = tuple(step for part in parts for step in part.steps)
    return replace(parts[-1], steps=steps) if parts else Unwrapped(())


def _read_threshold(model: Any) -> Threshold:
    method = model.response_method
    if method == "auto":
        method = "predict_proba" if hasattr(model, "predict_proba") else "decision_function"
    if hasattr(model, "best_threshold_"):
        value, label = model.best_threshold_, model._curve_scorer._get_pos_label()
    else:
        value, label = model.threshold, model.pos_label
    if value == "auto":
        value = 0.5 if method == "predict_proba" else 0.0
    return Threshold(method, float(value), int(label is None or label != model.classes_[0]))
