"""Replaces a convolution by an equivalent, cheaper kind: depthwise by plain, or grouped by
depthwise.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.compiler.layers import (
    ConvLayer,
    ConvS16Layer,
    DepthwiseLayer,
    DepthwiseS16Layer,
    Layer,
)
from tinymlaas.compiler.layers.steps import Program, Step


def simplify_convolutions(program: Program) -> Program:
    """Return `program` with each convolution replaced by a cheaper equivalent, if there is one."""
    return program.rewrite_steps(_simplify_convolution)


def _simplify_convolution(step: Step) -> Step | None:
    kind: type[Layer]
    match layer := step.layer:
        # One input channel, which every output channel reads: a plain convolution.
        case DepthwiseLayer() | DepthwiseS16Layer() if layer.input_shape[3] == 1:
            kind = ConvLayer if isinstance(layer, DepthwiseLayer) else ConvS16Layer
        # As many groups as input channels: depthwise.
        case ConvLayer() if layer.weights.shape[3] == 1 and layer.input_shape[3] > 1:
            kind = DepthwiseLayer
        case _:
            return None
    # Depthwise weights are [1, height, width, channels], and plain ones the other way round.
    turned = np.ascontiguousarray(layer.weights.swapaxes(0, 3))
    return replace(step, layer=kind(**vars(layer) | {"weights": turned}))
