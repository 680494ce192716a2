"""Replaces a model's text categories by numeric codes, and its encoders by lookup tables.

The tables are made by calling each encoder, so its options need no converters of their own. A
step's `sources` give the table's column behind each of its inputs, or None for a computed input.
"""

from __future__ import annotations

import copy
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.module.input_columns import MAX_CATEGORIES, UNKNOWN_CATEGORY, InputColumn
from tinymlaas.models.arrays import Array
from tinymlaas.models.classical_libraries import SKLEARN, XGBOOST, library_of
from tinymlaas.prepare.frameworks.classical import tree_estimators
from tinymlaas.prepare.frameworks.classical.column_flow import Sources, trace_columns
from tinymlaas.prepare.frameworks.classical.wrappers import is_kind

ENCODERS = ("OneHotEncoder", "OrdinalEncoder", "TargetEncoder")
_UNKNOWN_TEXT = "\x01unknown"


@dataclass(frozen=True)
class Lookup:
    """An encoder's outputs for one column, as a table.

    `rows[0]` is the output for an unknown value, and `rows[i + 1]` the output for `keys[i]`.
    """

    keys: Array
    rows: Array


@dataclass
class TextColumn:
    """The categories of one text column.

    Attributes:
        values: The texts. A text's index is its code.
        missing: The value that marks a missing cell.
        takes_unknown: Whether the model accepts other texts.
        refused: The codes that one of the column's encoders knows, but another raises an error for.
    """

    values: list[Any] = field(default_factory=list)
    missing: Any = np.nan
    takes_unknown: bool = True
    refused: set[int] = field(default_factory=set)

    def list_taken_codes(self) -> list[int]:
        """Return the category indices that all the column's encoders accept; -1 is unknown text."""
        codes = range(UNKNOWN_CATEGORY if self.takes_unknown else 0, len(self.values))
        return [code for code in codes if code not in self.refused]

    def add(self, values: Iterable[Any]) -> None:
        """Append the texts in `values` that are not yet categories, except None and NaN."""
        values = list(values)
        if any(text is None for text in values) and not any(map(_is_nan, values)):
            self.missing = None
        present_texts = (text for text in values if text is not None and not _is_nan(text))
        self.values = list(dict.fromkeys((*self.values, *present_texts)))

    def encode(self, values: Iterable[Any]) -> list[float]:
        """Return the index of each text in `values`: -1 if it is unknown, NaN if it is missing."""
        codes = {category: code for code, category in enumerate(self.values)}
        return [
            np.nan if text is None or _is_nan(text) else codes.get(text, UNKNOWN_CATEGORY)
            for text in values
        ]

    def decode(self, codes: Array) -> Array:
        """Return the text of each code; NaN gives `missing`, and other numbers an unknown text."""
        table = np.array([*self.values, _UNKNOWN_TEXT, self.missing], object)
        is_category = np.isin(codes, np.arange(len(self.values)))
        return np.asarray(
            table[np.where(is_category, codes, len(self.values) + np.isnan(codes)).astype(int)]
        )


@dataclass
class NumberedModel:
    """A copy of the user's model that takes numeric codes instead of text.

    Attributes:
        model: The copy.
        texts: The categories of each text column, by column index.
        categorical: The categories of the columns that need pandas's categorical type.
        dropped: The columns that the model does not use.
    """

    model: Any
    texts: dict[int, TextColumn] = field(default_factory=dict)
    categorical: dict[int, Sequence[float]] = field(default_factory=dict)
    dropped: Sequence[int] = ()

    def describe_columns(self, names: Sequence[str]) -> list[InputColumn]:
        """Describe the text columns and the unused ones. `names` has all headings, or is empty."""
        columns = []
        for column_index in sorted((*self.texts, *self.dropped)):
            column = self.texts.get(column_index, TextColumn(takes_unknown=False))
            columns.append(
                InputColumn(
                    place=column_index,
                    name=_to_text(names[column_index]) if names else "",
                    categories=tuple(map(_to_text, column.values)),
                    takes_unknown=column.takes_unknown,
                )
            )
        return columns


def number_categories(model: Any, count: int) -> NumberedModel:
    """Return a version of a fitted `model` that takes a category's index in place of its text.

    `count` is the number of input columns. The user's model is not changed. Each encoder of the
    copy has `lookups_`, and its `categories_` are their keys.

    Raises:
        UnsupportedModel: a column has too many categories.
    """
    numbered = NumberedModel(
        model if tree_estimators.is_tree_estimator(model) else copy.deepcopy(model)
    )
    uses = trace_columns(numbered.model, count)
    numbered.dropped = sorted(set(range(count)).difference(*(sources for _, sources in uses)))
    for step, sources in uses:  # first, since trees know a category by its index in their own list
        _add_tree_categories(numbered, step, sources)
    for step, sources in uses:
        if is_kind(step, *ENCODERS):
            for values, source in zip(step.categories_, sources, strict=False):
                if source is not None and _has_text(values):
                    numbered.texts.setdefault(source, TextColumn()).add(values)
    # A step may be used several times, but is prepared once.
    for step, sources in {id(step): (step, sources) for step, sources in uses}.values():
        texts = {
            position: numbered.texts[origin]
            for position, origin in enumerate(sources)
            if origin in numbered.texts
        }
        prepare_step(step, texts)
    return numbered


