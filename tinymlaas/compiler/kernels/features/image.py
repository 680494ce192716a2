"""Writes the C that fills a network's input from a camera's frame."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import C_TYPES, KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.layers.features import CameraLayer
from tinymlaas.compiler.packers.features import pack_pixel_tables
from tinymlaas.models.features.image import LUMA, WEIGHT_BITS, ImagePlan, YuvFactors


def camera_preprocessing_kernel(
    layer: CameraLayer, prefix: str, context: KernelContext
) -> KernelCode:
    """Return the camera preprocessing kernel, which decodes only the needed pixels, without a
    buffer.
    """
    image_features = layer.front_end.features
    network_input = layer.front_end.feeds
    plan = ImagePlan(image_features, network_input)
    # Whether each channel is a whole plane of the result, instead of channels being interleaved.
    planar = image_features.layout == "channels-first"
    down, across = image_features.spans
    # For each channel, a table from a pixel's byte to the network's input value.
    tables = packed_constants(prefix, pack_pixel_tables, layer, context)
    code = render_kernel(
        "features/image.c.j2",
        layer,
        prefix,
        keys=image_features,
        tables=[table.name for table in tables],
        plan=plan,
        down=down,
        along=across,
        yuv=YuvFactors.for_features(image_features),
        luma=LUMA,
        bits=WEIGHT_BITS,
        # Whether resizing interpolates between pixels, instead of picking one.
        blends=bool(plan.rows.weights.any() or plan.columns.weights.any()),
        result=C_TYPES[network_input.dtype],
        # The distances in the result between two pixels, and between two channels of one.
        step=1 if planar else image_features.depth,
        plane=network_input.size // image_features.depth if planar else 1,
    )
    return replace(
        code, constants=(*tables, *code.constants), includes=(*code.includes, "<string.h>")
    )
