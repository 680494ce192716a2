"""Writes encoders, imputers, features and the inverses of targets' transformers as ONNX nodes.

Each `add_` function appends nodes, and returns the name of their result. `x` and `row` name ONNX
tensors. `categories.prepare_step` gives an encoder its tables in ``lookups_``, and an imputer the
value that marks a missing cell in ``missing_``.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.categories import add_key_comparison, add_key_lookup
from tinymlaas.models.onnx.nodes import Builder
from tinymlaas.prepare.frameworks.classical.categories import ENCODERS, Lookup, prepare_step
from tinymlaas.prepare.frameworks.classical.column_flow import find_imputed_columns
from tinymlaas.prepare.frameworks.classical.feature_maps import add_powers, add_splines
from tinymlaas.prepare.frameworks.classical.formulas import (
    add_formulas,
    find_formulas,
    is_users_transformer,
)
from tinymlaas.prepare.frameworks.classical.sklearn_converters import add_nodes
from tinymlaas.prepare.frameworks.classical.tree_model import OPSETS
from tinymlaas.prepare.frameworks.classical.wrappers import is_kind, unwrap

_ALIAS = "TinymlaasTransformer"
# in onnx.TensorProto
_FLOAT = 1
_INT64 = 7
_SCALERS = ("StandardScaler", "MinMaxScaler", "RobustScaler", "MaxAbsScaler")
_FEATURE_MAPS = ("PowerTransformer", "SplineTransformer")
# A user's function is tested on these points. The first two give its slope and offset.
_MODERATE_POINTS = (0.3, 0.7, 1.1, 1.9, 3.7)
_EXTREME_POINTS = (0.0, 1e-9, 1e-3, 17.0, 230.0, 4.1e4, 1e9)
# Categories, and what loggers write for a missing reading. A function may treat these specially.
_SPECIAL_VALUES = (*range(1001), 9999, 99999, 32767, 32768, 65535, 99.9, 999.9, 9999.9)

# Adds the nodes of a function of a tensor, and returns the result's name.
_Write = Callable[[Builder, str], str]


def _apply(operator: str, slope: float = 1.0, offset: float = 0.0) -> _Write:
    return lambda nodes, x: nodes.add(operator, _add_line(nodes, x, slope, offset))


# A user's function is recognised by its values, as a multiple of one of these plus a constant.
_FUNCTIONS: tuple[tuple[Callable[[Array], Array], _Write], ...] = (
    (np.positive, lambda nodes, x: x),
    (np.log, _apply("Log")),
    (np.log1p, _apply("Log", offset=1.0)),
    (np.exp, _apply("Exp")),
    (np.sqrt, _apply("Sqrt")),
    (np.abs, _apply("Abs")),
    (np.tanh, _apply("Tanh")),
    (np.sinh, _apply("Sinh")),
    (np.arcsinh, _apply("Asinh")),
    (np.reciprocal, _apply("Reciprocal")),
    (np.square, lambda nodes, x: nodes.add("Mul", x, x)),
    (lambda x: x**3, lambda nodes, x: nodes.add("Mul", nodes.add("Mul", x, x), x)),
    (lambda x: 1 / (1 + np.exp(-x)), _apply("Sigmoid")),
    (np.exp2, _apply("Exp", np.log(2))),
    (lambda x: 10**x, _apply("Exp", np.log(10))),
)


def register_own_transformers(parts: list[Any]) -> None:
    """Have skl2onnx use our converters for the encoders, imputers and functions among `parts`.

    Call it within `use_own_converters`, which undoes this.
    """
    from skl2onnx import update_registered_converter, update_registered_parser
    from skl2onnx._supported_operators import sklearn_operator_name_map

    names = (*ENCODERS, "SimpleImputer", "FunctionTransformer", *_FEATURE_MAPS)
    kinds = {type(part) for part in parts if is_kind(part, *names)}
    user_kinds = {type(part) for part in parts if is_users_transformer(part)}
    # A class for which the user has registered a converter keeps that one.
    kinds |= user_kinds - sklearn_operator_name_map.keys()
    for kind in kinds:
        update_registered_converter(kind, _ALIAS, _declare_shape, _convert)
    for splitter in {type(part) for part in parts if hasattr(part, "transformers_")}:
        update_registered_parser(splitter, _parse_column_transformer)


def add_inverse(nodes: Builder, transformer: Any, x: str) -> str:
    """Add ONNX nodes that undo a regression target's `transformer`; return the result's name.

    Raises:
        UnsupportedModel: it is of an unknown kind.
    """
    for _, step in reversed(unwrap(transformer).steps):
        if is_kind(step, *_SCALERS):
            zero, at_one = step.inverse_transform(
                np.outer([0.0, 1.0], np.ones(step.n_features_in_))
            )
            x = _add_line(nodes, x, at_one - zero, zero)
        elif is_kind(step, "PowerTransformer"):
            x = add_inverse(nodes, step._scaler, x) if step.standardize else x
            x = _join(
                nodes, [_add_inverse_power(nodes, step, x, column) for column in _columns(step)]
            )
        elif is_kind(step, "QuantileTransformer"):
            if step.output_distribution == "normal":
                x = _add_line(nodes, nodes.add("Erf", _add_line(nodes, x, 0.5**0.5, 0)), 0.5, 0.5)
            x = _join(nodes, [_add_quantile(nodes, step, x, column) for column in _columns(step)])
        else:
            x = _add_function(
                nodes, step.inverse_transform, step.n_features_in_, x, "of the target"
            )
    return x


def add_columns(nodes: Builder, x: str, indices: Any) -> str:
    """Add an ONNX Gather of the columns at `indices` of the row `x`; return its result's name."""
    return nodes.add("Gather", x, nodes.constant(indices, np.int64), axis=1)


