"""Floats with Helium, on a simulated Cortex-M55, against onnxruntime."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.simulate import CORES, simulate
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import inspect


@pytest.mark.wide("9-14")
@pytest.mark.parametrize(("depth", "channels"), [(9, 14), (1, 4), (3, 7), (16, 8), (19, 21)])
def test_helium_products_match_onnxruntime_and_pass_nan(depth, channels, tmp_path):
    n = Net(1, depth, 3, 3)
    window = n("Relu", n.conv("x", channels, depth, 3, 3, pads=[1, 1, 1, 1]))
    added = n("Add", n.conv(window, channels, channels, 1, 1), window)
    clamped = n("Clip", n.conv("x", channels, depth, 1, 1), np.float32(-0.5), np.float32(0.25))
    model = n.model(added, clamped, n.dense(n("Flatten", "x"), channels, 9 * depth))
    x = np.random.default_rng(depth).normal(size=(4, 1, depth, 3, 3)).astype(np.float32)
    x[1, 0, 0, 0, 0], x[2, 0, -1, 2, 2], x[3, 0, :, 1] = np.nan, np.inf, 1e-40
    _, ran = simulate(
        inspect(model, "m.onnx").model, CORES["m55"], tmp_path, [[each] for each in x]
    )
    assert "vfma.f32 %q" in (tmp_path / "out/model.c").read_text()
    session = ort.InferenceSession(model)
    for sample, outputs in zip(x, ran.outputs, strict=True):
        wanted = session.run(None, {"x": sample})
        # Whether onnxruntime's Relu and Clip pass a NaN depends on the processor.
        compared = slice(None) if np.isfinite(sample).all() else slice(2, None)
        for got, right in zip(outputs[compared], wanted[compared], strict=True):
            np.testing.assert_allclose(got, right, rtol=1e-5, atol=1e-5)
    for got in ran.outputs[1][:2]:
        assert np.isnan(got[0, :, 0, 0]).all()
    assert set(ran.outputs[2][1][0, :, 2, 2]) <= {-0.5, 0.25}


@pytest.mark.wide("7")
@pytest.mark.parametrize("channels", [7, 4, 16, 21, 35])
def test_helium_depthwise_and_elementwise_floats_match_onnxruntime(channels, tmp_path):
    n, (low, high) = Net(2, channels, 5, 3), np.float32([-0.5, 0.25])
    padded = n.conv("x", channels, 1, 3, 3, group=channels, pads=[1, 1, 1, 1])
    dilated = n.conv("x", channels, 1, 2, 2, group=channels, dilations=[2, 1], strides=[2, 1])
    scaled = n("Mul", n("Sub", padded, n("Abs", "x")), n.weights(channels, 1, 1))
    outputs = n("Clip", dilated, low, high), n("Relu", n("Add", scaled, "x")), n("Clip", "x", low)
    model = n.model(*outputs, padded)
    x = np.random.default_rng(channels).normal(size=(2, 2, channels, 5, 3)).astype(np.float32)
    x[1, 0, -1, 0, 0] = np.nan
    _, ran = simulate(
        inspect(model, "m.onnx").model, CORES["m55"], tmp_path, [[each] for each in x]
    )
    text = (tmp_path / "out/model.c").read_text()
    assert all(
        sign in text for sign in ("vaddq_f32(sum0, vmulq", "vsubq_f32(a, b)", "vabsq_f32(x)")
    )
    wanted = ort.InferenceSession(model).run(None, {"x": x[0]})
    for got, with_nan, right in zip(*ran.outputs, wanted, strict=True):
        np.testing.assert_allclose(got, right, rtol=1e-5, atol=1e-5)
        assert np.isnan(with_nan[0, -1, 0, 0])
        assert not np.isnan(with_nan[:, :-1]).any()


@pytest.mark.wide("11")
@pytest.mark.parametrize("size", [11, 8, 37])
def test_helium_softmax_and_simple_functions_match_onnxruntime(size, tmp_path):
    n = Net(3, size)
    model = n.model(
        *(n(kind, "x") for kind in ("Softmax", "HardSwish", "HardSigmoid", "LeakyRelu", "Neg")),
        *(n(kind, "x", n.weights(size)) for kind in ("Min", "PRelu")),
        n("Max", n.weights(3, 1), "x"),
        n("Pow", n("Sub", "x", n.weights(size)), np.float32(2)),
    )
    x = np.random.default_rng(size).normal(0, 3, (3, 3, size)).astype(np.float32)
    x[1, 0, 2], x[1, 1, -1], x[2, 0, 0] = -1e9, 300, np.nan
    _, ran = simulate(
        inspect(model, "m.onnx").model, CORES["m55"], tmp_path, [[each] for each in x]
    )
    text = (tmp_path / "out/model.c").read_text()
    assert all(sign in text for sign in ("nn_softmax_mve_f32", "vfmaq_n_f32(", "vcmpgeq_f32(b, a)"))
    session = ort.InferenceSession(model)
    for sample, outputs in zip(x[:2], ran.outputs, strict=False):
        for got, right in zip(outputs, session.run(None, {"x": sample}), strict=True):
            np.testing.assert_allclose(got, right, rtol=1e-5, atol=1e-7)
    assert ran.outputs[1][0][0, 2] == 0  # a masked score
    for got in ran.outputs[2]:
        assert np.isnan(got[0, 0])
        assert not np.isnan(got[1:]).any()


@pytest.mark.wide("rbf-7-4")
@pytest.mark.parametrize(
    ("kernel", "features", "classes"),
    [("rbf", 7, 4), ("rbf", 40, 0), ("poly", 2, 2), ("sigmoid", 13, 3)],
)
def test_helium_svm_matches_onnxruntime(kernel, features, classes, tmp_path):
    from skl2onnx import to_onnx
    from sklearn.svm import SVC, SVR

    random = np.random.default_rng(features)
    x = random.normal(size=(150, features)).astype(np.float32)
    svm = (SVC if classes else SVR)(kernel=kernel, coef0=0.3)
    svm.fit(x, np.minimum(random.geometric(0.65, len(x)), classes or 9))  # classes of unlike sizes
    options = {"zipmap": False} if classes else None
    model = to_onnx(svm, x[:1], options=options, target_opset=18).SerializeToString()
    samples = [[row[None]] for row in x[:12] + 0.5]
    _, ran = simulate(inspect(model, "m.onnx").model, CORES["m55"], tmp_path, samples)
    assert "_weigh(kernels" in (tmp_path / "out/model.c").read_text()
    session = ort.InferenceSession(model)
    for (sample,), outputs in zip(samples, ran.outputs, strict=True):
        for got, right in zip(outputs, session.run(None, {"X": sample}), strict=True):
            np.testing.assert_allclose(got, right, rtol=1e-4, atol=1e-4)
