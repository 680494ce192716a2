"""An int8 network costs the same as QDQ ONNX and as TFLite, on a simulated Cortex-M4.

onnxruntime quantises a random float network, and so does our quantiser. Both get int8 inputs and
outputs, so neither module converts them.
"""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net, quantised, samples
from tests.support.compiler.operators.simulate import NAME, compile_for
from tests.support.samples.files import npz
from tinymlaas.compiler.integer_io import with_integer_io
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.models.graph.from_onnx.reading import OnnxModel
from tinymlaas.module.toolchain.board_fit import link
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.targets import catalog
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

_SHARE = 0.05


def network(seed: int) -> bytes:
    rng = np.random.default_rng(seed)

    def pick(*items):
        return items[rng.integers(len(items))]

    n = Net(1, pick(1, 3), pick(12, 16), pick(12, 16))

    def conv(x: str, depth: int, outputs: int, size: int, **more) -> str:
        weights = n.weights(outputs, depth // more.get("group", 1), size, size)
        return n("Conv", x, weights, n.weights(outputs), pads=[size // 2] * 4, **more)

    def transposed(x: str, depth: int) -> str:
        size, more = pick((2, {}), (4, {"pads": [1] * 4}))
        weights = n.weights(depth, 8, size, size)
        return n("Relu", n("ConvTranspose", x, weights, n.weights(8), strides=[2, 2], **more))

    def grown(x: str) -> str:
        _, depth, height, width = OnnxModel(n.model(x)).rewriter.shape(x)
        same = [
            lambda: n("Relu", conv(x, depth, pick(8, 16), pick(1, 3))),
            lambda: n("Clip", conv(x, depth, depth, 3, group=depth), 0.0, 6.0),
            lambda: n("Relu", n("Add", x, conv(x, depth, depth, 3))),
            lambda: n(pick("LeakyRelu", "Sigmoid"), conv(x, depth, 8, 1)),
            lambda: n("Mul", x, n("Sigmoid", conv(n("GlobalAveragePool", x), depth, depth, 1))),
            lambda: n("Concat", x, n("Relu", conv(x, depth, 8, 1)), axis=1),
        ]
        smaller = [
            lambda: n("Relu", conv(x, depth, 16, 3, strides=[2, 2])),
            lambda: n(pick("MaxPool", "AveragePool"), x, kernel_shape=[2, 2], strides=[2, 2]),
        ]
        larger = [
            lambda: transposed(x, depth),
            lambda: n("Resize", x, "", [1.0, 1.0, 2.0, 2.0], mode=pick("nearest", "linear")),
        ]
        return pick(*same, *2 * (smaller if min(height, width) > 8 else larger))()

    x = n("Relu", conv("x", n.inputs["x"][1], 8, 3))
    for _ in range(6):
        x = grown(x)
    size = int(np.prod(OnnxModel(n.model(x)).rewriter.shape(x)))
    return n.model(n.dense(n("Flatten", x), 4, size))


def costs(model: bytes, folder: Path, cache: Path) -> dict[str, int]:
    target = catalog.get("mps2-an386").capability_class()
    task, compiled = compile_for(model, target, folder, {})
    library = build_library(job_files.read(folder / "out"), compiled, NAME, target, cache=cache)
    (spec,) = task.summary.inputs
    sample = np.random.default_rng(0).integers(-128, 128, spec.shape, np.int8)
    footprint = link(library, NAME, target, cache=cache)
    ran = run_module(library, NAME, target, compiled, [[sample]], cache=cache)
    return {
        "instructions": ran.instructions,
        "flash": footprint.flash_bytes,
        "ram": footprint.ram_bytes,
    }


@pytest.mark.exhaustive(every=3)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_qdq_onnx_and_tflite_models_cost_the_same(seed, tmp_path, cache):
    real = network(seed)
    inputs = samples(real, 8)
    plain = Criteria(accept_loss=True)  # or some layers might stay in float, unlike onnxruntime's
    request = QuantisationRequest(
        real, "real.onnx", npz(x=np.stack(inputs)), "x.npz", criteria=plain
    )
    tflite = quantise(request, tmp_path).model
    qdq = with_integer_io(quantised(real, calibration=inputs), "qdq.onnx", {}).model
    wanted = costs(tflite, tmp_path / "tflite", cache)
    assert costs(qdq, tmp_path / "onnx", cache) == pytest.approx(wanted, rel=_SHARE)
