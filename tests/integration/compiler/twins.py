"""Makes the ONNX twin of an int8 TFLite model of MLPerf Tiny: the same network and weights."""

from __future__ import annotations

import numpy as np

from tests.support.compiler.onnx_networks import Net, quantised
from tinymlaas.models.graph import Tensor, from_tflite


def _real(tensor: Tensor) -> np.ndarray:
    axis = tensor.affine.axis if tensor.data.ndim > 1 else 0
    return (tensor.data.swapaxes(axis, -1) * tensor.affine.scales).swapaxes(axis, -1)


def twin(data: bytes) -> tuple[bytes, list[np.ndarray]]:
    """Return the QDQ model from onnxruntime, and its calibration. The input stays NHWC."""
    graph = from_tflite.read(data)
    source = graph.inputs[0]
    n, images = Net(*source.shape), len(source.shape) == 4
    names = {graph.inputs[0]: n("Transpose", "x", perm=[0, 3, 1, 2]) if images else "x"}
    for operator in graph.operators:
        x, options = names[operator.inputs[0]], operator.options
        arrays = map(_real, operator.inputs[1:])
        if "CONV" in operator.name:
            weights, bias = arrays
            depthwise = operator.name != "CONV_2D"
            x = n(
                "Conv",
                x,
                weights.transpose((3, 0, 1, 2) if depthwise else (0, 3, 1, 2)),
                bias,
                group=len(bias) if depthwise else 1,
                strides=[options["stride_h"], options["stride_w"]],
                auto_pad="VALID" if options["padding"] else "SAME_UPPER",
            )
        elif operator.name == "FULLY_CONNECTED":
            x = n("Gemm", x, *arrays, transB=1)
        elif operator.name == "ADD":
            x = n("Add", x, names[operator.inputs[1]])
        else:
            plain = {
                "AVERAGE_POOL_2D": "GlobalAveragePool",
                "RESHAPE": "Flatten",
                "SOFTMAX": "Softmax",
            }
            x = n(plain[operator.name], x)
        names[operator.outputs[0]] = (
            n("Relu", x) if operator.option("fused_activation_function") else x
        )
    steps = n.rng.integers(-128, 128, (8, *source.shape)) - source.affine.zero_point
    calibration = list((steps * source.affine.scale).astype(np.float32))
    model = n.model(names[graph.outputs[0]])
    return quantised(
        model, per_channel=images, calibration=calibration, ForceQuantizeNoInputCheck=True
    ), calibration
