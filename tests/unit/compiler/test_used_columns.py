"""A convolution computes only the pixels that a slice after it keeps."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net, samples
from tests.support.compiler.stream.running import Module
from tinymlaas.compiler import pipeline
from tinymlaas.compiler.switches import Switches
from tinymlaas.models.reference import open_reference
from tinymlaas.models.summary import inspect
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise


def sliced_convolutions() -> bytes:
    n = Net(1, 4, 7, 20)
    padded = n.conv("x", 4, 1, 1, 5, group=4, pads=[0, 4, 0, 4])
    newest = n("Slice", n("Slice", padded, [0], [-4], [3]), [-1], [99], [3])
    causal = n("Slice", n.conv("x", 3, 4, 1, 3, pads=[0, 2, 0, 2]), [0], [-2], [3])
    first = n("Tanh", n.conv("x", 5, 4, 3, 3, pads=[1, 1, 1, 1], strides=[1, 2]))
    corner = n("Slice", n.conv(first, 2, 5, 2, 2, dilations=[2, 2]), [0, 6], [1, 8], [2, 3])
    return n.model(newest, causal, corner)


@pytest.mark.parametrize("int8", [False, True])
def test_only_used_pixels_are_computed(int8: bool, tmp_path: Path) -> None:
    file = sliced_convolutions()
    inputs = np.stack(list(samples(file, 8)))
    if int8:
        np.save(tmp_path / "x.npy", inputs)
        request = QuantisationRequest(
            file, "m", (tmp_path / "x.npy").read_bytes(), "x.npy", precisions=()
        )
        file = quantise(request, tmp_path).model
        inputs = np.random.default_rng(0).integers(-128, 128, inputs.shape, np.int8)
    found = inspect(file, "m")
    graph = pipeline.to_graph(found.model, found.format, Switches())
    layers = [step.layer for step in pipeline.to_program(graph, Switches(), found.summary).steps]
    pixels = [layer.output_shape[1:3] for layer in layers if hasattr(layer, "weights")]
    assert pixels == [(7, 1), (7, 20), (3, 4), (1, 2)]
    module = Module(file, tmp_path / "module")
    reference = open_reference(file, found.format, found.summary.dtype)
    for x in inputs:
        for got, wanted in zip(module.run([x]), reference.run([x]), strict=True):
            np.testing.assert_allclose(got, wanted, 0, 1e-5)
