"""Writes ensembles, thresholds and transformed targets, whatever is nested in them, as ONNX nodes.

Each innermost estimator is exported with all steps before it, as if it were the whole model. Nodes
that repeat, such as those of a scaler before an ensemble, are kept once.

An exported classifier has two outputs: its label (0), and its probabilities or scores (1). A
regressor or a transformer has only its values (0). A class's *index* is its position in the
estimator's ``classes_``.

`unwrap` flattens a model into an `Unwrapped`: its `steps`, of which `last` is the final estimator,
any decision `threshold`, and the transformers of a regressor's `targets`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.onnx.nodes import Builder
from tinymlaas.prepare.frameworks.classical import sklearn_export
from tinymlaas.prepare.frameworks.classical.transformers import add_columns, add_inverse
from tinymlaas.prepare.frameworks.classical.tree_model import class_numbers
from tinymlaas.prepare.frameworks.classical.wrappers import (
    DecisionThreshold,
    Step,
    Unwrapped,
    is_kind,
    list_members,
    select_columns,
    unwrap,
)

# in onnx.TensorProto
_FLOAT = 1
_INT64 = 7
_ROUNDING = 1e-6  # the error that float32 may cause in a probability
# The largest denominator for which a threshold is taken to be a share of votes.
_MAX_VOTERS = 2000


@dataclass(frozen=True)
class EstimatorInput:
    """An estimator's input: the ONNX tensor `x` of `width` columns, passed through `steps`."""

    x: str
    width: int
    steps: tuple[Step, ...] = ()


def is_composite(model: Unwrapped) -> bool:
    """Return whether `model` is an ensemble, or has a decision threshold or target transform."""
    return bool(model.threshold or model.targets or _is_ensemble(model.last))


def _is_ensemble(step: Any) -> bool:
    # A multilabel classifier is left to skl2onnx.
    is_multilabel = is_kind(step, "OneVsRestClassifier") and step.multilabel_
    return bool(list_members(step)) and not is_multilabel and not is_kind(step, "FeatureUnion")


