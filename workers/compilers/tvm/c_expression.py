"""Writes lowered expressions of TIR, TVM's language for loops over buffers, as C11."""

from __future__ import annotations

from collections.abc import Sequence
from math import prod
from typing import Any

import numpy as np

from tinymlaas.compiler.kernels.common.code import C_TYPES, float_literal


class CodegenError(Exception):
    """TVM's output cannot be translated to C; the message is shown after an operator's name."""


_INFIX = {
    "Add": "+",
    "Sub": "-",
    "Mul": "*",
    "Div": "/",
    "Mod": "%",
    "EQ": "==",
    "NE": "!=",
    "LT": "<",
    "LE": "<=",
    "GT": ">",
    "GE": ">=",
    "And": "&&",
    "Or": "||",
    "BitwiseAnd": "&",
    "BitwiseOr": "|",
    "BitwiseXor": "^",
    "LShift": "<<",
    "RShift": ">>",
}
# TIR's built-in calls that become C operators, with a {} for each argument.
_CALL_FORMS = {
    "bitwise_and": "{} & {}",
    "bitwise_not": "~{}",
    "bitwise_or": "{} | {}",
    "bitwise_xor": "{} ^ {}",
    "if_then_else": "{} ? {} : {}",
    "isinf": "__builtin_isinf({}) != 0",
    "isnan": "__builtin_isnan({}) != 0",
    "likely": "{}",
    "shift_left": "{} << {}",
    "shift_right": "{} >> {}",
}
# Functions of math.h by their names for double. Those for float32 end in f.
_MATH_WORDS = """
    acos acosh asin asinh atan atan2 atanh ceil copysign cos cosh erf exp exp2 fabs floor
    fmod hypot ldexp log log10 log1p log2 nearbyint nextafter pow round rint sin sinh sqrt
    tan tanh trunc expm1 cbrt
"""
_MATH = frozenset(_MATH_WORDS.split())
# What avr-libc lacks (its manual, math.h).
_FUNCTIONS_MISSING_ON_AVR = (
    "acosh",
    "asinh",
    "atanh",
    "erf",
    "exp2",
    "expm1",
    "log1p",
    "log2",
    "nextafter",
)


def c_type(dtype: object) -> str:
    """Return the C type of elements of a TIR `dtype`.

    Raises:
        CodegenError: there is no portable C type (float16, bfloat16, vectors).
    """
    try:
        return C_TYPES[str(dtype)]
    except KeyError:
        raise CodegenError(f"computes in {dtype}, which C for this target lacks") from None


def nbytes(shape: Sequence[Any], dtype: object) -> int:
    """Return the bytes of a tensor.

    Raises:
        CodegenError: its shape is not constant, or its elements have no C type.
    """
    if not all(hasattr(dim, "value") for dim in shape):
        raise CodegenError("has a tensor whose shape is only known at run time")
    c_type(dtype)
    return prod(int(dim.value) for dim in shape) * np.dtype(str(dtype)).itemsize


def buffer_bytes(buffer: Any) -> int:
    """Return the bytes of a buffer of TIR."""
    return nbytes(buffer.ty.shape, buffer.ty.dtype)


def int_literal(value: int, dtype: str, *, wide: bool = False) -> str:
    """Return `value` as a C literal. With `wide` it has at least 32 bits even if int has 16."""
    if dtype == "int64":
        # C has no negative literals, and the least int64 has no positive counterpart.
        return f"(-INT64_C({-value - 1}) - 1)" if value < 0 else f"INT64_C({value})"
    if dtype.startswith("uint"):
        return f"UINT64_C({value})" if dtype == "uint64" else f"UINT32_C({value})"
    if value == -(2**31):
        return "INT32_MIN"
    return f"{value}L" if wide and dtype == "int32" else str(value)


