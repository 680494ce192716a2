"""The C text of one layer (`KernelCode`), and the pieces that it is written with.

Such constants of an updatable module as were trained lie in one replaceable *block*.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from math import isfinite, isnan

from tinymlaas.compiler.layers.tiers import Tier
from tinymlaas.models.arrays import Array

_INTEGERS = [f"{sign}int{bits}" for sign in ("", "u") for bits in (8, 16, 32, 64)]
C_TYPES = {"bool": "uint8_t", "float32": "float", "float64": "double"}
C_TYPES |= {name: f"{name}_t" for name in _INTEGERS}
_PER_LINE = 20  # values in a line of a C array; a third as many if they have 32 bits or more
# The last parameter of a C function that reads the block of constants.
BLOCK_PARAMETER = ", const uint8_t *restrict constants"


@dataclass(frozen=True, eq=False)
class Packing:
    """Says that a constant is the array `key` that `packer` makes of `layer`.

    `parameters` are the packer's, as JSON.
    """

    layer: object
    packer: str
    parameters: str
    key: str


@dataclass(frozen=True, eq=False)
class Constant:
    """A read-only C array: ``static const <ctype> <name>[<data.size>]``.

    In an updatable module it either has a `packing` or is `fixed`.

    Attributes:
        name: The array's name in C.
        data: Its elements.
        far: Whether it stays in an AVR's flash, and is read through pointers to ``NN_FLASH``.
        lined: Whether it begins at a cache line, where the kernel's header asks for that
            (``NN_LINED``).
        paired: Whether it is read two words at a time. It is then aligned to 8 bytes, so that no
            pair straddles two lines of the flash.
        alignment: Its alignment in bytes.
        packing: How it is made from a layer, if it lies in an updatable module's block of
            constants.
        fixed: Whether the architecture alone decides it, so that it is a part of the code.
    """

    name: str
    data: Array
    far: bool = False
    lined: bool = False
    paired: bool = False
    alignment: int = 4
    packing: Packing | None = None
    fixed: bool = False

    @property
    def ctype(self) -> str:
        """The C type of an element."""
        return C_TYPES[str(self.data.dtype)]


@dataclass(frozen=True)
class Snippet:
    """C text that the kernels of several layers share. A module holds each `name` once."""

    name: str
    text: str


@dataclass(frozen=True)
class Body:
    """The `statements` of a layer's function, and the `helpers` that are defined before it.

    Its parameters are ``in`` (``in2``, ``in3`` …), ``out`` (likewise) and ``scratch``.
    The tensors are pointers to ``int8_t``, unless `parameters` declares them otherwise.
    """

    statements: str = ""
    inputs: int = 1
    outputs: int = 1
    helpers: str = ""
    parameters: tuple[str, ...] = ()


@dataclass(frozen=True, eq=False)
class KernelCode:
    """The generated C11 of one layer: a static function and its dependencies.

    Before the function the module needs the `includes`, the `library`, the `snippets` and the
    `constants`. All names begin with the caller's prefix, except those of the snippets.

    Attributes:
        function: The function's name.
        body: Its statements and helpers.
        constants: The read-only arrays that it reads.
        scratch_bytes: The size of ``scratch``, which must be aligned to 16 bytes.
        includes: The headers that it needs, such as ``<stdint.h>``.
        snippets: The shared C that it needs, in this order.
        alignment: The bytes to which ``in`` and ``out`` must be aligned.
        best_alignment: The bytes to which they should be aligned, if that is faster.
        in_place: Whether ``out`` may be the very buffer of an input. Otherwise they must not
            overlap.
        preserved: The positions of the inputs that ``out`` must not overlap, even with `in_place`.
        fetched: The positions of constant inputs that the kernel holds itself. It is passed null
            for them.
        library: The files of the kernel library that it needs.
        external: The functions that it calls in other files.
        ticks: If not 0, the function takes a last parameter ``tick``, and must be called with each
            value from 0 to ``ticks - 1`` in turn.
        code_bytes: Estimated flash for the code. If None, it is estimated from the length of the C
            source.
        tier: The group of about equally fast kernels that it belongs to.
        notes: Remarks for the user.
        why_scalar: Why a large layer has no SIMD kernel, in a module whose other layers may.
    """

    function: str
    body: Body
    constants: tuple[Constant, ...] = ()
    scratch_bytes: int = 0
    includes: tuple[str, ...] = ("<stdint.h>",)
    snippets: tuple[Snippet, ...] = ()
    alignment: int = 4
    best_alignment: int = 1
    in_place: bool = False
    preserved: tuple[int, ...] = ()
    fetched: tuple[int, ...] = ()
    library: tuple[str, ...] = ()
    external: tuple[str, ...] = ()
    ticks: int = 0
    code_bytes: int | None = None
    tier: Tier = Tier.GENERIC
    notes: tuple[str, ...] = ()
    why_scalar: str = ""

    @property
    def constant_bytes(self) -> int:
        """The size of the layer's weights and other constants."""
        return sum(constant.data.nbytes for constant in self.constants)

    def source(self, qualifiers: str = "static") -> str:
        """Return the C of the helpers and of the function, whose head begins with `qualifiers`.

        If it reads a block of constants, a macro makes every call pass on the caller's block.
        """
        sources, targets = parameter_names(self.body.inputs, self.body.outputs)
        byte_pointers = [f"const int8_t *{n}" for n in sources] + [f"int8_t *{n}" for n in targets]
        pointers = ", ".join([*(self.body.parameters or byte_pointers), "uint8_t *scratch"])
        tick = ", uint32_t tick" if self.ticks else ""
        head = f"{qualifiers} void {self.function}({pointers}{tick}"
        if not any(constant.packing for constant in self.constants):
            return f"{self.body.helpers}{head}) {{\n{self.body.statements}}}\n"
        return (
            f"{self.body.helpers}{head}{BLOCK_PARAMETER}) {{\n"
            f"  (void)constants;\n{self.body.statements}}}\n"
            f"{block_macro(self.function)}"
        )