class Composer:
    """Writes a composite model's methods, such as `predict_proba`, as ONNX nodes.

    Each `add_` method returns its result's name. That result is a row, or one number for a label.
    `has_threshold` says that the label may differ from the class with the highest probability.
    """

    def __init__(self, nodes: Builder) -> None:
        """Start a composer that appends its ONNX nodes to `nodes`."""
        self.nodes = nodes
        self.has_threshold = False
        # The output names of each copied node, by its operator, inputs and attributes.
        self._written: dict[tuple[Any, ...], Sequence[str]] = {}
        # Each exported pipeline with its output names, by its input, its form and its steps' ids.
        self._exported: dict[tuple[Any, ...], tuple[Unwrapped, list[str]]] = {}

    def add_label(self, model: Any, source: EstimatorInput) -> str:
        """Add nodes for `predict`. The label is the class if it is an integer, else its index."""
        unwrapped, inner = _open(model, source)
        last = unwrapped.last
        nodes = self.nodes
        if unwrapped.threshold is not None:
            self.has_threshold = True
            class_index = self._add_threshold(last, inner, unwrapped.threshold)
        elif not _is_ensemble(last):
            return self._export(last, inner)[0]
        elif is_kind(last, "MultiOutputClassifier"):
            return self._concat(
                [self._add_member(member, inner, "predict") for member in last.estimators_]
            )
        elif is_kind(last, "StackingClassifier"):
            class_index = self.add_label(last.final_estimator_, self._add_stack(last, inner))
        elif is_kind(last, "OneVsRestClassifier"):
            class_index = self._add_best_of_rest(last, inner)
        else:
            # In a tie the first class must win, even if float32 rounds the means differently.
            tie_breakers = nodes.constant(_ROUNDING * np.arange(len(last.classes_)))
            ranks = nodes.add("Sub", self.add_probabilities(last, inner), tie_breakers)
            class_index = nodes.add("ArgMax", ranks, axis=1, keepdims=0)
        numbers = class_numbers(last.classes_)
        if numbers is None or numbers == list(range(len(numbers))):
            return class_index
        return nodes.add("Gather", nodes.constant(numbers, np.int64), class_index)

    def add_probabilities(self, model: Any, source: EstimatorInput) -> str:
        """Add a classifier's `predict_proba`; for hard voting, the shares of the votes."""
        unwrapped, inner = _open(model, source)
        last = unwrapped.last
        if not _is_ensemble(last):
            return self._export(last, inner)[1]
        if is_kind(last, "StackingClassifier"):
            return self.add_probabilities(last.final_estimator_, self._add_stack(last, inner))
        if is_kind(last, "CalibratedClassifierCV"):
            return self._average(
                [self._calibrate(pair, inner) for pair in last.calibrated_classifiers_]
            )
        if is_kind(last, "OneVsRestClassifier"):
            parts = [
                # Each member is binary, and its column 1 is the probability of its own class.
                self._add_member(member, inner, "predict_proba", 1)
                for member in last.estimators_
            ]
            return self._normalise(parts, if_zero=0.0)
        shares = [
            self._add_shares(last, *member_source) for member_source in _list_sources(last, inner)
        ]
        return self._average(shares, getattr(last, "_weights_not_none", None))

    def add_decisions(self, model: Any, source: EstimatorInput) -> str:
        """Add ONNX nodes for a classifier's `decision_function`; two classes share one value."""
        unwrapped, inner = _open(model, source)
        last = unwrapped.last
        if is_kind(last, "StackingClassifier"):
            return self.add_decisions(last.final_estimator_, self._add_stack(last, inner))
        if _is_ensemble(last):
            parts = [
                self.add_decisions(*member_source) for member_source in _list_sources(last, inner)
            ]
            return (self._concat if is_kind(last, "OneVsRestClassifier") else self._average)(parts)
        if is_kind(last, "LinearClassifierMixin"):
            # It is exported as a linear regression, whose values are the decisions.
            return self._export(last, inner, "linear")[0]
        scores = self._export(last, inner, "raw")[1]
        if len(last.classes_) > 2:
            return scores
        # skl2onnx gives the decision and its negative, in an order that depends on the kind.
        return add_columns(self.nodes, scores, [0 if is_kind(last, "BaseSVC") else -1])

    def add_values(self, model: Any, source: EstimatorInput) -> str:
        """Add ONNX nodes for a regressor's `predict`, undoing any transformation of its target."""
        unwrapped, inner = _open(model, source)
        last = unwrapped.last
        if not _is_ensemble(last):
            values = self._export(last, inner)[0]
            values = self.nodes.add("Reshape", values, self.nodes.constant([1, -1], np.int64))
        elif is_kind(last, "StackingRegressor"):
            values = self.add_values(last.final_estimator_, self._add_stack(last, inner))
        else:
            parts = [
                self.add_values(*member_source) for member_source in _list_sources(last, inner)
            ]
            if is_kind(last, "MultiOutputRegressor"):
                values = self._concat(parts)
            else:
                values = self._average(parts, getattr(last, "_weights_not_none", None))
        for transformer in unwrapped.targets:
            values = add_inverse(self.nodes, transformer, values)
        return values

    def _add_threshold(
        self, model: Any, source: EstimatorInput, threshold: DecisionThreshold
    ) -> str:
        """Add the class index of a binary classifier that decides by `threshold`."""
        nodes = self.nodes
        # `positive` is the index, 0 or 1, of the class whose score is compared with the threshold.
        # A decision function scores class 1, so its sign is flipped for class 0.
        if threshold.method == "predict_proba":
            score = self._add_member(model, source, threshold.method, threshold.positive)
        else:
            score = self.add_decisions(model, source)
            score = score if threshold.positive else nodes.add("Neg", score)
        # The comparison must be true for class 1, which wins if class 0 stays below its threshold.
        operator = "GreaterOrEqual" if threshold.positive else "Less"
        return self._to_class_index(
            nodes.add(operator, score, nodes.constant(nudge_threshold(threshold)))
        )

    def _to_class_index(self, is_second: str) -> str:
        """Convert the boolean `is_second` to the class index 0 or 1."""
        class_index = self.nodes.add("Cast", is_second, to=_INT64)
        return self.nodes.add("Reshape", class_index, self.nodes.constant([1], np.int64))

    def _add_member(
        self, model: Any, source: EstimatorInput, method: str, column: int | None = None
    ) -> str:
        """Add nodes for the `method` of `model`, with a row of floats as the result.

        For ``predict_proba``, `column` selects the probability of one class.
        """
        nodes = self.nodes
        if method == "predict_proba":
            probabilities = self.add_probabilities(model, source)
            return probabilities if column is None else add_columns(nodes, probabilities, [column])
        if method == "decision_function":
            return self.add_decisions(model, source)
        if not hasattr(model, "classes_"):
            return self.add_values(model, source)
        label = nodes.add("Cast", self.add_label(model, source), to=_FLOAT)
        return nodes.add("Reshape", label, nodes.constant([1, 1], np.int64))

    def _add_best_of_rest(self, model: Any, source: EstimatorInput) -> str:
        """Add the class index of a OneVsRestClassifier: that of the member with the top score."""
        nodes = self.nodes
        method = _choose_score(model.estimators_[0])
        scores = self._concat(
            [self._add_member(member, source, method, 1) for member in model.estimators_]
        )
        if len(model.estimators_) == 1:
            border = nodes.constant(0.0 if method == "decision_function" else 0.5 + _ROUNDING)
            return self._to_class_index(nodes.add("Greater", scores, border))
        # In a tie, scikit-learn 1.6 takes the last class. Later versions iterate in reverse.
        takes_last = "reversed" not in type(model).predict.__code__.co_names
        return nodes.add("ArgMax", scores, axis=1, keepdims=0, select_last_index=int(takes_last))

    def _add_shares(self, ensemble: Any, member: Any, source: EstimatorInput) -> str:
        """Add ONNX nodes for a `member`'s probability of each class; return the result's name.

        The row covers all classes of the `ensemble`. It is one-hot if the member only votes.
        """
        nodes = self.nodes
        class_indices = np.arange(len(ensemble.classes_))
        if getattr(ensemble, "voting", "") == "hard" or not hasattr(member, "predict_proba"):
            label = self._add_member(member, source, "predict")
            return nodes.add(
                "Cast", nodes.add("Equal", label, nodes.constant(class_indices)), to=_FLOAT
            )
        if len(member.classes_) == 1:  # its sample had a single class
            return nodes.constant([class_indices == member.classes_[0]])
        shares = self.add_probabilities(member, source)
        if len(member.classes_) == len(class_indices):
            return shares
        return nodes.add(
            "MatMul", shares, nodes.constant(member.classes_[:, None] == class_indices)
        )

    def _add_stack(self, model: Any, source: EstimatorInput) -> EstimatorInput:
        """Add nodes that compute the input of a stacking model's final estimator."""
        # Of two classes, scikit-learn stacks only the probability of the second.
        column = 1 if len(getattr(model, "classes_", ())) == 2 else None
        members = zip(model.estimators_, model.stack_method_, strict=True)
        parts = [self._add_member(member, source, method, column) for member, method in members]
        if model.passthrough and source.steps:
            parts += self._export(source.steps[-1][1], replace(source, steps=source.steps[:-1]))
        elif model.passthrough:
            parts.append(source.x)
        return EstimatorInput(
            self._concat(parts), unwrap(model.final_estimator_).model.n_features_in_
        )

    def _calibrate(self, pair: Any, source: EstimatorInput) -> str:
        """Add the probabilities of one `pair` of a classifier and its calibrators."""
        nodes = self.nodes
        method = _choose_score(pair.estimator)
        is_binary = len(pair.classes) == 2
        scores = self._add_member(pair.estimator, source, method)
        if pair.method == "temperature":
            if method == "predict_proba":
                # Turn probabilities into logits. The small number keeps a 0 finite.
                scores = nodes.add("Log", nodes.add("Add", scores, nodes.constant(1e-12)))
            elif is_binary:
                scores = nodes.add("Mul", scores, nodes.constant([-1.0, 1.0]))
            scores = nodes.add("Mul", scores, nodes.constant(pair.calibrators[0].beta_))
            return nodes.add("Softmax", scores)
        parts = [
            _add_calibrator(
                nodes, calibrator, add_columns(nodes, scores, [-1 if is_binary else column])
            )
            for column, calibrator in enumerate(pair.calibrators)
        ]
        return self._normalise(parts, if_zero=1 / len(pair.classes))

    def _normalise(self, parts: list[str], *, if_zero: float) -> str:
        """Add nodes that divide `parts` by their sum. A single part p becomes (1 - p, p).

        If the sum is 0, each result is `if_zero`.
        """
        nodes = self.nodes
        joined = self._concat(parts)
        if len(parts) == 1:
            signed = nodes.add("Mul", joined, nodes.constant([-1.0, 1.0]))
            return nodes.add("Add", signed, nodes.constant([1.0, 0.0]))
        total = nodes.add("ReduceSum", joined, nodes.constant([1], np.int64))
        is_zero = nodes.add("Equal", total, nodes.constant(0.0))
        return nodes.add("Where", is_zero, nodes.constant(if_zero), nodes.add("Div", joined, total))

    def _concat(self, parts: list[str]) -> str:
        return parts[0] if len(parts) == 1 else self.nodes.add("Concat", *parts, axis=1)

    def _average(self, parts: list[str], weights: Sequence[float] | None = None) -> str:
        nodes = self.nodes
        if weights is not None:
            pairs = zip(parts, weights, strict=True)
            parts = [nodes.add("Mul", term, nodes.constant(weight)) for term, weight in pairs]
        total = parts[0]
        for part in parts[1:]:
            total = nodes.add("Add", total, part)
        return nodes.add(
            "Div", total, nodes.constant(len(parts) if weights is None else sum(weights))
        )

    def _export(self, last: Any, source: EstimatorInput, form: str = "") -> list[str]:
        """Export a plain estimator with its preceding steps, and return its output names.

        With the `form` "raw", its scores are those of `decision_function`. With "linear", those
        scores are its only output.
        """
        pipeline = Unwrapped((*source.steps, ("last", last)))
        key = (source.x, form, *(id(step) for _, step in pipeline.steps))
        if key not in self._exported:
            step = _to_linear_regression(last) if form == "linear" else last
            model = Unwrapped((*source.steps, ("last", step))).model
            proto = sklearn_export.export_estimator(model, source.width, raw_scores=form == "raw")
            # `pipeline` keeps the steps alive, so that no other object gets an id in `key`.
            self._exported[key] = pipeline, self._copy_graph(proto, source.x)
        return self._exported[key][1]

    def _copy_graph(self, proto: Any, x: str) -> list[str]:
        """Copy the ONNX model `proto` with `x` as its input, and return its outputs' new names.

        A node that was already written with the same inputs is reused.
        """
        from onnx import helper

        graph = proto.graph
        names = {graph.input[0].name: x, "": ""}
        # The first graph keeps the prefix "sklearn_", by which step_names.py finds the steps of a
        # pipeline. Later graphs need unique prefixes.
        prefix = f"{self.nodes.fresh_name()}_" if self._written else "sklearn_"
        constants = [
            helper.make_node("Constant", [], [tensor.name], value=tensor)
            for tensor in graph.initializer
        ]
        for node in (*constants, *graph.node):
            for attribute in node.attribute:
                if attribute.HasField("t"):
                    attribute.t.name = ""  # so that equal constants get equal keys
            inputs = [names[name] for name in node.input]
            attributes = (attr.SerializeToString() for attr in node.attribute)
            key = (node.domain, node.op_type, len(node.output), *inputs, *attributes)
            if key not in self._written:
                self._written[key] = [prefix + name for name in node.output]
                node_copy = helper.make_node(
                    node.op_type, inputs, self._written[key], domain=node.domain
                )
                node_copy.attribute.extend(node.attribute)
                self.nodes.append(node_copy)
            names.update(zip(node.output, self._written[key], strict=True))
        return [names[output.name] for output in graph.output]