def _columns(step: Any) -> range:
    return range(step.n_features_in_)


def _join(nodes: Builder, parts: list[str]) -> str:
    return parts[0] if len(parts) == 1 else nodes.add("Concat", *parts, axis=1)


def _add_line(nodes: Builder, x: str, slope: Any, offset: Any) -> str:
    """Add nodes for slope × x + offset, without those that would change nothing."""
    if np.any(slope != 1):
        x = nodes.add("Mul", x, nodes.constant(slope))
    return nodes.add("Add", x, nodes.constant(offset)) if np.any(offset) else x


def _add_inverse_power(nodes: Builder, step: Any, row: str, column: int) -> str:
    """Add nodes that invert a PowerTransformer for `column`: (1 + power × x) ** (1 / power)."""

    def add_box_cox(x: str, power: float) -> str:
        if abs(power) < 1e-4:  # the first terms of the series, as 1 + power * x loses x in float32
            return nodes.add("Exp", nodes.add("Mul", x, _add_line(nodes, x, -power / 2, 1)))
        logarithm = nodes.add("Log", _add_line(nodes, x, power, 1))
        return nodes.add("Exp", _add_line(nodes, logarithm, 1 / power, 0))

    x = add_columns(nodes, row, [column])
    power = step.lambdas_[column]
    if step.method == "box-cox":
        return add_box_cox(x, power)
    # Yeo-Johnson is Box-Cox of 1 + |x|, with the power 2 - λ for a negative x.
    above = add_box_cox(nodes.add("Relu", x), power)
    below = add_box_cox(nodes.add("Relu", nodes.add("Neg", x)), 2 - power)
    return nodes.add("Sub", above, below)  # one of them is 1


def _add_quantile(nodes: Builder, step: Any, row: str, column: int) -> str:
    """Add ONNX nodes that invert a QuantileTransformer for `column`, by interpolation."""
    values = step.quantiles_[:, column]
    share = nodes.add("Clip", add_columns(nodes, row, [column]), *map(nodes.constant, (0.0, 1.0)))
    position = _add_line(nodes, share, len(values) - 1, 0)
    lower_position = nodes.add("Floor", position)
    index = nodes.add("Cast", lower_position, to=_INT64)
    start, rise = (
        nodes.add("Gather", nodes.constant(table), index)
        for table in (values, np.diff(values, append=values[-1]))
    )
    return nodes.add(
        "Add", start, nodes.add("Mul", rise, nodes.add("Sub", position, lower_position))
    )


def _add_function(nodes: Builder, function: Any, width: int, x: str, whose: str) -> str:
    """Add nodes for a user's `function`, if its values show it to be one of `_FUNCTIONS`.

    Two rows give a slope and an offset, and all other rows must then agree. `whose` names the
    function in the refusal.
    """
    points = np.array(
        [*_MODERATE_POINTS, *_EXTREME_POINTS, *np.negative((*_MODERATE_POINTS, *_EXTREME_POINTS))]
    )
    rows = points[:, None] * np.linspace(1, 1.5, width)
    rows = np.vstack(
        [rows, np.outer([*_SPECIAL_VALUES, *np.negative(_SPECIAL_VALUES)], np.ones(width))]
    )
    with suppress(Exception):  # the user's function may need a DataFrame, or text
        expected_values = np.asarray(function(rows.copy()), float).reshape(rows.shape)
        for compute, write in _FUNCTIONS:
            values = compute(rows)
            slope = (expected_values[1] - expected_values[0]) / (values[1] - values[0])
            offset = expected_values[0] - slope * values[0]
            same = np.isclose(slope * values + offset, expected_values, 1e-7, 1e-9, equal_nan=True)
            # At the special values, ignore where the function overflows, since a multiple of it may
            # still be finite there.
            same[len(points) :] |= np.isinf(values[len(points) :])
            if same.all():
                slope, offset = slope.astype(np.float32), offset.round(12)
                return _add_line(nodes, write(nodes, x), slope, offset)
    raise UnsupportedModel(
        f"the function {whose} is not supported. A module computes only functions such as a "
        "logarithm, an exponential or a root of each value. Apply it yourself, also in the "
        "firmware, and fit the model again without that step"
    )


