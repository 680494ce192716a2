"""Packs an SVM's support vectors, and the fixed-point scale of layers that store points."""

from __future__ import annotations

from math import frexp, isfinite

import numpy as np

from tinymlaas.compiler.layers.classical import DistanceLayer, SvmLayer
from tinymlaas.compiler.packers.capacity import fill_capacity
from tinymlaas.compiler.packers.registry import CannotPack, packer
from tinymlaas.models.arrays import Array

_MIN_FIELD = 32  # with a smaller exponent, zeros and subnormals would not become 0 in fixed point


@packer("support-vectors/1")
def pack_support_vectors(layer: SvmLayer, *, capacity: int | None) -> dict[str, Array]:
    """Pack an SVM's support vectors and then its coefficients, padded to `capacity` bytes.

    The array ``middle`` holds the index of the first coefficient.

    Raises:
        CannotPack: they take more than `capacity` bytes. None means no limit and no padding.
    """
    words = np.concatenate([layer.vectors.ravel(), layer.coefficients.ravel()])
    return {
        "vectors": fill_capacity(words, capacity, "support vectors", "train it on fewer samples"),
        "middle": np.array([layer.vectors.size], np.int32),
    }


@packer("fixed-point-distances/1")
def pack_fixed_point(layer: DistanceLayer | SvmLayer) -> dict[str, Array]:
    """Pack the scales that an SVM or distance kernel needs to compute in fixed point.

    These are the largest float32 exponent among the stored points, and the mantissa and exponent of
    an SVM's gamma.
    """
    points, gamma = (
        (layer.vectors, layer.gamma) if isinstance(layer, SvmLayer) else (layer.points, 0)
    )
    if not isfinite(gamma):
        raise CannotPack("its gamma is not finite")
    # The largest exponent field, which is bits 23 to 30 of a float32.
    top = (points.view(np.uint32) >> 23 & 255).max(initial=_MIN_FIELD)
    fraction, exponent = frexp(np.float32(gamma))
    return {"fixed": np.array([top, int(fraction * 2**31), exponent], np.int32)}
