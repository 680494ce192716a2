"""Quantised ONNX is verified layer by layer: right modules pass, slightly wrong ones do not."""

from __future__ import annotations

import re
from dataclasses import replace
from importlib import import_module

import numpy as np
import pytest

from tests.integration.compiler.cores import M4, shared
from tests.integration.compiler.twins import twin
from tests.support.compiler.onnx_networks import NETWORKS, Net, quantised
from tests.support.graph.from_onnx.quantised_forms import FORMS
from tests.support.workers.build.in_process import InThisProcess
from tests.support.workers.build.networks import build_with
from tinymlaas.compiler import pipeline
from tinymlaas.compiler.layers import ConvLayer, DequantizeLayer
from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.module.manifest import PARTLY_STEPWISE, STEPWISE, Level
from tinymlaas.module.archive import read_archive
from tinymlaas.module.exports.example import build_example
from tinymlaas.module.golden_vectors import decode_golden, split_samples
from tinymlaas.module.verify.replay.archive_run import verify_golden
from tinymlaas.module.verify.run import RunResult
from tinymlaas.storage import keys
from tinymlaas.workers.build.verification import layer_probe
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.native import plugin as native


def archive_of(model: bytes, cache, board="host", compiler=None, kernels=None):
    compiler = compiler or InThisProcess()
    kernels = kernels or compiler.describe().kernels[0]
    outcome, store, _ = build_with(compiler, model, "m.onnx", cache, kernels, board)
    assert outcome.archive_digest is not None, outcome.report.reasons
    return read_archive(store.get(keys.module_archive(outcome.archive_digest)))


def stepped(n: Net, x: str, scale: float = 1.0) -> str:
    return n("DequantizeLinear", n("QuantizeLinear", x, scale), scale)


def halves() -> bytes:
    """Averages end in halves, which TFLM rounds up and ONNX to even; then a step becomes 100."""
    n = Net(1, 2, 8, 8)
    x = stepped(n, n("AveragePool", stepped(n, "x"), kernel_shape=[2, 1]))
    return n.model(stepped(n, stepped(n, n("Relu", stepped(n, x))), 0.01))


def test_rounding_differences_may_accumulate_but_reruns_must_match(cache):
    archive = archive_of(halves(), cache)
    found, golden = archive.manifest.verification, decode_golden(archive.members)
    assert found.reference.endswith(STEPWISE)
    assert found.numerics.max_rel_error > 0.3
    assert 200 < golden.inputs[0].max() <= 255
    assert (found.layers.compared, found.layers.exact, found.layers.beyond) == (5, 4, None)

    def again(error: float):
        outputs = split_samples([golden.proven[0] + np.float32(error)], golden.samples)
        return verify_golden(
            archive, golden, RunResult(outputs, 1, (), 1, "board", "", Level.MEASURED)
        )

    assert again(0).numerics == found.numerics
    with pytest.raises(VerificationError, match=r"more than the 0\.0001 allowed"):
        again(-0.01)
    assert build_example(archive).outputs[0].bound < 0.001


def three_percent_less(layer):
    if isinstance(layer, DequantizeLayer):
        return replace(layer, scale=layer.scale * 0.97)
    multipliers = (layer.quant.multipliers * 0.97).astype(np.int32)
    return replace(layer, quant=replace(layer.quant, multipliers=multipliers))


def planted(monkeypatch, model: bytes, cache, kind, *, probe_too=True) -> tuple[str, str]:
    """Return why the module fails whose last layer of `kind` is wrong, and that layer's result."""
    honest, names = pipeline.optimise, []

    def optimise(program, switches):
        done = honest(program, switches)
        last = [step for step in done.steps if isinstance(step.layer, kind)][-1]
        names.append(done.values[last.outputs[0]].name)
        wrong = replace(last, layer=three_percent_less(last.layer))
        steps = tuple(wrong if step is last else step for step in done.steps)
        return replace(done, steps=steps) if probe_too or not switches.stepwise else done

    monkeypatch.setattr(pipeline, "optimise", optimise)
    report = build_with(InThisProcess(), model, "m.onnx", cache, "portable", "host")[0].report
    assert report.status == "failed"
    return report.reasons[0], names[-1]