class ExprPrinter:
    """Translates a TVM function's TIR expressions to C; `names` maps variables to their C.

    `helpers` collects the helper functions that are needed, and `loads` the elements that are read.
    On an `avr`, int has 16 bits and double is float.
    """

    def __init__(self, *, avr: bool) -> None:
        self._avr = avr
        self.names: dict[Any, str] = {}
        self.helpers: set[str] = set()
        self.loads: set[tuple[str, str]] = set()

    def __call__(self, expr: Any) -> str:  # noqa: PLR0911, PLR0912 - one case for each kind
        """Return `expr` as a C expression that needs no parentheses around it.

        Raises:
            CodegenError: the expression has no C form here.
        """
        kind = type(expr).__name__
        dtype = str(getattr(expr.ty, "dtype", "handle"))
        type_name = self.c_type(dtype)
        match kind:
            case "Var":
                return self.c_name(expr)
            case "IntImm":
                return int_literal(int(expr.value), dtype, wide=self._avr)
            case "FloatImm":
                suffix = "f" if type_name == "float" else ""
                return float_literal(np.array(expr.value, dtype).item(), suffix)
            case "TensorLoad":
                self.loads.add(element := self.buffer_and_index(expr.source, expr.indices))
                return "{}[{}]".format(*element)
            case "Let":  # the value stands in place of the variable: it is computed only if used
                self.names[expr.var] = self(expr.value)
                return self(expr.body)
            case "Cast":
                value = self(expr.value)
                return f"({value} != 0)" if dtype == "bool" else f"(({type_name}){value})"
            case "Select":
                yes = self(expr.true_value)
                no = self(expr.false_value)
                return f"({self(expr.condition)} ? {yes} : {no})"
            case "Call":
                return self._print_call(str(getattr(expr.op, "name", expr.op)), dtype, *expr.args)
            case "Not" | "BitwiseNot":
                return _cast_to_narrow_type(f"{'!' if kind == 'Not' else '~'}{self(expr.a)}", dtype)
            case "Mod" if dtype.startswith("float"):  # C's % takes integers only
                return self._print_call("fmod", dtype, expr.a, expr.b)
            case "FloorDiv" | "FloorMod" if dtype.startswith("float"):
                raise CodegenError(
                    f"needs {kind.lower()} of {dtype}, which cannot be translated to C"
                )
            case "FloorDiv" | "FloorMod" if dtype.startswith("uint"):
                return f"({self(expr.a)} {_INFIX[kind.removeprefix('Floor')]} {self(expr.b)})"
            case "Min" | "Max" if dtype.startswith("float"):
                return self._print_float_min_max(f"{kind.lower()}_{dtype}", expr.a, expr.b)
            case "FloorDiv" | "FloorMod" | "Min" | "Max":
                return self._print_helper_call(f"{kind.lower()}_{dtype}", expr.a, expr.b)
        if kind not in _INFIX:
            raise CodegenError(f"needs a TIR {kind} expression, which cannot be translated to C")
        return _cast_to_narrow_type(f"{self(expr.a)} {_INFIX[kind]} {self(expr.b)}", dtype)

    def c_type(self, dtype: object) -> str:
        """Return the C type of elements of `dtype`, or raise CodegenError."""
        if str(dtype) == "float64" and self._avr:
            raise CodegenError("computes in float64, which this target's C lacks")
        return c_type(dtype)

    def c_name(self, var: Any) -> str:
        """Return the C name or expression that stands for a TIR variable or buffer."""
        if var not in self.names:
            raise CodegenError(f"needs the undefined variable {var.name}")
        return self.names[var]

    def buffer_and_index(self, buffer: Any, indices: Sequence[Any]) -> tuple[str, str]:
        """Return the C name of a flat TIR `buffer`, and the C expression for its single index."""
        if len(indices) != 1:
            raise CodegenError("needs a buffer of more than one dimension after flattening")
        return self.c_name(buffer), self(indices[0])

    def _print_helper_call(self, name: str, *args: Any) -> str:
        self.helpers.add(name)
        return f"{name}({', '.join(map(self, args))})"

    def _print_float_min_max(self, name: str, a: Any, b: Any) -> str:
        """Return C for a float minimum or maximum that propagates NaN.

        If one operand is a constant, a single comparison is enough.
        """
        for bound, other in ((a, b), (b, a)):
            if type(bound).__name__ == "FloatImm" and not np.isnan(bound.value):
                return self._print_helper_call(name, bound, other)
        return self._print_helper_call(f"nan{name}", a, b)

    def _print_call(self, op: str, dtype: str, *args: Any) -> str:
        """Return C for a TIR call of `op`: a built-in, or a function of math.h."""
        name = op.split(".", 1)[-1]
        # An external call has the function's name as its first argument.
        if name in ("call_pure_extern", "call_extern"):
            name = str(args[0].value)
            args = args[1:]
        elif name in _CALL_FORMS:
            return _cast_to_narrow_type(_CALL_FORMS[name].format(*map(self, args)), dtype)
        base = name if name in _MATH else name.removesuffix("f")
        if base not in _MATH or not dtype.startswith("float"):
            raise CodegenError(f"needs the function {name} of {dtype}, which C here lacks")
        if self._avr and base in _FUNCTIONS_MISSING_ON_AVR:
            raise CodegenError(f"needs the function {base}, which this target's math.h lacks")
        if base in ("nearbyint", "rint"):
            return self._print_helper_call(f"nearbyint_{dtype}", *args)
        function = f"{base}f" if dtype == "float32" else base
        return f"{function}({', '.join(map(self, args))})"


def _cast_to_narrow_type(text: str, dtype: str) -> str:
    """Cast a C expression back to its 8- or 16-bit type, undoing C's promotion to int."""
    promoted = dtype in ("int8", "uint8", "int16", "uint16")
    return f"(({C_TYPES[dtype]})({text}))" if promoted else f"({text})"


def helper_code(name: str) -> str:
    """Return the C definition of a helper in `ExprPrinter.helpers`.

    ``min`` and ``max`` pass on a NaN in their second argument, ``nanmin`` and ``nanmax`` in either.
    """
    operation, dtype = name.split("_", 1)
    c = C_TYPES[dtype]
    if operation == "nearbyint":
        return _nearbyint(name, dtype, c)
    head = f"static inline {c} {name}({c} a, {c} b) {{"
    if operation in ("min", "max"):
        return f"{head} return a {'<' if operation == 'min' else '>'} b ? a : b; }}"
    if operation in ("nanmin", "nanmax"):
        return f"{head} return a {'<=' if operation == 'nanmin' else '>='} b || a != a ? a : b; }}"
    if operation == "floordiv":
        return f"{head} {c} q = a / b; return (a % b != 0 && (a < 0) != (b < 0)) ? q - 1 : q; }}"
    return f"{head} {c} r = a % b; return (r != 0 && (r < 0) != (b < 0)) ? r + b : r; }}"


def _nearbyint(name: str, dtype: str, c: str) -> str:
    """Return a function that rounds halves to even, since some math.h lack nearbyint.

    A float32 above 2^23 (a double above 2^52) has no fraction. So adding that number and taking it
    away again rounds as floating-point addition does.
    """
    big = "8388608.0f" if dtype == "float32" else "4503599627370496.0"
    return (
        f"static inline {c} {name}({c} x) {{"
        f" if (!(x > -{big} && x < {big})) return x;"
        f" return x < 0 ? (x - {big}) + {big} : (x + {big}) - {big}; }}"
    )
