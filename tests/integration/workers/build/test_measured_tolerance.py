"""Where rounding alone moves a float model's outputs, its right module passes and a wrong fails."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.support.compiler.loop_models import looping
from tests.support.compiler.onnx_networks import Net
from tests.support.workers.build.networks import build_with
from tests.support.workers.build.planted import Misled
from tests.support.workers.compilers.tvm.tflite_models import Op, Tensor, build
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.models.reference import TfliteReference
from tinymlaas.module.archive import read_archive
from tinymlaas.module.exports.example import build_example
from tinymlaas.module.golden_vectors import decode_golden
from tinymlaas.module.verify.reference.noisy_models import find_rounding_layers, make_noisy_models
from tinymlaas.module.verify.replay.archive_run import replay_golden
from tinymlaas.storage import keys

ROWS, UNITS = 150, 32


def dynamic_range(function: str = "TANH", gain: float = 1.0, error: float = 0.0) -> bytes:
    """Four dense layers with int8 weights and float inputs; the last two give outputs.

    `gain` multiplies one unit of the second. All results are off by the share `error`.
    """
    rng, shape = np.random.default_rng(1), (ROWS, UNITS)
    tensors, operators = [Tensor(shape)], []
    for layer in range(4):
        weights, source = rng.integers(-127, 128, (UNITS, UNITS)), len(tensors) - 1
        weights[3] = weights[3] * (gain if layer == 1 else 1)
        tensors.append(Tensor(weights.shape, "int8", weights.astype("i1"), (1 + error) / 350))
        tensors += [Tensor(shape), Tensor(shape)]
        operators += [
            Op("FULLY_CONNECTED", [source, source + 1, -1], [source + 2], "FullyConnectedOptions"),
            Op(function, [source + 2], [source + 3]),
        ]
    return build(tensors, operators, [0], [9, 12])


def log_spectrum(gain: float = 1.0, *, nudged: bool = False) -> bytes:
    """The logarithm of a Fourier transform's power, whose sums cancel for a constant input.

    With its weights `nudged` by one last place, it stands for a module that rounds otherwise.
    """
    length, bins = 400, 24
    angles = 2 * np.pi * np.outer(np.arange(8, 8 + bins), np.arange(length)) / 512
    weights = (np.cos(angles) * np.hanning(length)).astype("f4")
    weights[3] *= gain
    tensors = [
        Tensor((1, length)),
        Tensor(weights.shape, data=np.nextafter(weights, np.float32(2)) if nudged else weights),
    ]
    tensors += [Tensor((1, bins)), Tensor((1, bins)), Tensor((1,), data=np.float32([1e-12]))]
    tensors += [Tensor((1, bins)), Tensor((1, bins))]
    operators = [
        Op("FULLY_CONNECTED", [0, 1, -1], [2], "FullyConnectedOptions"),
        Op("MUL", [2, 2], [3], "MulOptions"),
        Op("ADD", [3, 4], [5], "AddOptions"),
        Op("LOG", [5], [6]),
    ]
    return build(tensors, operators, [0], [6])


def build_twin(model: bytes, twin: bytes, cache):
    return build_with(Misled("native", twin), model, "model", cache, "portable", "host")


def read_module(model: bytes, cache, twin: bytes | None = None):
    outcome, store, _ = build_twin(model, twin or model, cache)
    assert outcome.report.status is CandidateStatus.VERIFIED, outcome.report.reasons
    assert not outcome.report.coverage.weak
    return read_archive(store.get(keys.module_archive(outcome.archive_digest)))


@pytest.mark.parametrize("function", ["TANH", pytest.param("LOGISTIC", marks=pytest.mark.slow)])
def test_dynamic_range_module_is_verified_with_a_measured_tolerance(function, cache):
    """An error of some last places makes sure that some values round to other steps."""
    archive = read_module(dynamic_range(function), cache, dynamic_range(function, error=4e-6))
    numerics = archive.manifest.verification.numerics
    assert 1e-4 < numerics.max_rel_error <= numerics.tolerance < 0.05
    replay_golden(archive, cache)
    assert all(each.bound > 1e-3 for each in build_example(archive).outputs)


@pytest.mark.slow
def test_dynamic_range_module_that_rounds_as_litert_keeps_the_usual_tolerance(cache):
    assert (
        read_module(dynamic_range("RELU"), cache).manifest.verification.numerics.tolerance == 1e-4
    )


@pytest.mark.slow
def test_measured_tolerance_excuses_no_weakened_unit(cache):
    report = build_twin(dynamic_range(), dynamic_range(gain=0.8), cache)[0].report
    assert report.status is CandidateStatus.FAILED
    assert "gives different results" in report.reasons[0]


@pytest.mark.slow
def test_sums_that_cancel_on_a_golden_input_refuse_only_a_wrong_module(cache):
    model = log_spectrum()
    numerics = read_module(model, cache, log_spectrum(nudged=True)).manifest.verification.numerics
    assert 1e-4 < numerics.tolerance <= 0.01
    report = build_twin(model, log_spectrum(gain=1.01), cache)[0].report
    assert report.status is CandidateStatus.FAILED


def normalised_logarithm(form: str, mean_factor: float = 1.0) -> bytes:
    """A normalisation of logarithms, which magnifies the last place of a flat input's mean."""
    shape = (1, 100)
    if form == "onnx":
        n = Net(*shape)
        x = n("Log", n("Add", n("Mul", "x", "x"), 1e-7))
        centred = n("Sub", x, n("Mul", n("ReduceMean", x), mean_factor))
        variance = n("Add", n("ReduceMean", n("Mul", centred, centred)), 1e-11)
        return n.model(n("Div", centred, n("Sqrt", variance)))
    tensors = [Tensor(shape), Tensor((1,), "int32", np.int32([1]))]
    tensors += [Tensor((1,), data=np.float32([each])) for each in (1e-7, mean_factor, 1e-11)]
    operators = []

    def add(name: str, *inputs: int) -> int:
        reduces = name == "MEAN"
        tensors.append(Tensor((1, 1) if reduces else tensors[inputs[0]].shape))
        options = ("ReducerOptions", {"keepDims": True}) if reduces else (f"{name.title()}Options",)
        operators.append(Op(name, inputs, [len(tensors) - 1], *(options if inputs[1:] else ())))
        return len(tensors) - 1

    x = add("LOG", add("ADD", add("MUL", 0, 0), 2))
    centred = add("SUB", x, add("MUL", add("MEAN", x, 1), 3))
    variance = add("ADD", add("MEAN", add("MUL", centred, centred), 1), 4)
    result = add("DIV", centred, add("SQRT", variance))
    return build(tensors, operators, [0], [result])


