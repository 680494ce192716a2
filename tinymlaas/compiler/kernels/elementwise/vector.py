"""The SIMD kernel of an int8 ADD.

If factors are found that give TFLite's result for all inputs, the ADD is one *weighted sum*:
``(first * x + second * y + offset) >> shift``.
"""

from __future__ import annotations

from functools import partial

from tinymlaas.compiler.kernels.common.any_weights import with_general_kernel
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import UNSUITED_SCALES, KernelContext
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.kernels.common.vectors import simd_set_of
from tinymlaas.compiler.kernels.elementwise.generic import add_s8
from tinymlaas.compiler.kernels.elementwise.specialised import has_typical_multipliers
from tinymlaas.compiler.layers import AddLayer
from tinymlaas.compiler.packers.int8_elements import (
    WEIGHTED_SUM,
    pack_weighted_sum,
    weighted_sum_factors,
)


def add(layer: AddLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return an ADD. That of an updatable module is a weighted sum, or else the generic kernel."""
    vectors = simd_set_of(context)
    # It needs a vector type in C, which 1 lane denies, and at least one whole vector of elements.
    if not 1 < vectors.lanes <= layer.size:
        return None
    write = partial(
        render_body, "elementwise/vector_add_s8.c.j2", name=function, lanes=vectors.lanes
    )
    if not context.updatable:
        if not has_typical_multipliers(layer):
            return context.decline(UNSUITED_SCALES)
        source = write(layer=layer, weighted=weighted_sum_factors(layer), numbers=())
        return KernelCode(function, source, in_place=True, library=vectors.library)
    # The factors are C variables, which are read from the constants at run time.
    source = write(layer=layer, weighted={n: n for n in WEIGHTED_SUM}, numbers=WEIGHTED_SUM)
    constants = packed_constants(function, pack_weighted_sum, layer, context)
    code = KernelCode(function, source, constants, in_place=True, library=vectors.library)
    # This flag is set if the layer's scales have no exact weighted sum.
    general = f"{function}_numbers[{WEIGHTED_SUM.index('general')}]"
    return with_general_kernel(code, layer, add_s8, general, context)
