"""Writes the kernels that compare their input with stored points: SVMs and distances."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.classical.capacity import pack_with_capacity
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.kernels.common.updatable import is_updatable, unmasked
from tinymlaas.compiler.layers.classical import DistanceLayer, SvmLayer
from tinymlaas.compiler.packers.support_vectors import pack_support_vectors


def svm_kernel(layer: SvmLayer, prefix: str, capacity: int | None, **facts: object) -> KernelCode:
    """Return an SVM's C kernel. `facts` are further variables for its template.

    An updatable module reserves `capacity` bytes for a non-linear SVM's support vectors.
    """
    grows = is_updatable() and layer.kernel != "linear"
    code = render_kernel("classical/svm", layer, prefix, in_place=False, grows=grows, **facts)
    code = replace(code, scratch_bytes=layer.scratch_bytes)
    if not grows:
        return code
    stored = pack_with_capacity(prefix, pack_support_vectors, unmasked(layer), capacity, "vectors")
    return replace(code, constants=(*stored.constants, *code.constants), notes=(stored.note,))


def distance_kernel(layer: DistanceLayer, prefix: str, **facts: object) -> KernelCode:
    """Return the kernel that outputs the distance from its input to each stored point."""
    code = render_kernel("classical/distances", layer, prefix, in_place=False, **facts)
    note = (
        "to update this module, a later model must store as many samples as this one, "
        f"{len(layer.points):,}"
    )
    return replace(code, notes=(note,)) if is_updatable() else code
