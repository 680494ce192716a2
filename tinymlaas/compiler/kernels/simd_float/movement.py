"""Writes vector kernels that copy and transpose elements of four bytes."""

from __future__ import annotations

from collections.abc import Sequence

from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet, body_of, parameter_names
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.vectors import SimdSet, simd_set_of
from tinymlaas.compiler.kernels.simd_float.functions import make_kernel, render_function
from tinymlaas.compiler.layers import MoveLayer
from tinymlaas.compiler.strides import merge

_MIN_ELEMENTS = 256  # fewer take a few nanoseconds in any case
_MAX_REGIONS = 16


def kernel(layer: MoveLayer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel; None for other elements, for a fill, and for few or scattered elements."""
    is_suited = layer.itemsize == 4 and layer.fill is None and layer.size >= _MIN_ELEMENTS
    if not is_suited or len(layer.regions) > _MAX_REGIONS:
        return None
    vectors = simd_set_of(context)
    inputs, _ = parameter_names(len(layer.regions), 1)
    snippets = []
    calls = []
    for region in layer.regions:
        snippet = render_copy(vectors, region.counts, region.source_strides, region.target_strides)
        source = f"(const float *){inputs[region.source]} + {region.source_offset}"
        calls.append(
            f"VEC_KERNEL({snippet.name})({source}, (float *)out + {region.target_offset});"
        )
        snippets.append(snippet)
    return make_kernel(function, body_of(calls, inputs=len(inputs)), vectors, snippets)


def render_copy(
    vectors: SimdSet, counts: Sequence[int], reads: Sequence[int], writes: Sequence[int]
) -> Snippet:
    """Return the C function of a strided copy.

    It moves whole vectors if one axis is contiguous on both sides. It transposes squares of vectors
    if one axis is contiguous in the source and another in the target.
    """
    counts, (reads, writes) = merge(counts, reads, writes)
    loops = list(zip(counts, reads, writes, strict=True))
    read_along = next((loop for loop in loops if loop[1] == 1), None)
    written_along = next((loop for loop in loops if loop[2] == 1), None)
    if read_along is None or written_along is None:
        read_along = written_along = None
    outer = [loop for loop in loops if loop is not read_along and loop is not written_along]
    return render_function(
        "simd_float/copy.c.j2",
        "copy",
        vectors,
        all_loops=loops,
        outer_loops=outer,
        read_along=read_along,
        written_along=written_along,
    )