@pytest.mark.parametrize(
    "model",
    [
        lambda: quantised(NETWORKS["classifier"](), kind="QUInt8"),
        pytest.param(
            lambda: twin(shared("kws_int8"))[0], marks=[pytest.mark.slow, pytest.mark.shared]
        ),
    ],
    ids=["classifier", "kws"],
)
def test_a_layer_that_is_three_percent_off_is_named(model, monkeypatch, cache):
    reason, name = planted(monkeypatch, model(), cache, ConvLayer)
    assert re.search(rf"Conv\+QuantizeLinear '{name}' is off by [2-8] steps", reason)


@pytest.mark.slow
def test_layerwise_check_finds_a_fault_after_the_last_rounding(monkeypatch, cache):
    assert (
        "is off by 0.03 of the range" in planted(monkeypatch, halves(), cache, DequantizeLayer)[0]
    )


@pytest.mark.slow
def test_layerwise_check_finds_a_fault_absent_from_the_probe_build(monkeypatch, cache):
    reason, _ = planted(monkeypatch, halves(), cache, DequantizeLayer, probe_too=False)
    assert "different results when it keeps its tensors" in reason


@pytest.mark.slow
def test_a_dynamically_quantised_models_probe_returns_only_outputs(monkeypatch, cache, tmp_path):
    n = Net(4, 16)
    x = n("Tanh", n("MatMul", "x", n.weights(16, 16)))
    (original := tmp_path / "float.onnx").write_bytes(n.model(n("MatMul", x, n.weights(16, 8))))
    quantize_dynamic = import_module("onnxruntime.quantization").quantize_dynamic
    quantize_dynamic(original, model := tmp_path / "dynamic.onnx")
    run_module = layer_probe.run_module
    returned_tensors = []

    def count_tensors(library, name, target, module, samples, **options):
        returned_tensors.append(len(module.outputs))
        return run_module(library, name, target, module, samples, **options)

    monkeypatch.setattr(layer_probe, "run_module", count_tensors)
    archive_of(model.read_bytes(), cache)
    assert returned_tensors == [1]


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("name", NETWORKS)
def test_correct_modules_pass_layerwise_verification(name, form, cache):
    model = quantised(NETWORKS[name](), **FORMS[form])
    found = archive_of(
        model, cache, compiler=BuiltInCompiler(native.__name__)
    ).manifest.verification
    assert found.reference.endswith(STEPWISE)


@pytest.mark.slow
def test_unobservable_rounding_is_not_reported_as_proven(cache):
    n = Net(1, 2, 8, 8)
    x = stepped(n, n("AveragePool", stepped(n, "x"), kernel_shape=[2, 1]))
    model = n.model(n("DequantizeLinear", *n("DynamicQuantizeLinear", x, results=3)))
    archive = archive_of(model, cache, compiler=BuiltInCompiler(native.__name__), kernels="tvm")
    assert archive.manifest.verification.reference.endswith(PARTLY_STEPWISE)
    assert not decode_golden(archive.members).proven


@pytest.mark.slow
def test_layerwise_check_works_when_the_probe_exceeds_board_ram(cache):
    n = Net(1, 2, 20, 20)
    x = stepped(n, n("AveragePool", stepped(n, "x"), kernel_shape=[2, 1]))
    for _ in range(24):
        x = stepped(n, x)
    found = archive_of(n.model(x), cache, "arduino-mega2560").manifest.verification
    assert (found.level, found.layers.compared) == (Level.SIMULATED, 26)


@pytest.mark.slow
@pytest.mark.shared
def test_onnx_version_of_a_reference_model_passes_layerwise_verification(cache):
    found = archive_of(twin(shared("kws_int8"))[0], cache, M4).manifest.verification
    assert found.reference.endswith(STEPWISE)
