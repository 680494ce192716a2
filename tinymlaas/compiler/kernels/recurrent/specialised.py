"""LSTM of int8, with its sizes as constants, and unless the module is updatable its scales.

Each step copies the input and the hidden state into scratch, in the form that the core multiplies
fastest. Weights lie in the order in which they are read.

The two *sides* are the weights for the input and those for the hidden state. The form ``pairs`` is
for Arm's dual MAC, where a weight of −128 may *wrap* and must then be *corrected*; see
`packers.weight_pairs`. The form ``vectors`` is for Helium, and the other two are for plain C.

In the form ``unsigned``, weights and inputs have 128 added, for cores that load signed bytes
slowly.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from itertools import accumulate

from tinymlaas.compiler.kernels.common.any_weights import with_general_kernel
from tinymlaas.compiler.kernels.common.code import C_TYPES, Constant, KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.masked_fields import RuntimeNumber
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.rescale import requant
from tinymlaas.compiler.kernels.common.snippets import dsp_snippets
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.layers import LstmLayer
from tinymlaas.compiler.packers import int8_lstm, weight_pairs
from tinymlaas.compiler.packers.int8_lstm import (
    GATES,
    LANES,
    NUMBERS,
    VECTOR_BYTES,
    Form,
    GateWeights,
)
from tinymlaas.contract.tensors import DType

_MIN_REGISTERS = 8
_TEMPLATES = {
    "pairs": "recurrent/lstm_pairs_s8.c.j2",
    "vectors": "recurrent/lstm_mve_s8.c.j2",
    "signed": "recurrent/lstm_plain_s8.c.j2",
    "unsigned": "recurrent/lstm_plain_s8.c.j2",
}


def lstm(layer: LstmLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the specialised int8 LSTM kernel; None for int16, small cores and extreme scales."""
    if (
        context.saves_flash
        or layer.dtype is not DType.INT8
        or context.isa.registers < _MIN_REGISTERS
    ):
        return None
    if not context.updatable and not int8_lstm.has_usual_scales(layer):
        return None
    sides = int8_lstm.sides_of(layer)
    form = _choose_form(sides, context)
    corrected = [not context.updatable and bool(int8_lstm.find_wrapped(s).any()) for s in sides]
    arrays = int8_lstm.lay_out(sides, form, corrected)
    constants = tuple(Constant(f"{function}_{key}", array) for key, array in arrays.items())
    addresses = {key: f"{function}_{key}" for key in arrays}
    numbers = dict[str, object]()
    if context.updatable:
        constants = packed_constants(function, int8_lstm.pack_lstm, layer, context, form=form)
        # Here the biases and the weights share one array of words, with the biases first.
        start = arrays["bias"].size if "bias" in arrays else 0
        ctype = str(arrays["weights"].dtype)
        addresses = {
            "bias": f"(const int32_t *){function}_weights",
            "weights": f"(const {C_TYPES[ctype]} *)({function}_weights + {start})",
        }
        numbers = {name: RuntimeNumber(f"numbers[{index}]") for index, name in enumerate(NUMBERS)}
        # The index at which the gates' scales begin in ``numbers``, and the length of that array.
        numbers |= {"gates": len(NUMBERS), "count": constants[0].data.size}
    code = render_kernel(
        _TEMPLATES[form],
        layer,
        function,
        sides=sides,
        corrected=corrected,
        unsigned=form == "unsigned",
        numbers=numbers,
        weights=addresses["weights"],
        bias=addresses.get("bias"),
    )
    pairs = dsp_snippets() if form == "pairs" else ()
    code = replace(
        code,
        constants=constants,
        snippets=(*pairs, *requant.snippets(True, context.isa), *code.snippets),
        scratch_bytes=_count_scratch_bytes(sides, form),
        includes=requant.HELIUM if form == "vectors" else code.includes,
    )
    if not numbers:
        return code
    # The first of the numbers is a flag: the weights do not suit this kernel.
    generic = partial(_write_generic_kernel, function)
    return with_general_kernel(code, layer, generic, f"*{function}_numbers", context)


def _choose_form(sides: list[GateWeights], context: KernelContext) -> Form:
    """Return the layout of the weights that suits the core and, unless updatable, the weights."""

    def suits_pairs(side: GateWeights) -> bool:
        wrapped = weight_pairs.is_mostly_wrapped(int8_lstm.find_wrapped(side))
        # Sums of pairs are 2^8 times as large.
        return side.has_spare_bits(8) and not wrapped

    if context.isa.family is Family.MVE:
        return "vectors"
    if context.updatable:
        pairs = max(side.taps for side in sides) <= weight_pairs.MAX_WHOLE_TAPS
    else:
        pairs = all(map(suits_pairs, sides))
    if context.isa.family is Family.DSP and pairs:
        return "pairs"
    return "signed" if context.isa.signed_loads else "unsigned"


def _count_scratch_bytes(sides: list[GateWeights], form: Form) -> int:
    """Return the bytes for the copied inputs, and for pairs and vectors the gates' sums."""
    taps = [side.taps for side in sides]
    if form == "pairs":
        # An int16 for each gate of each unit, and the longer side's inputs as int16.
        return 2 * GATES * taps[1] + 2 * round_up(max(taps), 4)
    if form == "vectors":
        # For both sides, a vector of int32 for each gate, and the inputs in whole vectors.
        return 2 * 4 * GATES * LANES + sum(round_up(tap_count, VECTOR_BYTES) for tap_count in taps)
    return sum(taps) if form == "unsigned" else 0


def _write_generic_kernel(
    function: str, masked: LstmLayer, name: str, context: KernelContext
) -> KernelCode:
    """Return the generic kernel, with its arrays where `pack_lstm` has them in the general form."""
    code = render_kernel("recurrent/lstm_call.c.j2", masked, name)
    by_path = {constant.data.path: constant for constant in code.constants}  # type: ignore[attr-defined]
    arrays = [by_path[path] for path in int8_lstm.GENERAL_FORM]
    starts = accumulate((array.data.size * array.data.itemsize for array in arrays), initial=0)
    pointers = "".join(
        f"  const {array.ctype} *const {array.name} = "
        f"(const void *)((const int8_t *){function}_weights + {start});\n"
        for array, start in zip(arrays, starts, strict=False)
    )
    body = replace(code.body, statements=pointers + code.body.statements)
    return replace(code, body=body, constants=())
