"""Front ends for each format of a camera's frames."""

from __future__ import annotations

from itertools import cycle, product

import numpy as np

import tinymlaas
from tests.support.features.descriptions import FORMATS
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd, image_front_end
from tinymlaas.contract.tensors import Quantization, TensorSpec

_RESULTS = (
    ("int8", Quantization(scale=0.017, zero_point=-9)),
    ("float32", None),
    ("uint8", Quantization(scale=0.02, zero_point=120)),
    ("int16", Quantization(scale=0.0001, zero_point=0)),
)
_CAMERAS = (*({"format": each} for each in FORMATS), {"format": "yuyv", "yuv_range": "limited"})


def front_ends(longest: int) -> list[ImageFrontEnd]:
    """Return each format for grey and colour; the other keys take turns, and sizes are random."""
    random, ends = np.random.RandomState(longest), []
    resizes = cycle([{"resize": "crop"}, {"resize": "fit"}, {"resize": "letterbox", "border": 114}])
    interpolations = cycle(["bilinear"] * 4 + ["nearest"])
    for camera, depth in product(_CAMERAS, (1, 3)):
        width, height, *size = random.randint(4, longest, 4).tolist()
        keys = {"kind": "image", "width": width // 2 * 2, "height": height, **camera}
        keys |= {"mean": [120, 110, 130][:depth], "deviation": [58, 57, 60][:depth]}
        keys |= next(resizes) | {"interpolation": next(interpolations)}
        if depth == 3:
            keys["channels"] = str(random.choice(["rgb", "bgr"]))
        shape = (1, *size, depth) if random.randint(2) else (1, depth, *size)
        dtype, steps = _RESULTS[len(ends) // 2 % len(_RESULTS)]
        feeds = TensorSpec(name="x", shape=shape, dtype=dtype, quantization=steps)
        ends.append(image_front_end(tinymlaas.read_features(keys), feeds))
    return ends