def _add_lookup(nodes: Builder, column: str, lookup: Lookup) -> str:
    """Add nodes that encode `column`. The table's row 0 is for unknown values, then one per key."""
    keys = lookup.keys.astype(np.float32)
    rows = lookup.rows
    is_one_hot = not rows[0].any() and np.isin(rows, (0, 1)).all() and (rows.sum(axis=0) == 1).all()
    if is_one_hot:  # its table would have the square of its size
        matches = add_key_comparison(nodes, column, keys[rows[1:].argmax(axis=0)])
        return nodes.add("Cast", matches, to=_FLOAT)
    return add_key_lookup(nodes, column, keys, rows)


def _add_imputer(nodes: Builder, step: Any, x: str) -> str:
    """Add the nodes of a SimpleImputer: the filled columns, followed by any indicators."""
    markers = np.array(step.missing_)
    imputed_columns = find_imputed_columns(step)
    missing = nodes.add("IsNaN", x)
    if not np.isnan(markers).all():
        missing = nodes.add("Equal", x, nodes.constant(markers))
    filled = nodes.add("Where", missing, nodes.constant(np.nan_to_num(step.statistics_)), x)
    parts = [
        filled
        if len(imputed_columns) == len(markers)
        else add_columns(nodes, filled, imputed_columns)
    ]
    if marked := _list_indicated_columns(step):
        parts.append(add_columns(nodes, nodes.add("Cast", missing, to=_FLOAT), marked))
    return _join(nodes, parts)


def _list_indicated_columns(imputer: Any) -> list[int]:
    return list(imputer.indicator_.features_) if imputer.add_indicator else []


def _parse_column_transformer(
    scope: Any, model: Any, inputs: Any, custom_parsers: Any = None
) -> Any:
    """Run skl2onnx's parser of a ColumnTransformer, after setting the width of its input.

    skl2onnx knows that width only for a pipeline's first step.
    """
    from skl2onnx._parse import _parse_sklearn_column_transformer

    inputs[0].type.shape = [1, model.n_features_in_]
    return _parse_sklearn_column_transformer(scope, model, inputs, custom_parsers)


def _declare_shape(operator: Any) -> None:
    """Tell skl2onnx the output width of the step in `operator`, and prepare that step."""
    from skl2onnx.common.data_types import FloatTensorType

    step = operator.raw_operator
    width = operator.inputs[0].type.shape[1]
    prepare_step(step)
    if is_kind(step, *ENCODERS):
        width = sum(lookup.rows.shape[1] for lookup in step.lookups_)
    elif is_kind(step, "SimpleImputer"):
        width = len(find_imputed_columns(step) + _list_indicated_columns(step))
    elif is_kind(step, "SplineTransformer"):
        width = step.n_features_out_
    elif not is_kind(step, "PowerTransformer") and (formulas := find_formulas(step, width)):
        width = len(formulas)
    operator.outputs[0].type = FloatTensorType([1, width])


def _convert(scope: Any, operator: Any, container: Any) -> None:
    """Write the step in `operator` as nodes; this is the converter that skl2onnx calls.

    A user's function is first traced on symbols. If that fails, it is recognised by its values.
    """
    step = operator.raw_operator
    input_variable = operator.inputs[0]
    nodes = Builder(OPSETS[""], scope.get_unique_variable_name("step"))
    x = input_variable.full_name
    if is_kind(step, *ENCODERS):
        lookups = (
            (column, lookup) for column, lookup in enumerate(step.lookups_) if lookup.rows.shape[1]
        )
        x = _join(
            nodes,
            [
                _add_lookup(nodes, add_columns(nodes, x, column), lookup)
                for column, lookup in lookups
            ],
        )
    elif is_kind(step, "SimpleImputer"):
        x = _add_imputer(nodes, step, x)
    elif is_kind(step, "PowerTransformer"):
        x = add_powers(nodes, step, x)
    elif is_kind(step, "SplineTransformer"):
        columns = [add_columns(nodes, x, [column]) for column in _columns(step)]
        x = _join(
            nodes, [add_splines(nodes, step, index, column) for index, column in enumerate(columns)]
        )
    elif formulas := find_formulas(step, input_variable.type.shape[1]):
        x = add_formulas(nodes, formulas, x)
    elif not is_kind(step, "FunctionTransformer"):
        x = _add_function(
            nodes, step.transform, input_variable.type.shape[1], x, f"of {type(step).__name__}"
        )
    elif step.func is not None:  # one that takes only numbers, such as SciPy's
        function = partial(step.func, **(step.kw_args or {}))
        x = _add_function(
            nodes, function, input_variable.type.shape[1], x, "of a FunctionTransformer"
        )
    nodes.add("Identity", x, output=operator.outputs[0].full_name)
    add_nodes(nodes, scope, container)
