"""Packs the constants that convert raw features or camera pixels into the network's input."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.compiler.layers.features import CameraLayer, FrontEndLayer, ScaleLayer
from tinymlaas.compiler.packers.registry import packer
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array


@packer("feature-conversion/1")
def pack_conversion(layer: FrontEndLayer, *, units: Sequence[float]) -> dict[str, Array]:
    """Pack each feature's factor, addend and shift, which convert it to the network's input.

    `units` has the real value of one raw step of each feature. The arrays ``limits`` (the minimum
    and maximum result) and ``base`` are shared by all features.
    """
    from tinymlaas.models.features.conversion import for_frames  # few modules need it

    # The front end computes the features, and its `feeds` describes the network's input.
    front_end = layer.front_end
    count = len(units)
    conversion = for_frames(front_end.features.definition, tuple(units), front_end.feeds)
    # `types` has the dtypes of the factors, the addends and the limits.
    if conversion.shift is None:
        conversion = replace(conversion, shift=0)
        types = ("float32", "float32", "float32")
    else:
        types = ("int32", "int64", "int32")
    return {
        "factors": np.resize(np.array(conversion.factor, types[0]), count),
        "addends": np.resize(np.array(conversion.addend, types[1]), count),
        "shifts": np.resize(np.array(conversion.shift, np.uint8), count),
        "limits": np.array([conversion.low, conversion.high], types[2]),
        "base": np.array([conversion.base], np.int32),
    }


@packer("scaling/1")
def pack_scaling(layer: ScaleLayer, *, clips: bool) -> dict[str, Array]:
    """Pack the constants of a `ScalePlan`; its limits only if the kernel `clips`."""
    from tinymlaas.models.features.scaling import ScalePlan  # few modules need it

    plan = ScalePlan(layer.front_end)
    arrays = {"centres": plan.centres, "factors": plan.factors, "addends": plan.addends}
    if clips:
        arrays["limits"] = plan.limits
    if layer.front_end.feeds.dtype is not DType.FLOAT32:
        arrays["integers"] = np.array([plan.base, plan.zero], np.int32)
    return arrays


@packer("pixel-tables/1")
def pack_pixel_tables(layer: CameraLayer) -> dict[str, Array]:
    """Pack a lookup table for each channel, from a pixel's byte to the network's input value."""
    from tinymlaas.models.features.image import ImagePlan  # few modules need it

    tables = ImagePlan(layer.front_end.features, layer.front_end.feeds).tables
    return {f"values{channel}": table for channel, table in enumerate(tables)}
