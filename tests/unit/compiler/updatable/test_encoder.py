"""The encoder takes what a new training changes, and refuses all else in one line."""

from __future__ import annotations

from dataclasses import fields, replace

import numpy as np
import pytest

from tests.fuzz.graphs.onnx_graph import OnnxGrower
from tests.fuzz.graphs.tflite_graph import TfliteGrower
from tests.support.compiler.operators.running import Oracle, assert_equal
from tests.support.compiler.operators.schema import Model, T
from tests.support.compiler.updatable.running import M4, Updated, lowered, updatable
from tests.support.updatable import Training, build_updatable, stored_layout
from tinymlaas.compiler.kernels.choice.table import GENERIC, KERNELS, Kernel
from tinymlaas.compiler.kernels.softmax.generic import softmax_s8
from tinymlaas.compiler.layers import SoftmaxLayer
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.layers.trained import is_within, trained_fields
from tinymlaas.compiler.pipeline import assemble
from tinymlaas.compiler.updatable import encode_constants
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.errors import UnsupportedModel


def _network(training: int, *, units: int = 5, last: str = "SOFTMAX", bias: bool = True):
    n = TfliteGrower(Training(1, training), quantised=True)
    n.float_ends, n.graph.nameless = False, bool(training)
    how = {"table": "Conv2D", "strideH": 1, "strideW": 1}
    x = n("CONV_2D", n.input([1, 5, 5, 2]), n.weights(4, 3, 3, 2), n.weights(4), **how)
    x = n("FULLY_CONNECTED", x, n.weights(units, 100), n.weights(units) if bias else "")
    how = {"table": "Softmax", "beta": 1.0} if last == "SOFTMAX" else {}
    n.graph.outputs = [n(last, x, **how) if last else x]
    return n.graph


@pytest.fixture(scope="module")
def layout():
    return stored_layout(build_updatable(lowered(_network(0).file()), M4))


@pytest.mark.parametrize(
    ("changes", "difference"),
    [
        ({"units": 6}, r"layer 1 \(FULLY_CONNECTED 1\) has output 0 int8\[1, 6\], .* int8\[1, 5\]"),
        ({"last": "TANH"}, r"layer 2 \(TANH 2\) is Lut, and the module's Softmax"),
        ({"last": ""}, "it ends before the module's Softmax layer"),
    ],
)
def test_another_architecture_is_refused_with_its_first_other_layer(layout, changes, difference):
    with pytest.raises(UnsupportedModel, match=f"{difference}; .* firmware update$"):
        encode_constants(layout, lowered(_network(1, **changes).file()))


def test_a_change_in_any_field_of_the_architecture_is_refused(layout):
    program, tried = lowered(_network(1).file()), 0
    for at, step in enumerate(program.steps):
        for field in fields(step.layer):
            if is_within(field.name, trained_fields(step.layer)):
                continue
            value = getattr(step.layer, field.name)
            other = (*value[:-1], value[-1] + 1) if isinstance(value, tuple) else value + 1
            steps = list(program.steps)
            steps[at] = replace(step, layer=replace(step.layer, **{field.name: other}))
            with pytest.raises(UnsupportedModel, match=f"layer {at} .* has {field.name} "):
                encode_constants(layout, replace(program, steps=tuple(steps)))
            tried += 1
    assert tried == 8


def test_a_packer_of_a_later_version_asks_for_an_upgrade(layout):
    later = layout.packed[0].model_copy(update={"packer": "array/99"})
    with pytest.raises(UnsupportedModel, match=r"array/99, .* upgrade it"):
        encode_constants(
            layout.model_copy(update={"packed": (later,)}), lowered(_network(1).file())
        )


def test_an_exporter_may_drop_a_bias_and_the_names_of_tensors(tmp_path):
    second = _network(1, bias=False)
    module = Updated(lowered(_network(0).file()), lowered(second.file()), tmp_path)
    for sample in second.samples():
        assert_equal(module.run(sample), Oracle(second.file()).run(sample, 1))


def _two_sums(one: float, other: float) -> Program:
    """Return (x + one) × other. Equal constants are stored once, and then shift later numbers."""
    model, kind = Model(), T((1, 4), "float32")
    numbers = {n: model.add(replace(kind, data=np.full((1, 4), n, "f4"))) for n in {one, other}}
    x = model.op("ADD", [model.input(kind), numbers[one]], kind)
    model.outputs.append(model.op("MUL", [x, numbers[other]], kind))
    return lowered(model.to_bytes())


def test_constants_that_were_stored_once_may_differ_later(tmp_path):
    module = Updated(_two_sums(2, 2), _two_sums(3, 5), tmp_path)
    assert module.run([np.ones((1, 4), "f4")])[0].tolist() == [[20] * 4]


def _quantised_onnx(*, equal_scales: bool, gain: float = 1):
    n = OnnxGrower(Training(5, int(equal_scales)), quantised=True)
    n.gaps, n.opset, n.graph.opset = 0, 17, 17
    x = n.stepped(n.given([n.rng.normal(0, 1, (1, 2, 4, 4)).astype("f4") for _ in n.magnitudes]))
    same = n.integers(x)[1:] if equal_scales else None
    y = n.stepped(n("BatchNormalization", x, [1.0, gain], [0.5, 0.3], [0.0, 0.0], [1.0, 1.0]), same)
    y = n.stepped(n("Concat", x, n.stepped(n("Relu", y), same), axis=1), same)
    n.graph.outputs = [n.stepped(n("AveragePool", y, kernel_shape=[2, 2]), same)]
    return n.graph


@pytest.mark.parametrize("gain", [1, 1e-9, 0])
def test_scales_that_were_equal_may_differ_later_and_a_channel_may_die(gain, tmp_path):
    first, second = (
        _quantised_onnx(equal_scales=True),
        _quantised_onnx(equal_scales=False, gain=gain),
    )
    module = Updated(lowered(first.file()), lowered(second.file()), tmp_path)
    for graph in (second, first):
        step = graph.constants[graph.nodes[-1].inputs[1]]
        for sample in graph.samples():
            np.testing.assert_allclose(
                module.run(sample), graph.reference()(sample), 0, 1.01 * step
            )
        module.constants = None


@pytest.mark.parametrize(
    ("core", "options", "reason"),
    [
        (Core.AVR, {}, "an AVR"),
        (Core.CORTEX_M3, {"packing": "huffman"}, "packing=huffman"),
        (Core.CORTEX_M3, {"weights": "ram"}, "weights=ram"),
    ],
)
def test_what_cannot_be_updatable_is_refused(core, options, reason):
    program = lowered(_network(0).file())
    with pytest.raises(UnsupportedModel, match=f"{reason} .* without --updatable$"):
        assemble(program, "m_run", CapabilityClass(core=core), updatable(**options))


def test_a_kernel_that_looks_at_a_trained_value_is_refused(monkeypatch):
    def by_value(layer, function, context):
        return softmax_s8(layer, function, context) if layer.shift > 0 else None

    monkeypatch.setitem(KERNELS, SoftmaxLayer, [Kernel(GENERIC, by_value)])
    with pytest.raises(UnsupportedModel, match="Softmax cannot take new weights"):
        build_updatable(lowered(_network(0).file()), M4)
