"""Computes float models in float64, to decide where a module and its reference disagree.

`onnx_model` runs the nodes of an ONNX file in onnxruntime or NumPy, and `tflite_model` interprets a
TFLite file with NumPy. Neither uses the compiler's graph, readers or kernels.

For example, onnxruntime's sigmoid is off by up to 1e-7, which is 1% of a quiet detector's score of
1e-5. Only the inputs on which a module exceeds its tolerance are computed. Less usual operators,
such as an LSTM or a resize, are not computed in float64.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.models.arrays import Array


def widen(array: Array) -> Array:
    """Return `array`, in float64 if it holds float32."""
    return array.astype(np.float64) if array.dtype == np.float32 else array
