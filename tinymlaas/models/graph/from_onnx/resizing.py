"""The reader for Resize, which may change the height and the width of an image.

`affine_for` returns the scale and zero point of a result that can be computed on int8.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph.from_onnx.decompositions.resize import interpolation_matrices
from tinymlaas.models.graph.from_onnx.quantisation import affine_for
from tinymlaas.models.graph.from_onnx.values import Refusal, Values, channels_last
from tinymlaas.models.graph.from_onnx.windows import to_nhwc_shape
from tinymlaas.models.onnx.node_fields import Node

# The largest ratio of input scale to output scale for which interpolation runs on int8. The kernel
# is off by up to 3/4 of an input step, which up to this ratio is less than one output step.
_MAX_SCALE_RATIO = 1.3


def resize(values: Values, node: Node) -> None:
    """Read Resize as a RESAMPLE operator."""
    try:
        interpolation = interpolation_matrices(node, values.rewriter)
    except UnsupportedModel as error:
        raise Refusal(str(error)) from None
    if interpolation is None:
        raise Refusal("only the rows and columns of an image can be resized")
    name = node.input[0]
    result = node.output[0]
    order = channels_last(len(values.shape(name)))
    source = values.affine(name)
    target = affine_for(values, [name], result)
    only_copies = all(np.isin(matrix, (0, 1)).all() for matrix in interpolation)
    precise_enough = source and target and source.scale <= _MAX_SCALE_RATIO * target.scale
    x = values.get(name, order) if only_copies or precise_enough else values.raw(name, order)
    image = values.graph.reshape(x, to_nhwc_shape(values.shape(name)))
    shape = to_nhwc_shape(values.shape(result))
    values.put(
        result, values.graph.add_move("RESAMPLE", image, shape=shape, matrices=interpolation), order
    )
