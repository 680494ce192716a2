"""Renders the vector functions of float kernels, and joins them with a layer's own C."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import cache

from tinymlaas.compiler.kernels.common.code import Body, Constant, KernelCode, Snippet
from tinymlaas.compiler.kernels.common.library import library_file_paths
from tinymlaas.compiler.kernels.common.templates import render
from tinymlaas.compiler.kernels.common.vectors import SimdSet
from tinymlaas.contract.digest import sha256

CACHE_LINE_FLOATS = 16
THREAD_SHARE_MACS = 250_000  # a thread's part of a layer: several times what it costs to wake one
MIN_THREAD_SHARES = 4  # a layer with fewer is not split
_LONG_ROW_FLOATS = 64
_PLACEHOLDER = "FUNCTION_NAME"
_DIGEST_CHARS = 12


@dataclass(frozen=True)
class Function(Snippet):
    """A C function on single numbers and on vectors, and if `is_wide` also on AVX-512's."""

    is_wide: bool = False

    @property
    def fastest(self) -> str:
        """The C expression for the fastest form that the processor can run."""
        return f"{'WIDE' if self.is_wide else 'VEC'}_KERNEL({self.name})"


def render_function(
    template: str, stem: str, vectors: SimdSet, /, *, wide: bool = False, **values: object
) -> Function:
    """Render a template as a function whose name is `stem` and a digest of its text.

    Layers of the same shape therefore share one function.
    """
    text = render(template, name=_PLACEHOLDER, lanes=vectors.lanes, wide=wide, **values)
    name = f"{stem}_{sha256(text.encode())[-_DIGEST_CHARS:]}"
    return Function(name, text.replace(_PLACEHOLDER, name), wide)


def gains_from_wide(vectors: SimdSet, floats: int) -> bool:
    """Return whether a loop over rows of so many `floats` is faster with AVX-512.

    It is not if the rows are short and begin within cache lines: most vectors then lie in two.
    """
    wide = vectors.widened
    return wide is not None and (floats % wide.lanes == 0 or floats >= _LONG_ROW_FLOATS)


@cache
def widen_header(file: str) -> Snippet:
    """Return a header of the library for AVX-512: with ``wide_`` in place of each ``vec_``."""
    lines = library_file_paths()[file].read_text().splitlines(keepends=True)
    text = "".join(line for line in lines if not line.startswith("#include"))
    return Snippet(f"wide_{file}", text.replace("vec_", "wide_").replace("VEC_", "WIDE_"))


def make_kernel(
    function: str,
    body: Body,
    vectors: SimdSet,
    snippets: Iterable[Snippet | None],
    constants: Iterable[Constant] = (),
    *,
    scratch_floats: int = 0,
    in_place: bool = False,
) -> KernelCode:
    """Return a layer's kernel. Its scratch has room to begin at a cache line."""
    functions = list(filter(None, snippets))
    if vectors.widened and any(isinstance(x, Function) and x.is_wide for x in functions):
        vectors = vectors.widened
        functions.insert(0, widen_header("nn_each_lane_f32.h"))
        constants = (replace(constant, lined=True) for constant in constants)
    return KernelCode(
        function,
        body,
        tuple(constants),
        scratch_bytes=4 * (scratch_floats + CACHE_LINE_FLOATS) if scratch_floats else 0,
        snippets=tuple(functions),
        best_alignment=4 * vectors.lanes,
        in_place=in_place,
        library=(*vectors.library, "nn_vector_f32.h"),
    )