def prepare_step(step: Any, texts: Mapping[int, TextColumn] | None = None) -> None:
    """Prepare a SimpleImputer or an encoder for conversion, in place; leave other steps alone.

    An imputer gets numeric fill values and `missing_`, an encoder its tables in `lookups_`. `texts`
    has the categories of the step's text inputs, by position.
    """
    if is_kind(step, "SimpleImputer") and not hasattr(step, "missing_"):
        _number_imputer(step, texts or {})
    elif is_kind(step, *ENCODERS) and not hasattr(step, "lookups_"):
        _tabulate_encoder(step, texts or {})


def _add_tree_categories(numbered: NumberedModel, step: Any, sources: Sources) -> None:
    """If `step` is a tree model with categorical features, record their values in `numbered`."""
    has_categories = library_of(step) != SKLEARN or hasattr(step, "is_categorical_")
    if not (tree_estimators.is_tree_estimator(step) and has_categories):
        return
    trees = tree_estimators.read_trees(step)
    for feature, source in enumerate(sources):
        if source is None:
            continue
        if trees.from_pandas and feature in trees.categories:
            numbered.categorical[source] = trees.categories[feature]
        if feature in trees.texts:
            column = numbered.texts.setdefault(source, TextColumn())
            column.add(trees.texts[feature])
            column.takes_unknown &= library_of(step) != XGBOOST


def _number_imputer(imputer: Any, texts: Mapping[int, TextColumn]) -> None:
    """Make a SimpleImputer's fill values numeric, and set `missing_` to each column's marker.

    `texts` gives the codes of text columns. Raises UnsupportedModel for a text in any other column.
    """
    fills = list(imputer.statistics_)
    marker = imputer.missing_values
    missing = [float(marker) if isinstance(marker, int | float | np.number) else np.nan] * len(
        fills
    )
    for position, column in texts.items():
        column.add([marker])
        fills[position], missing[position] = column.encode([fills[position], marker])
    if _has_text(fills):
        raise UnsupportedModel(
            "a SimpleImputer fills in text that no encoder of scikit-learn takes: put a "
            "OneHotEncoder or an OrdinalEncoder after it"
        )
    imputer.statistics_ = np.array(fills, float)
    imputer.missing_ = missing


def _tabulate_encoder(encoder: Any, texts: Mapping[int, TextColumn]) -> None:
    """Set an encoder's `lookups_`, by running it on each category and on an unknown value."""
    categories = encoder.categories_
    names = getattr(encoder, "feature_names_in_", range(len(categories)))
    # Each column is varied in a row of known categories. `widths` counts each column's outputs.
    valid_row = [values[0] for values in categories]
    total = _encode(encoder, valid_row, 0, valid_row[:1]).shape[1]
    widths = getattr(encoder, "_n_features_outs", [total // len(categories)] * len(categories))
    lookups = []
    for position, (values, end) in enumerate(zip(categories, np.cumsum(widths), strict=True)):
        column = texts.get(position)
        _check_categories(values, str(names[position]), is_numbered=column is not None)
        if column is not None:  # None and NaN are two categories, and a module has one NaN
            ignored = _is_nan if column.missing is None else lambda category: category is None
            values = [category for category in values if not ignored(category)]  # noqa: PLW2901
        keys = np.array(column.encode(values) if column else values, float)
        output_columns = slice(end - widths[position], end)
        # For a numeric column, take a number that is larger than every category.
        unknown = _UNKNOWN_TEXT if column else 2 * np.abs(np.nan_to_num(keys)).max() + 1
        try:
            unknown_output = _encode(encoder, valid_row, position, [unknown])[:, output_columns]
        except ValueError:  # the model stops with an error here, and a module cannot
            unknown_output = np.full(
                (1, widths[position]), -1.0 if is_kind(encoder, "OrdinalEncoder") else 0.0
            )
            if column is not None:
                column.takes_unknown = False
                column.refused |= set(range(len(column.values))).difference(keys.tolist())
        lookups.append(
            Lookup(
                keys,
                np.vstack(
                    [
                        unknown_output,
                        _encode(encoder, valid_row, position, values)[:, output_columns],
                    ]
                ),
            )
        )
    encoder.lookups_ = lookups
    encoder.categories_ = [lookup.keys for lookup in lookups]


def _check_categories(values: Any, name: str, *, is_numbered: bool) -> None:
    if len(values) > MAX_CATEGORIES:
        raise UnsupportedModel(
            f"column {name[:80]!r} has {len(values):,} categories, and a module takes up to "
            f"{MAX_CATEGORIES:,}: merge rare ones, or drop the column"
        )
    if _has_text(values) and not is_numbered:
        raise UnsupportedModel(
            f"the text in column {name[:80]!r} is made by an earlier step, which a module cannot "
            "compute: give the encoder the table's own column"
        )


def _encode(encoder: Any, row: Sequence[Any], position: int, values: Sequence[Any]) -> Array:
    """Run `encoder` on copies of `row` with the column at `position` set to each of `values`.

    The result is a float32 matrix with one encoded row for each value.
    """
    rows = np.array([row] * len(values), object)
    rows[:, position] = values
    is_numeric = all(categories.dtype.kind in "biuf" for categories in encoder.categories_)
    encoded_rows = encoder.transform(rows.astype(float) if is_numeric else rows)
    return np.asarray(
        encoded_rows.toarray() if hasattr(encoded_rows, "toarray") else encoded_rows, np.float32
    )


def _has_text(values: Iterable[Any]) -> bool:
    return any(isinstance(cell, str) for cell in values)


def _is_nan(value: Any) -> bool:
    is_real = isinstance(value, float | np.floating)
    return bool(np.isnan(value)) if is_real else type(value).__name__ == "NAType"


def _to_text(value: Any) -> str:
    return str(value).encode(errors="replace").decode()  # a record cannot hold lone surrogates
