"""Writes the kernels that compare their input with stored points: SVMs and distances.

The *capacity* is the bytes that are reserved for the support vectors of later models. In an
updatable module, a *masked* layer has C expressions in place of its trained numbers; `unmasked`
returns the real one.
"""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.classical.capacity import pack_with_capacity
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.kernels.common.updatable import unmasked
from tinymlaas.compiler.layers.classical import DistanceLayer, SvmLayer
from tinymlaas.compiler.packers.support_vectors import pack_support_vectors


def svm_kernel(layer: SvmLayer, prefix: str, context: KernelContext, **facts: object) -> KernelCode:
    """Return an SVM's C kernel. `facts` are further variables for its template.

    An updatable module reserves its capacity for a non-linear SVM's support vectors.
    """
    grows = context.updatable and layer.kernel != "linear"
    code = render_kernel("classical/svm.c.j2", layer, prefix, in_place=False, grows=grows, **facts)
    code = replace(code, scratch_bytes=layer.scratch_bytes)
    if not grows:
        return code
    stored = pack_with_capacity(
        prefix, pack_support_vectors, unmasked(layer), context.switches.capacity, "vectors", context
    )
    return replace(code, constants=(*stored.constants, *code.constants), notes=(stored.note,))


def float_svm_kernel(layer: SvmLayer, prefix: str, context: KernelContext) -> KernelCode:
    """Return the kernel of an SVM that computes in floats, with Helium if that is allowed."""
    traits = context.traits
    helium = traits.helium and traits.for_speed and traits.may_fuse and layer.kernel != "linear"
    return svm_kernel(layer, prefix, context, helium=helium)


def distance_kernel(
    layer: DistanceLayer, prefix: str, context: KernelContext, **facts: object
) -> KernelCode:
    """Return the kernel that outputs the distance from its input to each stored point."""
    code = render_kernel("classical/distances.c.j2", layer, prefix, in_place=False, **facts)
    note = (
        "to update this module, a later model must store as many samples as this one, "
        f"{len(layer.points):,}"
    )
    return replace(code, notes=(note,)) if context.updatable else code
