"""Writes the reference page of operators: which ones each compiler supports, by element type."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from tinymlaas.contract.compiler_names import NATIVE
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.tensors import DType
from tinymlaas.workers.compilers.native.plugin import operators_without_tvm
from tinymlaas.workers.compilers.registry import discover

_TITLES = {ModelFormat.TFLITE: "TFLite", ModelFormat.ONNX: "ONNX"}
_HEAD = """\
# Operators

Each cell lists the element types in which a compiler takes the operator.
The element type is that of the operator's first input that is not a constant.
An ONNX operator between DequantizeLinear and QuantizeLinear has the type of their integers.

**Bold** types are bit-exact: the module computes what TensorFlow Lite Micro computes.
A module of such a type that differs in one bit is a failure.
All other types are compared with the reference within a tolerance.
So are models that TensorFlow Lite Micro cannot run, as where float32 is quantised to uint8.

*Italic* types need TVM (the extra `tvm`), which compiles them into the module of `native`.
On constants and shapes alone, an operator is usually computed beforehand, and needs no TVM.
TVM is also needed for [some forms of other operators](compilers.md#operators-without-a-kernel).

A compiler may refuse some options of an operator.
It then says so before it compiles anything, and names the operator's place in the model.
The [node tests](onnx-node-tests.md) show which ONNX operators are proven.
"""

Cells = dict[str, dict[str, list[str]]]


def cells(compilers: Sequence[CompilerDescription], format: ModelFormat) -> Cells:
    """Return operator → compiler → element types, bold if exact and italic if they need TVM."""
    found: Cells = defaultdict(lambda: defaultdict(list))
    order = list(DType)
    for compiler in compilers:
        supports = [support for support in compiler.operators if support.format == format]
        for support in sorted(supports, key=lambda each: order.index(each.dtype)):
            shown = f"**{support.dtype}**" if support.exact else str(support.dtype)
            own = operators_without_tvm(format, support.dtype)
            for operator in support.operators:
                needs_tvm = compiler.name == NATIVE and operator not in own
                found[operator][compiler.name].append(f"*{shown}*" if needs_tvm else shown)
    return found


def page() -> str:
    """Return the page, from what the installed compilers say of themselves."""
    compilers = [compiler.describe() for _, compiler in sorted(discover().compilers.items())]
    text = _HEAD
    for format, title in _TITLES.items():
        found = cells(compilers, format)
        names = [c.name for c in compilers if any(c.name in row for row in found.values())]
        text += f"\n## {title}\n\n| operator | {' | '.join(names)} |\n"
        text += "| --- |" + " --- |" * len(names) + "\n"
        for operator in sorted(found, key=str.lower):
            row = (" ".join(found[operator].get(name, ["–"])) for name in names)
            text += f"| {operator} | {' | '.join(row)} |\n"
    return text
