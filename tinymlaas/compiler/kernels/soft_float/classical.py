"""Writes the integer kernels of support vector machines, and of distances to stored points.

They are for cores without an FPU.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.compiler.kernels.classical.stored_points import distance_kernel, svm_kernel
from tinymlaas.compiler.kernels.common.code import Constant, KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.masked_fields import runtime_numbers, with_masked_fields
from tinymlaas.compiler.kernels.common.templates import render_shared
from tinymlaas.compiler.kernels.soft_float.layers import summation_snippet
from tinymlaas.compiler.layers.classical import DistanceLayer, SvmLayer
from tinymlaas.compiler.packers.support_vectors import pack_fixed_point
from tinymlaas.targets.core_record import CoreRecord

_MAX_FEATURES = 1 << 17  # whose squared differences add up in 64 bits


def has_kernel(layer: DistanceLayer | SvmLayer) -> bool:
    """Return whether `layer` can be computed in integers."""
    if isinstance(layer, DistanceLayer):
        return layer.power in (1, 2) and 0 < layer.points.shape[1] <= _MAX_FEATURES
    return 0 < layer.vectors.shape[1] <= _MAX_FEATURES and bool(np.isfinite(layer.gamma))


def kernel(layer: DistanceLayer | SvmLayer, function: str, context: KernelContext) -> KernelCode:
    """Return the kernel of `layer`. Scratch holds its input in fixed point, if it needs that."""
    return with_masked_fields(_write_kernel, layer, function, context)


def _write_kernel(
    layer: DistanceLayer | SvmLayer, function: str, context: KernelContext
) -> KernelCode:
    """Write the kernel. In an updatable module, `layer` has placeholders for trained values."""
    snippets = [summation_snippet(context.core)]
    facts = dict[str, object]()
    scratch = 0
    constants: tuple[Constant, ...] = ()
    if isinstance(layer, SvmLayer):
        snippets.append(render_shared("soft_float/dot.c.j2", "nn_dot"))
    if isinstance(layer, DistanceLayer) or layer.kernel == "rbf":
        squared = isinstance(layer, SvmLayer) or layer.power == 2
        snippets.append(_distance_snippet(context.core, squared=squared))
        # The largest exponent among the stored points sets the fixed point. `gamma` is the mantissa
        # and the exponent of the RBF kernel's factor.
        constants, (max_exponent, *gamma) = runtime_numbers(
            function, pack_fixed_point, layer, context
        )
        facts = {"distance": snippets[-1].name, "top": max_exponent, "gamma": gamma}
        scratch = 4 * (layer.vectors if isinstance(layer, SvmLayer) else layer.points).shape[1]
    if isinstance(layer, SvmLayer):
        code = svm_kernel(layer, function, context, in_integers=True, **facts)
    else:
        code = distance_kernel(layer, function, context, **facts)
    constants = (*code.constants, *constants)
    scratch = code.scratch_bytes + scratch
    return replace(code, constants=constants, snippets=tuple(snippets), scratch_bytes=scratch)


def _distance_snippet(core: CoreRecord, *, squared: bool) -> Snippet:
    name = "nn_squared_distance" if squared else "nn_distance"
    facts = {"squared": squared, "long_multiply": core.long_multiply}
    return render_shared("soft_float/distance.c.j2", name, **facts)
