"""A compile's summary names the layers that take long for want of a fast kernel."""

from __future__ import annotations

import pytest

import tinymlaas
from tests.support.compiler.int8_graphs import Network


@pytest.mark.slow
@pytest.mark.parametrize(("channels", "is_named"), [(3, True), (8, False)])
def test_the_summary_names_a_slow_layer_and_its_reason(channels, is_named, tmp_path, monkeypatch):
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "store"))
    model = tmp_path / "net.tflite"
    model.write_bytes(Network(0, (1, 16, 16, 8)).conv(channels, (3, 3)).finish().to_bytes())
    options = {"compiler": "native", "first": True, "options": {"objective": "latency"}}
    module = tinymlaas.compile(model, "nucleo-l4r5zi", tmp_path, sandbox=False, **options)
    phrase = "CONV_2D 0 (no fast kernel: it has fewer than 4 output channels)"
    assert (phrase in " ".join(module.summary().split())) == is_named
