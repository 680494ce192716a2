"""Estimates a module's flash and RAM from its C source, before gcc runs.

Constants and arena are known. The size of the code is estimated from the length of the source: so
many bytes a character for each kind of core, by least squares over the linked modules of MLPerf
Tiny's four models, the digits, LSTMs and transformers (`benchmarks/estimate.py` shows the remaining
error). The stack grows with the values that nested loops keep: it was 16 to 184 bytes in modules of
dense layers, and 144 to 324 in those with convolutions, whose loops nest deeper.

Float layers are counted apart, by tokens, with what they pull in of the C library; the numbers are
least squares over a dozen networks.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.cycle_bound import min_cycles
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.library import inline_library_files
from tinymlaas.compiler.kernels.soft_float.layers import is_soft_float_kernel
from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.float32 import FloatLayer
from tinymlaas.compiler.layers.strips import StripsLayer
from tinymlaas.contract.device import CapabilityClass, Fpu, Mve
from tinymlaas.contract.module.compiler import Estimate
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import record_of

# A constant table in C, which is data and no code.
_TABLE = re.compile(r"static const [^{;]*\{[^}]*\};")
_COMMENT = re.compile(r"/\*.*?\*/", re.DOTALL)
_LOOP = re.compile(r"( *)(?:for|while|do)\b")
_BSS_BYTES = 8
_MAX_SHALLOW_DEPTH = 3
_INTEGER_STACK = 80  # extra bytes of stack for float layers computed with integer arithmetic


@dataclass(frozen=True)
class _CodeSizeCoefficients:
    """The coefficients that estimate code size and stack use on one kind of core.

    Code takes `base` bytes in every image and `character` bytes for each character of C. Each
    inlined nn_requantize adds `rescale`; where ``int`` has 16 bits, each 32-bit variable adds
    `word`. `floats` replaces `_FPU` on a core without an FPU. `shallow` is the stack size if no
    loop is nested deeper than `_MAX_SHALLOW_DEPTH`, and `deep` otherwise.
    """

    base: int
    character: float
    rescale: int
    shallow: int
    deep: int
    floats: tuple[int, float, int, int]
    word: int = 0


# Bytes of float code, in this order: in every image, for each token of C, once if any
# `_MATH_FUNCTION` is called, and for each such function.
_FPU = (740, 0.6, 0, 420)
_SOFT_THUMB2 = (1780, 0.81, 420, 470)
# Functions of the C library that kernels call directly, with the bytes that newlib's take: of flash
# on a Cortex-M4, of flash on an M0, and of stack. Those of one row share most of their code.
_LIBRARY_FUNCTIONS = (
    (re.compile(r"\b(sin|cos|tan)f\("), 4150, 4900, 400),
    (re.compile(r"\bpowf\("), 2500, 3100, 0),
    (re.compile(r"\b(sinh|cosh)f\("), 1700, 2200, 0),
    (re.compile(r"\blogf\("), 750, 1100, 0),
    (re.compile(r"\b(asin|acos)f\("), 850, 1100, 0),
    (re.compile(r"\batanf\("), 450, 600, 0),
    (re.compile(r"\bfmodf\("), 550, 550, 0),
)
_UNCALLED = 500  # bytes of the C library that a module saves if it only converts floats

# The arguments are `base`, `character`, `rescale`, `shallow`, `deep` and `floats`.
_AVR = _CodeSizeCoefficients(0, 0.4, 110, 110, 230, (1080, 1.84, 950, 110), word=9)
_MSP430 = _CodeSizeCoefficients(0, 0.48, 115, 110, 230, (1600, 1.72, 470, 440), word=21)
_THUMB1 = _CodeSizeCoefficients(590, 0.21, 250, 110, 230, (2400, 0.76, 1900, 440))
_THUMB2 = _CodeSizeCoefficients(800, 0.21, 130, 90, 175, _SOFT_THUMB2)
_DSP = _CodeSizeCoefficients(700, 0.158, 140, 90, 175, _SOFT_THUMB2)
_MVE = _CodeSizeCoefficients(770, 0.172, 50, 125, 280, _SOFT_THUMB2)
_RISCV = _CodeSizeCoefficients(590, 0.265, 85, 64, 190, (2880, 0.83, 2680, 640))
_FAMILIES = {
    CoreFamily.AVR: _AVR,
    CoreFamily.MSP430: _MSP430,
    CoreFamily.RV32: _RISCV,
    CoreFamily.XTENSA: _RISCV,
}

_NO_CODE = re.compile(r"^\S.*\n|^.*NN_FORGET.*\n", re.MULTILINE)  # heads, and a loop's calls
_MATH_FUNCTION = re.compile(r"\bnn_(exp|logistic|tanh|erf)")
# A kernel's `#if` branch holds assembly, and its `#else` branch the same in plain C.
_ASSEMBLY = re.compile(r"#if.*?#else", re.DOTALL)
_ALTERNATIVE = re.compile(r"^#else.*?^#endif", re.DOTALL | re.MULTILINE)
# What nn_compiler.h has for a firmware's flags; with ours it gives no code.
_FOR_FLAGS = re.compile(r"#if defined\(__has_attribute\).*?NN_COPY __builtin_memcpy", re.DOTALL)
_DIRECTIVE = re.compile(r"^(#|typedef ).*\n", re.MULTILINE)
_HELPER = re.compile(r"^TK_INLINE \w+_t tk_.*?^}", re.DOTALL | re.MULTILINE)  # a few instructions
_UNROLLED = re.compile(r"TK_UNROLL\((\d+)\)")
_NEXT_INSTRUCTION = re.compile(r'"\s+"')  # of assembly; it counts as four characters
_UNROLLED_COPY_CHARS = 60  # characters for each copy of an unrolled loop's body
_CALL_CHARS = 85  # characters of a layer's call in the entry


def sizes(built: BuiltModule, target: CapabilityClass) -> Estimate:
    """Return the flash and RAM of a module.

    An AVR copies some constants from flash into RAM.
    """
    constants = built.weight_bytes
    arena = built.layout.size
    live = built.module.live_steps()
    core = record_of(target.core)
    coefficients = _coefficients_for_target(target)
    # Collect the C of float and of integer layers. A kernel with `code_bytes` states its own size.
    float_codes = [c for _, step, c in live if _is_float(step.layer)]
    float_source = _source_without_comments([c for c in float_codes if c.code_bytes is None])
    integer_codes = [c for _, step, c in live if not _is_float(step.layer)]
    library, _ = inline_library_files(name for c in integer_codes for name in c.library)
    kernel_source = _approximate_preprocessed(_source_without_comments(integer_codes))
    integer_source = kernel_source + _COMMENT.sub("", _TABLE.sub("", _FOR_FLAGS.sub("", library)))
    # Integer code is estimated from its characters.
    code_bytes = coefficients.character * (len(integer_source) + _CALL_CHARS * len(integer_codes))
    code_bytes += coefficients.rescale * kernel_source.count(
        "nn_requantize("
    ) + coefficients.word * integer_source.count("int32_t")
    # Float code is estimated from its tokens, with the parts of the C library that it links.
    has_fpu = target.fpu is not Fpu.NONE or target.core.hosted
    base, per_token, shared_math, per_function = _FPU if has_fpu else coefficients.floats
    base_without_library = (
        max(base - _UNCALLED, coefficients.base) if "float" in integer_source else coefficients.base
    )
    links_library = any(c.library or not is_soft_float_kernel(c) for c in float_codes)
    code_bytes += base if links_library else base_without_library
    code_bytes += sum(c.code_bytes or 0 for c in float_codes)
    code_bytes += per_token * len(
        re.findall(r"\w+|\S", _NO_CODE.sub("", _ASSEMBLY.sub("", float_source)))
    )
    math_functions = len(set(_MATH_FUNCTION.findall(float_source)))
    code_bytes += (shared_math if math_functions else 0) + per_function * math_functions
    # The stack is estimated from how deeply loops nest.
    stack = (
        coefficients.deep
        if _max_loop_depth(integer_source + float_source) > _MAX_SHALLOW_DEPTH
        else coefficients.shallow
    )
    if any(map(is_soft_float_kernel, float_codes)):
        stack += _INTEGER_STACK
    for call, fpu_bytes, soft_bytes, stack_bytes in _LIBRARY_FUNCTIONS:
        if call.search(kernel_source + float_source):
            code_bytes += fpu_bytes if has_fpu else soft_bytes
            stack += stack_bytes
    ram_constant_bytes = built.ram_const_bytes if core.family is CoreFamily.AVR else 0
    return Estimate(
        flash_bytes=constants + round(code_bytes),
        ram_bytes=arena + ram_constant_bytes + _BSS_BYTES + stack,
        flash_at_least=constants,
        ram_at_least=arena + ram_constant_bytes,
        cycles_at_least=min_cycles(built.module, target),
    )


def _coefficients_for_target(target: CapabilityClass) -> _CodeSizeCoefficients:
    core = record_of(target.core)
    if target.mve is not Mve.NONE:
        return _MVE
    # The keys are the versions of Arm's Thumb instruction set.
    thumb = {1: _THUMB1, 2: _DSP if target.dsp else _THUMB2}
    return _FAMILIES.get(core.family) or thumb.get(core.thumb, _DSP)


def _is_float(layer: Layer) -> bool:
    if isinstance(layer, StripsLayer):
        return all(_is_float(step.layer) for step in layer.steps)
    return isinstance(layer, FloatLayer)


def _source_without_comments(codes: Sequence[KernelCode]) -> str:
    snippets = {snippet.name: snippet.text for code in codes for snippet in code.snippets}
    source = "\n".join((*snippets.values(), *(code.source() for code in codes)))
    return _COMMENT.sub("", _TABLE.sub("", source))


def _approximate_preprocessed(source: str) -> str:
    """Return kernel source as gcc sees it: ``#else`` branches removed and loops unrolled."""
    source = _NEXT_INSTRUCTION.sub("    ", _DIRECTIVE.sub("", _ALTERNATIVE.sub("", source)))
    return _UNROLLED.sub(
        lambda match: ";" * _UNROLLED_COPY_CHARS * int(match[1]), _HELPER.sub("", source)
    )


def _max_loop_depth(source: str) -> int:
    """Return the maximum loop nesting depth of generated C, judged by its indentation."""
    deepest = 0
    open_loop_indents = list[int]()
    for line in source.splitlines():
        indent = len(line) - len(line.lstrip())
        while line.strip() and open_loop_indents and indent <= open_loop_indents[-1]:
            open_loop_indents.pop()
        if _LOOP.match(line):
            open_loop_indents.append(indent)
            deepest = max(deepest, len(open_loop_indents))
    return deepest
