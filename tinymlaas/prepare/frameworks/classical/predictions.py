"""Calls a model's own library, which is the judge of its conversion."""

from __future__ import annotations

import importlib.util
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.classical_libraries import LIGHTGBM, SKLEARN, XGBOOST, library_of
from tinymlaas.prepare.frameworks.classical.categories import TextColumn
from tinymlaas.prepare.frameworks.classical.tree_model import class_numbers
from tinymlaas.prepare.frameworks.classical.wrappers import unwrap


@dataclass(frozen=True)
class Predictor:
    """Gives `model` rows in the form that it was fitted on: with `columns`, a DataFrame.

    The columns that have `categories` get pandas's type for these. In those that hold `texts`,
    the rows have codes.
    """

    model: Any
    columns: Sequence[str]
    categories: Mapping[int, Sequence[float]]
    texts: Mapping[int, TextColumn] = field(default_factory=dict)

    def call(self, method: str, rows: Array) -> Array:
        """Return the result of the model's `method`, as one row of numbers for each of `rows`."""
        return np.asarray(self._call(method, rows), float).reshape(len(rows), -1)

    def predict_labels(self, classes: Any, rows: Array) -> Array:
        """Return the labels as the compiled model gives them: integers, or else their indices."""
        if classes is None or class_numbers(classes) is not None:
            return self.call("predict", rows)
        class_indices = {str(label): index for index, label in enumerate(classes)}
        return np.array(
            [[class_indices[str(label)]] for label in np.ravel(self._call("predict", rows))]
        )

    def _call(self, method: str, rows: Array) -> Any:
        """Convert `rows` to the kind of table that the model takes, and call its `method`."""
        table: Any = rows
        decoded_texts = {
            position: text_column.decode(rows[:, position])
            for position, text_column in self.texts.items()
        }
        if (self.columns or self.categories) and importlib.util.find_spec("pandas"):
            import pandas as pd

            table = pd.DataFrame(table, columns=list(self.columns) or None)
            for number, column in decoded_texts.items():
                table.isetitem(number, pd.Series(column, dtype=object))
            for number, values in self.categories.items():
                codes = pd.Index(values).get_indexer(rows[:, number].astype(float))
                table.isetitem(number, self._to_categorical(number, codes))
        elif decoded_texts:
            table = table.astype(object)
            table[:, list(decoded_texts)] = np.stack(list(decoded_texts.values()), axis=1)
        if library_of(self.model) == XGBOOST and not hasattr(self.model, "get_booster"):
            import xgboost

            kinds = None if self.categories else self.model.feature_types
            names = list(self.columns) or None
            table = xgboost.DMatrix(
                table, feature_names=names, feature_types=kinds, enable_categorical=True
            )
        answers = getattr(self.model, method)(table)
        return answers.toarray() if hasattr(answers, "toarray") else answers

    def _to_categorical(self, number: int, codes: Array) -> Any:
        import pandas as pd

        values = self.categories[number]
        if number in self.texts:
            return pd.Categorical.from_codes(codes, self.texts[number].values[: len(values)])
        integers = class_numbers(values)
        return pd.Categorical.from_codes(codes, list(values) if integers is None else integers)


def list_labels(model: Any, classes: Any) -> dict[int, str]:
    """Return the labels that a module of `model` can give, with their names; none if unknown."""
    if classes is not None:
        numbers = class_numbers(classes)
        return dict(zip(numbers or range(len(classes)), map(str, numbers or classes), strict=True))
    if library_of(model) != SKLEARN or hasattr(last := unwrap(model).last, "classes_"):
        return {}
    # An outlier detector has `offset_`, and a clusterer has centres.
    if hasattr(last, "offset_"):
        return {-1: "-1 (outlier)", 1: "1 (inlier)"}
    centres = getattr(last, "cluster_centers_", getattr(last, "means_", ()))
    return {cluster: str(cluster) for cluster in range(len(centres))}


def find_columns(model: Any) -> tuple[str, ...]:
    """Return the names of the columns that `model` was fitted on; none for a plain array."""
    if library_of(model) == LIGHTGBM:
        names = getattr(model, "booster_", model).feature_name()
    else:
        attributes = ("feature_names_in_", "feature_names", "feature_names_")
        candidates = (getattr(model, attribute, None) for attribute in attributes)
        names = next((candidate for candidate in candidates if candidate is not None), ())
    names = tuple(map(str, names))
    are_default_names = all(
        name.removeprefix("Column_") == str(position) for position, name in enumerate(names)
    )
    return () if are_default_names else names
