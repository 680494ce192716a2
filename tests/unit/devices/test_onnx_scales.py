"""The scales of an ONNX model's integer inputs and outputs, which only its operators state."""

from __future__ import annotations

import pytest

from tests.support.devices.onnx_scale_models import QDQ, model
from tinymlaas.models.onnx.io_scales import io_quantizations


@pytest.mark.parametrize(
    ("nodes", "scales"),
    [
        (QDQ, {"x": (0.5, -3), "y": (0.25, 0)}),
        (
            ("Flatten x>f", "QLinearMatMul f s z w t z t z>q", "Identity q>y"),
            {"x": (0.5, -3), "y": (0.25, -3)},
        ),
        (("DequantizeLinear x each>y",), {}),
        (("DequantizeLinear x s>a", "DequantizeLinear x t>b", "Add a b>y"), {}),
        (("Identity x>y",), {}),
    ],
)
def test_onnx_tensor_has_a_scale_only_if_it_is_unique_and_constant(
    nodes: tuple[str, ...], scales: dict
) -> None:
    found = io_quantizations(model(*nodes))
    assert {name: (each.scale, each.zero_point) for name, each in found.items()} == scales
