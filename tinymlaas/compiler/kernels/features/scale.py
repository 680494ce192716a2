"""Writes the C that scales readings into a network's input."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import C_TYPES, KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.layers.features import ScaleLayer
from tinymlaas.compiler.packers.features import pack_scaling
from tinymlaas.contract.tensors import DType


def scale_kernel(layer: ScaleLayer, prefix: str, context: KernelContext) -> KernelCode:
    """Return the kernel that scales each channel, and quantises it for an integer network."""
    front_end = layer.front_end
    dtype = front_end.feeds.dtype
    # New weights may bring limits.
    clips = dtype is not DType.FLOAT32 or context.updatable or front_end.features.clip is not None
    constants = packed_constants(prefix, pack_scaling, layer, context, clips=clips)
    code = render_kernel(
        "features/scale.c.j2",
        layer,
        prefix,
        in_place=dtype is DType.FLOAT32,
        clips=clips,
        result=C_TYPES[dtype],
        split=front_end.split,
    )
    return replace(code, constants=constants)
