"""Infers the ranges of a model's training data from its fitted parameters.

The ranges serve to generate test rows. Throughout, `features` describe a step's input columns and
are filled in, and `results` describe its output columns, as far as later steps have shown them.
Steps are recognised by the attributes that fitting has given them.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.frameworks.classical import tree_estimators
from tinymlaas.prepare.frameworks.classical.folding import is_scaler
from tinymlaas.prepare.frameworks.classical.readings import convert_thresholds, round_down
from tinymlaas.prepare.frameworks.classical.tree_model import TreeModel
from tinymlaas.prepare.frameworks.classical.wrappers import unwrap

# Only so many members of an ensemble are examined.
_MAX_DESCRIBED_MEMBERS = 32
_MAX_EXAMPLES = 256
# Attributes of estimators that have rows of their training data, or rows among these.
_EXAMPLE_ATTRIBUTES = (
    *("support_vectors_", "_fit_X", "X_train_", "cluster_centers_", "centroids_"),
    *("means_", "theta_", "location_", "quantiles_"),
)


@dataclass
class Feature:
    """What a fitted model reveals about one input column.

    Attributes:
        centre: The middle of its typical range.
        spread: Half the width of that range.
        thresholds: The values at which trees split on it.
        edges: The thresholds at which a float32 input takes the same branch as in the library.
        rounded: Whether there are other thresholds too.
        categories: Its possible values, if it is categorical.
        examples: Example values. The n-th examples of all features form one row.
    """

    centre: float = 0.0
    spread: float = 1.0
    known: bool = False  # whether the range is the model's, and not the default
    thresholds: list[float] = field(default_factory=list)
    edges: list[float] = field(default_factory=list)
    rounded: bool = False
    categories: Sequence[float] = ()
    examples: Sequence[float] = ()

    def cover(self, values: Any) -> None:
        """Set `centre` and `spread` from the 5th and 95th percentiles of `values`."""
        values = np.asarray(values, float)
        if not len(values := values[np.isfinite(values)]):
            return
        low, high = np.percentile(values, (5, 95))
        self.known = True
        # The later ones are fallbacks for a column that is constant.
        spreads = ((high - low) / 2, abs(low) / 2, 1.0)
        self.centre, self.spread = (
            (low + high) / 2,
            next(spread for spread in spreads if spread > 1e-30),
        )

    def merge(self, other: Feature) -> None:
        """Merge in what `other` knows about the same input column."""
        if other.known and not self.known:
            self.centre = other.centre
            self.spread = other.spread
            self.known = True
        self.thresholds += other.thresholds
        self.edges += other.edges
        self.rounded |= other.rounded
        self.categories = self.categories or other.categories
        self.examples = self.examples or other.examples


def describe_trees(trees: TreeModel, features: Sequence[Feature]) -> None:
    """Update `features` with what the splits of `trees` reveal about each input."""
    for number, values in trees.thresholds().items():
        feature = features[number]
        column = np.unique(values)[:, None]
        converted = convert_thresholds(column, None, double=trees.double, data_side=trees.data_side)
        is_unmoved = converted == round_down(column)
        feature.edges += converted[is_unmoved].tolist()
        feature.rounded |= not is_unmoved.all()
        feature.thresholds += values
        feature.cover(feature.thresholds)
    for number, values in trees.categories.items():
        features[number].categories = values
    if any(column_feature.thresholds for column_feature in features):
        _add_examples(features, _draw_within(trees.find_leaf_bounds(_MAX_EXAMPLES), features))


def _draw_within(bounds: Array, features: Sequence[Feature]) -> Array:
    """Return one random input row for each box in `bounds`, near typical values if possible.

    `bounds` has the shape [box, 2, feature]: the lower limits, then the upper ones.
    """
    random = np.random.default_rng(0)
    (low, high) = bounds.swapaxes(0, 1)
    centres, spreads = np.array([(feature.centre, feature.spread) for feature in features]).T
    typical = random.normal(centres, spreads, low.shape)
    inwards = np.minimum(high - low, spreads) * random.uniform(0.3, 0.7, low.shape)
    return np.where(
        typical <= low, low + inwards, np.where(typical > high, high - inwards, typical)
    )


def describe_estimator(model: Any, features: Sequence[Feature]) -> None:
    """Update `features` with what a scikit-learn estimator's parts reveal about each input."""
    _describe_steps(model, features, ())


