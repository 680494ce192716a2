"""Dilation, uint8, TOPK_V2 and SSD's post-processing, against LiteRT on the file and TFLM."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.operators import options as o
from tests.support.compiler.operators.litert_cases import (
    DILATED,
    detector,
    dilated,
    ints,
    litert,
    unsigned_network,
)
from tests.support.compiler.operators.running import UNOPTIMISED, Oracle, assert_equal, compiled
from tests.support.compiler.operators.schema import Model, Op, T
from tinymlaas.compiler.layers.float32 import FloatLayer
from tinymlaas.compiler.layers.unsigned import NineBitWeightsLayer
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.reference import TfliteReference, TflmReference
from tinymlaas.models.sample_inputs import golden_inputs
from tinymlaas.models.summary import inspect


@pytest.mark.parametrize("dtype", ["int8", "float32"])
@pytest.mark.parametrize("case", DILATED)
def test_space_to_batch_pattern_is_fused_into_a_dilated_convolution(case, dtype, tmp_path):
    *sizes, more = DILATED[case]
    found = inspect(data := dilated(dtype, *sizes, **more), "m.tflite")
    names = {use.name for use in found.summary.operators}
    assert ("SPACE_TO_BATCH_ND" in names) == ("between" in more)
    module = compiled(found.model, tmp_path, flags=UNOPTIMISED)
    for inputs in golden_inputs(found.summary, 2):
        (got,), (wanted,) = module.run(inputs), litert(data, inputs)
        np.testing.assert_allclose(got, wanted, atol=0 if dtype == "int8" else 0.01)
        if dtype == "int8":
            assert_equal([got], Oracle(found.model).run(inputs, 1))


@pytest.mark.parametrize(("outliers", "residual"), [(0, set()), (0.02, {True}), (0.3, {False})])
def test_uint8_runs_on_integer_kernels_with_exact_sums(outliers, residual, tmp_path):
    found = inspect(data := unsigned_network(outliers), "m.tflite")
    module = compiled(found.model, tmp_path)
    layers = [step.layer for step in module.built.program.steps]
    assert {n.residual for n in layers if isinstance(n, NineBitWeightsLayer)} == residual
    assert not any(isinstance(each, FloatLayer) for each in layers)
    for inputs in golden_inputs(found.summary, 8):
        got, wanted = module.run(inputs), litert(data, inputs)
        assert_equal(got[:3], wanted[:3])
        # LiteRT rounds a dense layer once, and TFLM's kernels twice.
        assert abs(np.int16(got[3:]) - wanted[3:]).max() <= 1


@pytest.mark.parametrize("dtype", ["float32", "int8", "uint8", "int32"])
def test_top_k_takes_the_first_of_equal_values(dtype, tmp_path):
    model, scale = Model(), 0.1 if "8" in dtype else None
    x = model.input(T((2, 3, 40), dtype, scale))
    model.outputs += [model.add(T((2, 3, 7), dtype, scale)), model.add(T((2, 3, 7), "int32"))]
    model.operators.append(Op("TOPK_V2", (x, ints(model, 7)), tuple(model.outputs)))
    module = compiled(inspect(data := model.to_bytes(), "m").model, tmp_path, flags=UNOPTIMISED)
    inputs = [np.random.default_rng(3).integers(-9, 9, (2, 3, 40)).astype(dtype)]
    assert_equal(module.run(inputs), litert(data, inputs))


@pytest.mark.parametrize("dtype", ["float32", "int8", "uint8"])
@pytest.mark.parametrize(
    "changes", [{}, {"use_regular_nms": True, "detections_per_class": 5, "max_detections": 9}]
)
def test_detections_are_those_of_litert_and_tflm(dtype, changes, tmp_path):
    found = inspect(data := detector(dtype, **changes), "m.tflite")
    module, rng, counts = compiled(found.model, tmp_path), np.random.default_rng(5), set()
    references = [TfliteReference(data, like=found.summary)]
    if dtype != "uint8":  # which TFLM lacks
        references.append(TflmReference(found.model))
    for top in (256, 256, 256, 158, 156, 100):  # the last has no score above the threshold
        codes, scores = rng.integers(256, size=(1, 60, 4)), rng.integers(top, size=(1, 60, 4))
        inputs = {
            "float32": [codes * 0.03 - 4, scores / 256],
            "int8": [codes - 128, scores - 128],
            "uint8": [codes, scores],
        }[dtype]
        got = module.run(inputs := [each.astype(dtype) for each in inputs])
        counts.add(got[3].item())
        for reference in references:
            for ours, theirs in zip(got, reference.run(inputs), strict=True):
                np.testing.assert_allclose(ours, theirs, atol=1e-6)
    assert 0 in counts
    assert len(counts) > 2


def test_several_classes_for_a_box_are_refused(tmp_path):
    static = inspect(detector("float32", max_classes_per_detection=2), "m.tflite").model
    with pytest.raises(UnsupportedModel, match="set max_classes_per_detection=1"):
        compiled(static, tmp_path)


def test_the_other_operators_of_uint8_are_within_a_step_of_litert(tmp_path):
    model = Model()

    def image(scale, zero, side=4):
        return T((1, side, side, 6), "uint8", scale, zero)

    x, y = model.input(image(0.05, 140)), model.input(image(0.05, 140))
    margins = ints(model, [[0, 0], [1, 0], [0, 1], [0, 0]])
    cases = [
        ("MUL", (x, y), image(0.2, 100), o.MulOptions()),
        ("SUB", (x, y), image(0.08, 120), o.SubOptions()),
        *((name, (x, y), image(0.05, 140)) for name in ("MAXIMUM", "MINIMUM")),
        *((name, (x,), image(0.03, 20)) for name in ("HARD_SWISH", "RELU")),
        ("RELU6", (x,), image(0.05, 140)),
        ("LEAKY_RELU", (x,), image(0.03, 60), o.LeakyReluOptions(0.2)),
        ("TANH", (x,), image(1 / 128, 128)),
        ("MEAN", (x, ints(model, [1, 2])), image(0.02, 110, 1), o.ReducerOptions(True)),
        ("PAD", (model.op("RELU", (x,), image(0.05, 140)), margins), image(0.05, 140, 5)),
    ]
    model.outputs += [model.op(*each) for each in cases]
    found = inspect(data := model.to_bytes(), "m.tflite")
    module = compiled(found.model, tmp_path, flags=UNOPTIMISED)
    for inputs in golden_inputs(found.summary, 12):
        for (name, *_), got, wanted in zip(
            cases, module.run(inputs), litert(data, inputs), strict=True
        ):
            assert abs(np.int16(got) - wanted).max() <= 1, name