@pytest.mark.slow
@pytest.mark.parametrize("form", ["onnx", "tflite"])
def test_ill_conditioned_golden_input_is_left_out_and_widens_no_tolerance(form, cache):
    model = normalised_logarithm(form)
    archive = read_module(model, cache, normalised_logarithm(form, 1 + 2.0**-22))
    assert archive.manifest.verification.numerics.tolerance == 1e-4
    assert all(each.any() for each in decode_golden(archive.members).inputs[0])
    replay_golden(archive, cache)
    report = build_twin(model, normalised_logarithm(form, 1.002), cache)[0].report
    assert report.status is CandidateStatus.FAILED


def test_noise_reaches_a_dynamic_range_layer_inside_a_loop():
    model = looping()
    body = model.others[1]
    number = next(op.inputs[1] for op in body.operators if op.name == "FULLY_CONNECTED")
    weights = body.tensors[number]
    body.tensors[number] = replace(weights, dtype="int8", scale=0.02, data=weights.data * 50)
    data, rng = model.to_bytes(), np.random.default_rng(0)
    sample = [rng.normal(size=model.tensors[n].shape).astype("f4") for n in model.inputs]
    assert find_rounding_layers(data) == [(2, 1)]
    wanted = TfliteReference(data).run(sample)[2]
    for noisy in make_noisy_models(data, 2):
        assert 0 < np.abs(TfliteReference(noisy).run(sample)[2] - wanted).max() < 0.05
