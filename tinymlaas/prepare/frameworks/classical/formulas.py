"""Finds the formulas that a user's function or transformer computes, by calling it on symbols.

NumPy and pandas apply operators, and functions such as `np.sin`, to each object in a table by
calling its method of that name. So the function may select, combine and add columns as it likes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from itertools import groupby
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.onnx.nodes import Builder
from tinymlaas.prepare.frameworks.classical.wrappers import is_kind

_COLUMN = "column"
_NUMBER = "number"
# pandas's hash tables swallow errors, so raising one does not show that a value was tested.
_WAS_TESTED = ContextVar("was_tested", default=False)


@dataclass(frozen=True, eq=False)
class Formula:
    """A node of an expression tree: an ONNX `operator` applied to `operands`.

    In a leaf, `value` is a column's index or a constant.
    """

    operator: str
    operands: tuple[Formula, ...] = ()
    value: float = 0.0

    def __eq__(self, other: object) -> bool:
        """Raise an error: the result depends on the data, and only one branch could be traced."""
        raise _note_test()

    def __bool__(self) -> bool:
        """Raise an error, because a branch on the data cannot be traced."""
        raise _note_test()

    def __hash__(self) -> int:
        """Raise an error: a lookup such as `isin` or `map` would silently never find a symbol."""
        raise _note_test()


def _note_test() -> ValueError:
    _WAS_TESTED.set(True)
    return ValueError("a formula has no conditions")  # pandas takes a TypeError for "unequal"


def _to_formula(value: Any) -> Formula:
    return value if isinstance(value, Formula) else Formula(_NUMBER, value=float(value))


def _apply(operator: str, *operands: Any) -> Any:
    if any(np.ndim(operand) for operand in operands):
        return NotImplemented  # the array then applies it to each of its values
    return Formula(operator, tuple(map(_to_formula, operands)))


def _power(base: Any, exponent: Any) -> Any:
    is_square = isinstance(exponent, int | float) and exponent == 2
    return _apply("Mul", base, base) if is_square else _apply("Pow", base, exponent)


_METHODS: dict[str, Callable[..., Any]] = {
    "__add__": lambda x, y: _apply("Add", x, y),
    "__radd__": lambda x, y: _apply("Add", y, x),
    "__sub__": lambda x, y: _apply("Sub", x, y),
    "__rsub__": lambda x, y: _apply("Sub", y, x),
    "__mul__": lambda x, y: _apply("Mul", x, y),
    "__rmul__": lambda x, y: _apply("Mul", y, x),
    "__truediv__": lambda x, y: _apply("Div", x, y),
    "__rtruediv__": lambda x, y: _apply("Div", y, x),
    "__pow__": _power,
    "__rpow__": lambda x, y: _power(y, x),
    "__neg__": lambda x: _apply("Neg", x),
    "__abs__": lambda x: _apply("Abs", x),
    "conjugate": lambda x: x,
    "sqrt": lambda x: _apply("Sqrt", x),
    "hypot": lambda x, y: _apply("Sqrt", x * x + y * y),
    "exp": lambda x: _apply("Exp", x),
    "log": lambda x: _apply("Log", x),
    "log1p": lambda x: _apply("Log", x + 1),
    "log2": lambda x: _apply("Log", x) / np.log(2),
    "log10": lambda x: _apply("Log", x) / np.log(10),
    "sin": lambda x: _apply("Sin", x),
    "cos": lambda x: _apply("Cos", x),
    "tanh": lambda x: _apply("Tanh", x),
    "arctan": lambda x: _apply("Atan", x),
    "radians": lambda x: x * (np.pi / 180),
    "deg2rad": lambda x: x * (np.pi / 180),
}
for _name, _method in _METHODS.items():
    setattr(Formula, _name, _method)


def is_users_transformer(step: Any) -> bool:
    """Return whether `step` is a transformer of a class that scikit-learn does not have."""
    is_foreign = not type(step).__module__.startswith(("sklearn.", "imblearn."))
    return is_foreign and hasattr(step, "transform") and not hasattr(step, "predict")


def find_formulas(step: Any, width: int) -> list[Formula] | None:
    """Trace the transformer `step` on `width` symbolic inputs; return a formula for each output.

    The result is None if it does more than arithmetic, such as a comparison or a sort.

    Raises:
        UnsupportedModel: it treats single values specially, which no generated input would hit.
    """
    _WAS_TESTED.set(False)
    formulas = _call_on_symbols(step, width)
    if _WAS_TESTED.get():
        raise UnsupportedModel(
            f"{type(step).__name__} looks for certain values, as ==, isin, map and replace do, and "
            "a module computes only arithmetic. Apply it yourself, also in the firmware, and fit "
            "the model again without that step"
        )
    return formulas


def _call_on_symbols(step: Any, width: int) -> list[Formula] | None:
    row: Any = np.empty((1, width), object)
    row[0] = [Formula(_COLUMN, value=column) for column in range(width)]
    try:
        if hasattr(step, "feature_names_in_") and not getattr(step, "validate", False):
            import pandas as pd

            row = pd.DataFrame(row, columns=step.feature_names_in_)
        is_function = is_kind(step, "FunctionTransformer")
        results = step.func(row, **(step.kw_args or {})) if is_function else step.transform(row)
        return [_to_formula(output) for output in np.asarray(results, object).ravel()]
    except Exception:  # it is the user's code
        return None


def add_formulas(nodes: Builder, formulas: Sequence[Formula], x: str) -> str:
    """Add ONNX nodes that evaluate `formulas` on the row `x`; return the result row's name.

    Adjacent formulas with the same operator share one node.
    """
    written: dict[tuple[int, ...], str] = {}

    def add_row(row: tuple[Formula, ...]) -> str:
        if (key := tuple(map(id, row))) not in written:
            runs = groupby(row, lambda formula: formula.operator)
            parts = [add_run(operator, list(run)) for operator, run in runs]
            written[key] = parts[0] if len(parts) == 1 else nodes.add("Concat", *parts, axis=1)
        return written[key]

    def add_run(operator: str, run: list[Formula]) -> str:
        values = [formula.value for formula in run]
        if operator == _NUMBER:
            return nodes.constant([values])
        if operator == _COLUMN:
            return nodes.add("Gather", x, nodes.constant(values, np.int64), axis=1)
        operands = zip(*(formula.operands for formula in run), strict=True)
        return nodes.add(operator, *map(add_row, operands))

    return add_row(tuple(formulas))