def block_macro(function: str) -> str:
    """Return the macro with which each later call of `function` passes on ``constants``."""
    return f"#define {function}(...) {function}(__VA_ARGS__, constants)\n"


def define_c_array(array: Constant, alignment: int = 4) -> str:
    """Return the C definition of a constant array, by default aligned for 32-bit loads."""
    values = _literals(array.data.reshape(-1)) or ["0"]
    per_line = _PER_LINE if array.data.dtype.itemsize < 4 else _PER_LINE // 3
    body = ",\n".join(",".join(values[i : i + per_line]) for i in range(0, len(values), per_line))
    alignment = max(alignment, array.alignment, 8 * array.paired)
    aligned = "" if array.data.dtype.itemsize >= alignment else f"_Alignas({alignment}) "
    aligned = "NN_FLASH " if array.far else "NN_LINED " if array.lined else aligned
    return f"static const {aligned}{array.ctype} {array.name}[{len(values)}] = {{\n{body}}};\n"


def _literals(data: Array) -> list[str]:
    """Return the C literal of each element of the flat array `data`."""
    if data.dtype.kind == "f":
        return [float_literal(value, "f" if data.itemsize == 4 else "") for value in data.tolist()]
    if data.itemsize < 4:
        return list(map(str, (data.view("u1") if data.dtype == bool else data).tolist()))
    kind = str(data.dtype).upper()
    # C has no literal for a signed type's minimum, so that is written as a macro.
    least = -(1 << 8 * data.itemsize - 1)
    form = "{}" if data.itemsize == 4 else f"{kind}_C({{}})"
    return [f"{kind}_MIN" if value == least else form.format(value) for value in data.tolist()]


def float_literal(value: float, suffix: str = "f") -> str:
    """Return `value` as a C literal of type float, or without `suffix` of type double."""
    if hasattr(value, "expression"):  # an updatable module reads it at run time
        return str(value)
    if not isfinite(value):
        return "NAN" if isnan(value) else "INFINITY" if value > 0 else "-INFINITY"
    text = f"{value:.9g}" if suffix else repr(value)  # digits enough to name one number
    return f"{text}{'' if '.' in text or 'e' in text else '.0'}{suffix}"


def braces(*values: object) -> str:
    """Return a C initialiser list."""
    return "{" + ", ".join(str(value) for value in values) + "}"


def signed_name(number: int) -> str:
    """Return `number` as a part of a C name: ``m5`` for −5."""
    return f"{'m' if number < 0 else ''}{abs(number)}"


def body_of(lines: Sequence[str], inputs: int = 1, outputs: int = 1) -> Body:
    """Return a C function body made of `lines`, with a ``(void)`` cast for each
    unused parameter.
    """
    sources, targets = parameter_names(inputs, outputs)
    words = re.findall(r"\w+", " ".join(lines))
    unused = [f"(void){n};" for n in (*sources, *targets, "scratch") if n not in words]
    return Body("".join(f"  {line}\n" for line in (*unused, *lines)), inputs, outputs)


def library_call(name: str, kernel: str, body: Sequence[str], **arrays: Array) -> KernelCode:
    """Return a function that calls the library's `kernel`; its constants are ``<name>_<array>``."""
    constants = tuple(Constant(f"{name}_{key}", data) for key, data in arrays.items())
    return KernelCode(name, body_of(body), constants, library=(f"{kernel}.c",))


def parameter_names(inputs: int, outputs: int) -> tuple[list[str], list[str]]:
    """Return the names of a kernel function's C input and output parameters (``in``,
    ``in2``, …).
    """
    first = [f"in{i + 1}" if i else "in" for i in range(inputs)]
    second = [f"out{i + 1}" if i else "out" for i in range(outputs)]
    return first, second