def _describe_steps(model: Any, features: Sequence[Feature], results: Sequence[Feature]) -> None:
    """Fill in the ranges and thresholds of a pipeline's input columns (`features`), in place.

    It works backwards from the last step. `results` is what is known of the output columns.
    """
    steps = [step for _, step in unwrap(model).steps]
    if not steps:
        _merge_all(features, results)
        return
    for step in reversed(steps[1:]):
        inputs = [Feature() for _ in range(tree_estimators.count_features(step))]
        _describe_step(step, inputs, results)
        results = inputs
    _describe_step(steps[0], features, results)


def _describe_step(step: Any, features: Sequence[Feature], results: Sequence[Feature]) -> None:
    """Update `features` from trees, a ColumnTransformer or categories; pass on other steps."""
    if tree_estimators.is_tree_estimator(step):
        with suppress(UnsupportedModel):  # its converter reports that, if it matters
            describe_trees(tree_estimators.read_trees(step), features)
    elif hasattr(step, "transformers_"):  # a ColumnTransformer
        for name, part, _ in step.transformers_:
            part_features = [features[n] for n in step._transformer_to_input_indices[name]]
            if part_features and part != "drop":
                _describe_steps(part, part_features, results[step.output_indices_[name]])
    elif hasattr(step, "categories_"):  # an encoder
        for feature, values in zip(features, step.categories_, strict=True):
            feature.categories = [float(category) for category in values if not np.isnan(category)]
    elif hasattr(step, "n_categories_"):  # CategoricalNB
        for feature, count in zip(features, step.n_categories_, strict=True):
            feature.categories = range(count)
    else:
        _describe_numeric_step(step, features, results)


def _describe_numeric_step(
    step: Any, features: Sequence[Feature], results: Sequence[Feature]
) -> None:
    """Update `features` from `results`, and from what the step has stored of its training."""
    if hasattr(step, "transformer_list"):  # a FeatureUnion
        for _, part in step.transformer_list:
            _describe_steps(part, features, ())
    elif hasattr(step, "get_support"):  # a feature selector
        _merge_all([features[n] for n in step.get_support(indices=True)], results)
    elif hasattr(step, "statistics_"):
        _describe_imputer(step, features, results)
    elif hasattr(step, "powers_"):  # polynomial features, among which are the inputs
        for powers, result in zip(step.powers_, results, strict=False):
            if powers.sum() == 1:
                features[powers.argmax()].merge(result)
    elif getattr(step, "func", "") is None:  # a FunctionTransformer that changes nothing
        _merge_all(features, results)
    else:
        _describe_training_data(step, features)
        _describe_by_inverse(step, features, results)
        _describe_members(step, features)


def _merge_all(features: Sequence[Feature], other_features: Sequence[Feature]) -> None:
    for feature, other in zip(features, other_features, strict=False):
        feature.merge(other)


def _describe_imputer(step: Any, features: Sequence[Feature], results: Sequence[Feature]) -> None:
    fills = np.asarray(step.statistics_, float)
    imputed_columns = np.flatnonzero(~np.isnan(fills))  # it drops columns that had no value
    _merge_all([features[n] for n in imputed_columns], results)
    for number in imputed_columns:
        if not features[number].known and step.strategy != "constant":
            features[number].centre = fills[number]


def _describe_members(model: Any, features: Sequence[Feature]) -> None:
    """Update `features` from an ensemble's members, each of which may see only some columns."""
    calibrated = [pair.estimator for pair in getattr(model, "calibrated_classifiers_", ())]
    members = [*getattr(model, "estimators_", ()), *calibrated][:_MAX_DESCRIBED_MEMBERS]
    subsets = getattr(model, "estimators_features_", ())
    for number, member in enumerate(members):
        first = member[0] if isinstance(member, np.ndarray) else member  # gradient boosting
        count = getattr(first, "n_features_in_", None)
        member_features = features
        # An isolation forest lists its features also if it gives its trees all, in their order.
        if len(subsets) and (count != len(features) or not hasattr(model, "offset_")):
            member_features = [features[n] for n in subsets[number]]
        if count == len(member_features):
            describe_estimator(first, member_features)


