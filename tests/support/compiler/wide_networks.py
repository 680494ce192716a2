"""A network whose layers are wide enough to compete for a board's memory."""

from __future__ import annotations

from tests.support.compiler.operators.networks import KIND, conv, depthwise, weights_of
from tests.support.compiler.operators.schema import Model, T


def wide_layers() -> bytes:
    """An int8 network that needs about 36 KiB of RAM, unless it is computed in strips."""
    model = Model()
    image = model.input(T((1, 48, 48, 1), *KIND))
    one = conv(model, image, weights_of((16, 3, 3, 1)), (1, 48, 48, 16))
    two = depthwise(model, one, weights_of((1, 3, 3, 16)), (1, 48, 48, 16))
    model.outputs.append(conv(model, two, weights_of((1, 1, 1, 16), 2), (1, 48, 48, 1)))
    return model.to_bytes()
