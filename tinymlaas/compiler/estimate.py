"""Estimates a module's flash and RAM from its C source, before gcc runs.

Constants and arena are known. The size of the code is estimated from the length of the source: so
many bytes a character for each kind of core, by least squares over the linked modules of MLPerf
Tiny's four models and of the digits (`benchmarks/estimate.py` shows the remaining error). The stack
grows with the values that nested loops keep: it was 16 to 184 bytes in modules of dense layers, and
144 to 324 in those with convolutions, whose loops nest deeper.

Float layers are counted apart, by tokens, with what they pull in of the C library; the numbers are
least squares over ten networks.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from math import prod

from tinymlaas.compiler.build import Built
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.library import portable
from tinymlaas.compiler.kernels.tables.cycles import cycles_of
from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.float32 import FloatLayer
from tinymlaas.compiler.layers.strips import StripsLayer
from tinymlaas.contract.compiler import Estimate
from tinymlaas.contract.device import CapabilityClass, Fpu, Mve
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import record_of

_TABLE = re.compile(r"static const [^{;]*\{[^}]*\};")
_COMMENT = re.compile(r"/\*.*?\*/", re.DOTALL)
_LOOP = re.compile(r"( *)(?:for|while|do)\b")
_BSS = 8
_SHALLOW = 3


@dataclass(frozen=True)
class _Code:
    """Bytes of code: `base` for every image, and `character` for each character of C.

    `shallow` is the stack if no loop is nested deeper than `_SHALLOW`, `deep` if one is.
    """

    base: int
    character: float
    shallow: int
    deep: int


_THUMB1 = _Code(0, 0.21, 110, 230)
_THUMB2 = _Code(700, 0.156, 90, 175)
_MVE = _Code(800, 0.183, 125, 280)
_RISCV = _Code(0, 0.27, 64, 190)

# Bytes of float code: for every image, for each token, for the first of `_CURVES`, and for each.
_FPU = (730, 0.71, 200, 330)
_SOFT_THUMB2 = (1780, 0.9, 600, 330)
_SOFT = {_THUMB1: (2950, 1.15, 1500, 280), _RISCV: (3430, 1.22, 1950, 500)}
_CURVES = re.compile(r"\bnn_(exp|logistic|tanh|erf|gelu)")
_ASSEMBLY = re.compile(r"#if.*?#else", re.DOTALL)
_ALTERNATIVE = re.compile(r"^#else.*?^#endif", re.DOTALL | re.MULTILINE)
_DIRECTIVE = re.compile(r"^(#|typedef ).*\n", re.MULTILINE)
_HELPER = re.compile(r"^TK_INLINE \w+_t tk_.*?^}", re.DOTALL | re.MULTILINE)  # a few instructions
_UNROLLED = re.compile(r"TK_UNROLL\((\d+)\)")
_NEXT_INSTRUCTION = re.compile(r'"\s+"')  # of assembly; it counts as four characters
_TURN = 60  # characters for each copy of an unrolled loop's body
_CALL = 85  # characters of a layer's call in the entry


def sizes(built: Built, target: CapabilityClass) -> Estimate:
    """Return the flash and RAM of a module.

    An AVR copies some constants from flash into RAM.
    """
    constants, arena, live = built.weight_bytes, built.layout.size, built.module.live()
    core = record_of(target.core)
    scalar = _RISCV if core.family is CoreFamily.RV32 else _THUMB1 if core.thumb == 1 else _THUMB2
    code = scalar if target.mve is Mve.NONE else _MVE
    floats = _text([c for _, step, c in live if _is_float(step.layer)])
    others = [c for _, step, c in live if not _is_float(step.layer)]
    library, _ = portable(name for c in others for name in c.library)
    plain = _as_compiled(_text(others)) + _COMMENT.sub("", _TABLE.sub("", library))
    text = code.character * (len(plain) + _CALL * len(others))
    soft = _SOFT.get(_THUMB1 if core.small else code, _SOFT_THUMB2)
    hard = target.fpu is not Fpu.NONE or target.core.hosted
    base, token, first, each = _FPU if hard else soft
    text += base if floats or "float" in plain else code.base
    text += token * len(re.findall(r"\w+|\S", _ASSEMBLY.sub("", floats)))
    curves = len(set(_CURVES.findall(floats)))
    text += first * bool(curves) + each * curves
    stack = code.deep if _nesting(plain + floats) > _SHALLOW else code.shallow
    in_ram = built.near_bytes if core.family is CoreFamily.AVR else 0
    return Estimate(
        flash_bytes=constants + round(text),
        ram_bytes=arena + in_ram + _BSS + stack,
        flash_at_least=constants,
        ram_at_least=arena + in_ram,
    )


def cycles(built: Built, target: CapabilityClass) -> int:
    """Return roughly the cycles of a module with fast kernels, from its layers' shapes alone.

    This is for ranking networks. It knows neither the board's flash nor the cost of strips.
    """
    values, total = built.program.values, 0.0
    for _, whole, _ in built.module.live():
        for step in whole.layer.steps if isinstance(whole.layer, StripsLayer) else (whole,):
            elements = max(prod(values[n].shape) for n in (*step.inputs, *step.outputs))
            total += cycles_of(step.layer, elements, target)
    return round(total)


def _is_float(layer: Layer) -> bool:
    if isinstance(layer, StripsLayer):
        return all(_is_float(step.layer) for step in layer.steps)
    return isinstance(layer, FloatLayer)


def _text(codes: Sequence[KernelCode]) -> str:
    snippets = {snippet.name: snippet.text for code in codes for snippet in code.snippets}
    whole = "\n".join((*snippets.values(), *(code.source() for code in codes)))
    return _COMMENT.sub("", _TABLE.sub("", whole))


def _as_compiled(source: str) -> str:
    """Return integer kernels without their alternatives for other compilers, and unrolled."""
    source = _NEXT_INSTRUCTION.sub("    ", _DIRECTIVE.sub("", _ALTERNATIVE.sub("", source)))
    return _UNROLLED.sub(lambda found: ";" * _TURN * int(found[1]), _HELPER.sub("", source))


def _nesting(source: str) -> int:
    """Return how deep loops are nested at most, as the generated C is indented."""
    deepest, around = 0, list[int]()
    for line in source.splitlines():
        indent = len(line) - len(line.lstrip())
        while line.strip() and around and indent <= around[-1]:
            around.pop()
        if _LOOP.match(line):
            around.append(indent)
            deepest = max(deepest, len(around))
    return deepest