def _describe_training_data(model: Any, features: Sequence[Feature]) -> None:
    """Update `features` from the training ranges and rows that an estimator has stored."""
    attributes = {
        name: attribute
        for name, attribute in getattr(model, "__dict__", {}).items()
        if attribute is not None
    }
    rows = next((attributes[name] for name in _EXAMPLE_ATTRIBUTES if name in attributes), ())
    rows = np.atleast_2d(rows.toarray() if hasattr(rows, "toarray") else rows)
    if rows.shape[1:] == (len(features),):
        _add_examples(features, rows[:: 1 + len(rows) // _MAX_EXAMPLES])
        spread = _find_deviations(attributes)
        _cover_all(features, rows if spread is None else np.r_[rows - spread, rows + spread])
    elif "data_min_" in attributes:  # MinMaxScaler
        _cover_all(features, model.data_min_ + np.outer((0.25, 0.75), model.data_range_))
    elif "lambdas_" in attributes and model.standardize:  # PowerTransformer
        _cover_all(features, model.inverse_transform(np.outer((-1, 0, 1), np.ones(len(features)))))
    elif "bsplines_" in attributes:
        for feature, spline in zip(features, model.bsplines_, strict=True):
            feature.cover(spline.t[spline.k : len(spline.t) - spline.k])
    elif "bin_edges_" in attributes:  # KBinsDiscretizer
        for feature, edges in zip(features, model.bin_edges_, strict=True):
            feature.cover(edges)
    elif (centre := attributes.get("mean_", attributes.get("center_"))) is not None:
        spread = attributes.get("scale_", 1.0)
        if "explained_variance_" in attributes:  # PCA
            spread = np.sqrt(model.explained_variance_ @ model.components_**2)
        _cover_all(features, np.array([centre - spread, centre + spread]))


def _find_deviations(attributes: dict[str, Any]) -> Array | None:
    """Return the features' standard deviations in a fitted Gaussian model; None for other models.

    `attributes` are the estimator's, such as ``var_`` or ``covariances_``.
    """
    variances = attributes.get(
        "var_", attributes.get("covariances_", attributes.get("covariance_"))
    )
    if not isinstance(variances, np.ndarray):
        return None
    kind = attributes.get("covariance_type", "diag" if "var_" in attributes else "full")
    if kind in ("full", "tied"):
        variances = np.diagonal(variances, axis1=-2, axis2=-1)
    return np.asarray(np.sqrt(variances[:, None] if kind == "spherical" else variances))


def _describe_by_inverse(
    step: Any, features: Sequence[Feature], results: Sequence[Feature]
) -> None:
    """Map ranges and thresholds from a scaler's or projection's outputs back to its inputs."""
    by_column = is_scaler(step)
    if not (by_column or hasattr(step, "explained_variance_")):
        return
    results = results or [Feature() for _ in getattr(step, "components_", features)]

    def invert(columns: Sequence[Sequence[float]]) -> Array:
        """Map values for each output back to input rows; shorter lists are repeated."""
        length = max(map(len, columns))
        filled = [
            np.resize(column or [output.centre], length)
            for column, output in zip(columns, results)  # noqa: B905
        ]
        return np.asarray(step.inverse_transform(np.stack(filled, axis=1).astype(float)))

    if any(output.examples for output in results):
        _add_examples(features, invert([output.examples for output in results]))
    if not by_column:
        return
    ends = invert(
        [(output.centre - output.spread, output.centre + output.spread) for output in results]
    )
    thresholds = invert([output.thresholds or [0.0] for output in results])
    for feature, result, input_thresholds, limits in zip(
        features, results, thresholds.T, ends.T, strict=True
    ):
        input_thresholds = input_thresholds[: len(result.thresholds)]  # noqa: PLW2901
        feature.thresholds += input_thresholds[np.isfinite(input_thresholds)].tolist()
        if not feature.known:
            feature.cover(limits)


def _add_examples(features: Sequence[Feature], rows: Array) -> None:
    for feature, values in zip(features, np.nan_to_num(rows).T, strict=True):
        feature.examples = values.tolist()


def _cover_all(features: Sequence[Feature], rows: Array) -> None:
    if rows.shape[1:] == (len(features),):
        for feature, values in zip(features, rows.T, strict=True):
            feature.cover(values)
