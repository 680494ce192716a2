"""Renders the vector functions of float kernels, and joins them with a layer's own C."""

from __future__ import annotations

from collections.abc import Iterable

from tinymlaas.compiler.kernels.common.code import Body, Constant, KernelCode, Snippet
from tinymlaas.compiler.kernels.common.templates import render
from tinymlaas.compiler.kernels.common.vectors import SimdSet
from tinymlaas.contract.digest import sha256

CACHE_LINE_FLOATS = 16
THREAD_SHARE_MACS = 250_000  # a thread's part of a layer: several times what it costs to wake one
MIN_THREAD_SHARES = 4  # a layer with fewer is not split
_PLACEHOLDER = "FUNCTION_NAME"
_DIGEST_CHARS = 12


def render_function(template: str, stem: str, vectors: SimdSet, /, **values: object) -> Snippet:
    """Render a template as a function whose name is `stem` and a digest of its text.

    Layers of the same shape therefore share one function.
    """
    text = render(template, name=_PLACEHOLDER, lanes=vectors.lanes, **values)
    name = f"{stem}_{sha256(text.encode())[-_DIGEST_CHARS:]}"
    return Snippet(name, text.replace(_PLACEHOLDER, name))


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
    return KernelCode(
        function,
        body,
        tuple(constants),
        scratch_bytes=4 * (scratch_floats + CACHE_LINE_FLOATS) if scratch_floats else 0,
        snippets=tuple(filter(None, snippets)),
        best_alignment=4 * vectors.lanes,
        in_place=in_place,
        library=(*vectors.library, "nn_vector_f32.h"),
    )