def nudge_threshold(threshold: DecisionThreshold) -> float:
    """Return a decision threshold, moved slightly so that float32 rounding cannot flip a tie."""
    value = threshold.value
    if threshold.method != "predict_proba":
        return value - _ROUNDING * abs(value)
    # Shares of votes lie right on a threshold such as 0.3, and float32 rounds them. `share` is the
    # nearest such fraction. It must still reach the threshold, which therefore moves down. But if
    # the threshold exceeds it by a mere rounding error of float64, it must stay below, and the
    # threshold moves up. A threshold under 0.1 moves proportionally less.
    share = float(Fraction(value).limit_denominator(_MAX_VOTERS))
    is_just_below = 0 < value - share < 1e-12
    return value + _ROUNDING * min(10 * abs(value), 1) * (1 if is_just_below else -1)


def _open(model: Any, source: EstimatorInput) -> tuple[Unwrapped, EstimatorInput]:
    """Return `model` as a flat pipeline, and the input of that pipeline's final estimator.

    That input is `source` with the preprocessing steps appended. Raises UnsupportedModel if it
    predicts a constant, because its training rows lacked a class.
    """
    unwrapped = unwrap(model)
    if type(unwrapped.last).__name__ == "_ConstantPredictor":
        raise UnsupportedModel(
            "one of the model's classifiers predicts a constant, since a class is missing from "
            "its training rows: fit it with all classes"
        )
    return unwrapped, replace(source, steps=source.steps + unwrapped.steps[:-1])


def _list_sources(ensemble: Any, source: EstimatorInput) -> list[tuple[Any, EstimatorInput]]:
    """Return each estimator of `ensemble`, with `source` narrowed to the columns that it uses."""
    member_sources = []
    for member, columns in list_members(ensemble):
        steps = source.steps
        if columns is not None and columns != list(range(ensemble.n_features_in_)):
            steps += (("features", select_columns(columns, ensemble.n_features_in_)),)
        member_sources.append((member, replace(source, steps=steps)))
    return member_sources


def _choose_score(model: Any) -> str:
    methods = ("decision_function", "predict_proba", "predict")
    return next(method for method in methods if hasattr(model, method))


def _to_linear_regression(classifier: Any) -> Any:
    from sklearn.linear_model import LinearRegression

    regression = LinearRegression()
    regression.coef_ = np.atleast_2d(classifier.coef_)
    regression.intercept_ = classifier.intercept_ + np.zeros(len(regression.coef_))
    regression.n_features_in_ = classifier.n_features_in_
    return regression


def _add_calibrator(nodes: Builder, calibrator: Any, score: str) -> str:
    # Platt's sigmoid has `a_` and `b_`. The other kind is isotonic, and becomes a sum of ramps.
    if hasattr(calibrator, "a_"):
        scaled = nodes.add("Mul", score, nodes.constant(-calibrator.a_))
        return nodes.add("Sigmoid", nodes.add("Sub", scaled, nodes.constant(calibrator.b_)))
    x, y = calibrator.X_thresholds_, calibrator.y_thresholds_
    x, y = np.append(x, x[-1] + 1), np.append(y, y[-1])  # so that there is at least one segment
    beyond = nodes.add("Sub", score, nodes.constant(x[:-1]))
    shares = nodes.add("Div", beyond, nodes.constant(np.diff(x)))
    shares = nodes.add("Clip", shares, nodes.constant(0.0), nodes.constant(1.0))
    rise = nodes.add("MatMul", shares, nodes.constant(np.diff(y)[:, None]))
    return nodes.add("Add", rise, nodes.constant(y[0]))
