"""A model that int8 damages is repaired with a few wider layers, and compiles like any other.

The results are judged on fresh samples, by onnxruntime and NumPy.
"""

from pathlib import Path

import numpy as np
import pytest
from ai_edge_litert.interpreter import Interpreter

import tinymlaas
from tests.integration.prepare.quantise import fragile_models as fragile
from tests.integration.prepare.quantise.onnx_chains import step
from tests.support.samples.files import npz
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.contract.tensors import DType
from tinymlaas.models import state_pairs
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import summarise
from tinymlaas.prepare.quantise import mixed_precision, repair
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

MODELS = ("detector", "weather", "weather_window", "three_units", "spectrum", "recurrent")
M4, M0, NPU = "nucleo-l4r5zi", "arduino-zero", "corstone-300-u55-128"


def quantised(case, activations=Activations.INT8, **criteria):
    samples, asked = npz(x=case.samples(200)), Criteria(**criteria)
    return quantise(
        QuantisationRequest(case.model, "m", samples, "c", activations, criteria=asked), Path()
    )


def in_floats(case, samples):
    session = ort.InferenceSession(case.model)
    return np.array([session.run(None, {"x": each})[0] for each in samples])


def in_litert(model, samples):
    interpreter, results = Interpreter(model_content=model), []
    interpreter.allocate_tensors()
    (given,), (result,) = interpreter.get_input_details(), interpreter.get_output_details()
    for x in samples:
        scale, zero = given["quantization"]
        limits = np.iinfo(given["dtype"]) if scale else None
        value = np.clip(np.rint(x / scale) + zero, limits.min, limits.max) if scale else x
        interpreter.set_tensor(given["index"], value.astype(given["dtype"]))
        interpreter.invoke()
        scale, zero = result["quantization"]
        results.append(
            (interpreter.get_tensor(result["index"]).astype(float) - zero) * (scale or 1)
        )
    return np.array(results)


def worst_noise(got, want):
    """Return the largest RMS error of a channel, as a share of its standard deviation."""
    got, want = (
        np.moveaxis(x, 2, 0).reshape(want.shape[2], -1) for x in (got.reshape(want.shape), want)
    )
    return (np.sqrt(np.mean((got - want) ** 2, axis=1)) / want.std(axis=1)).max()


@pytest.mark.wide("detector", "weather", "three_units", "spectrum")
@pytest.mark.parametrize("name", MODELS)
def test_a_damaged_model_is_repaired_and_keeps_int8_layers(name):
    case = getattr(fragile, name)()
    fresh = case.samples(200, seed=1)
    want, mixed, plain = in_floats(case, fresh), quantised(case), quantised(case, accept_loss=True)
    assert worst_noise(in_litert(plain.model, fresh), want) > 0.3
    assert worst_noise(in_litert(mixed.model, fresh), want) < 0.15
    assert (plain.report.mixed, mixed.report.mixed, mixed.report.warnings) == (False, True, ())
    for layer in mixed.report.layers:
        assert layer.origin.startswith("operator ")
        assert layer.reason.startswith(("in int8, the error", "in int8, the mAP")) == (
            layer.dtype is not DType.INT8
        )
    weighted = [
        x.dtype for x in mixed.report.layers if x.operator in ("CONV_2D", "FULLY_CONNECTED", "LOOP")
    ]
    assert weighted.count(DType.INT8) >= max(len(weighted) - 1, 1)
    assert quantised(case).model == mixed.model


def test_damaged_int16_model_is_repaired_with_mixed_precision():
    layers = quantised(fragile.three_units(), Activations.INT16X8).report.layers
    assert [layer.dtype for layer in layers] == [DType.INT16, DType.FLOAT32]


def test_a_layer_gets_int16_where_that_is_enough():
    steps = fragile.dense(8, 16), step("Relu"), fragile.dense(16, 2, np.float32([300, 1]))
    report = quantised(fragile.chained((1, 8), (1, 2), *steps)).report
    assert [layer.dtype for layer in report.layers] == [DType.INT8, DType.INT16]
    assert (report.inputs[0].dtype, report.outputs[0].dtype) == (DType.INT8, DType.INT16)


def test_square_root_kept_in_float_handles_zero_input():
    steps = fragile.dense(8, 16), step("Relu"), fragile.dense(16, 3, fragile.UNITS)
    case = fragile.chained((1, 8), (1, 3), *steps, step("Relu"), step("Sqrt"))
    fresh, made = case.samples(100, seed=1), quantised(case)
    assert ("RSQRT", DType.FLOAT32) in {(x.operator, x.dtype) for x in made.report.layers}
    assert worst_noise(in_litert(made.model, fresh), in_floats(case, fresh)) < 0.15


def test_healthy_model_skips_the_mixed_precision_search(monkeypatch):
    monkeypatch.delattr(repair, "search_mixed_precision")
    report = quantised(fragile.chained((1, 8), (1, 1), fragile.dense(8, 1))).report
    assert "layers" not in report.model_dump_json()


def test_unrepairable_model_is_quantised_plainly_with_a_damage_warning():
    case = fragile.chained(
        (1, 3), (1, 3), *fragile.STANDARDISE[:1], scaled=lambda x: fragile.MEAN + x / 10
    )
    made = quantised(case)
    assert made.model == quantised(case, accept_loss=True).model
    assert "damages the model" in made.report.warnings[0]


@pytest.mark.parametrize(("allowed", "all_tried"), [(48, True), (4, False)])
def test_mixed_precision_search_takes_few_runs_and_survives_its_run_limit(
    monkeypatch, allowed, all_tried
):
    case, runs, evaluated = fragile.three_units(depth=16), [], mixed_precision._evaluate
    monkeypatch.setattr(mixed_precision, "INT8_RUNS", allowed)
    monkeypatch.setattr(mixed_precision, "_evaluate", lambda *x: runs.append(x) or evaluated(*x))
    fresh, made = case.samples(100, seed=1), quantised(case)
    assert len(runs) <= min(allowed + mixed_precision.INT16_RUNS, len(made.report.layers) - 1)
    assert (
        any("the search ended before" in layer.reason for layer in made.report.layers) != all_tried
    )
    assert worst_noise(in_litert(made.model, fresh), in_floats(case, fresh)) < 0.15


def test_state_input_and_output_get_the_same_type_in_mixed_precision():
    noise = np.random.default_rng(0).standard_normal((200, 11))
    samples = npz(x=noise[:, :8], h_in=noise[:, 8:])
    made = quantise(QuantisationRequest(fragile.with_state(), "m", samples, "c"), Path())
    assert made.report.mixed
    assert made.report.inputs[0].dtype is DType.INT8
    summary = summarise(made.model, ModelFormat.TFLITE)
    assert state_pairs.resolve_user_pairs(summary, {"h_in": "h_out"}) == ((1, 1),)


def test_a_mixed_model_that_is_mostly_float_counts_as_quantised():
    steps = fragile.dense(3, 4), step("Relu"), fragile.dense(4, 96, np.tile(fragile.UNITS, 32))
    case = fragile.chained((1, 3), (1, 96), *fragile.STANDARDISE, *steps, scaled=fragile.in_units)
    made = quantised(case)
    assert summarise(made.model, ModelFormat.TFLITE).dtype is DType.FLOAT32
    assert {each.dtype for each in (*made.report.inputs, *made.report.outputs)} == {DType.FLOAT32}
    with pytest.raises(UsageError, match="is already quantised"):
        quantised(case._replace(model=made.model))


def test_outlier_calibration_sample_does_not_change_the_model():
    case = fragile.chained((1, 8), (1, 1), fragile.dense(8, 16), step("Relu"), fragile.dense(16, 1))
    samples = np.concatenate([case.samples(200), np.full((1, 1, 8), 9999, np.float32)])
    made = quantise(QuantisationRequest(case.model, "m", npz(x=samples), "c"), Path())
    assert made.model == quantised(case).model
    assert "sample 200 has values far beyond" in made.report.warnings[0]


def compiled(cli, case, board, *more, samples=None):
    """Compile only the quantised form, and return the command's result."""
    (cli.home / "m.onnx").write_bytes(case.model)
    np.savez(cli.home / "c.npz", x=case.samples(100) if samples is None else samples)
    compiler = "ethos-u" if board == NPU else "native"
    options = ("--board", board, "--compiler", compiler, "--calibration", "c.npz", "--int8")
    done = cli("compile", "m.onnx", *options, *more)
    assert done.status == 0, done.err
    return done


def chosen(done):
    report = done.json["candidates"][done.json["chosen"]]
    assert report["status"] == "verified"
    return report


def real_outputs(cli, done, samples):
    np.savez(cli.home / "fresh.npz", x=samples)
    ran = cli("run", done.json["module"], "fresh.npz", "--json")
    assert ran.status == 0, ran.err
    steps = done.json["quantisation"]["outputs"][0]["quantization"] or {"scale": 1, "zero_point": 0}
    return (np.array([each[0] for each in ran.json["outputs"]]) - steps["zero_point"]) * steps[
        "scale"
    ]


def test_a_mixed_detector_is_right_and_takes_at_most_130_percent_of_the_cycles(cli):
    case = fragile.detector()
    mixed, fresh = compiled(cli, case, M4, "--first", "--json"), case.samples(10, seed=1)
    assert worst_noise(real_outputs(cli, mixed, fresh), in_floats(case, fresh)) < 0.1
    shown = compiled(cli, case, M4, "--first", "--report", "report.html").out
    assert "int8 would damage" in shown
    assert "in int8, the error of the scores" not in shown
    for text in (
        compiled(cli, case, M4, "--first", "--details").out,
        (cli.home / "report.html").read_text(),
    ):
        assert "operator 0, Conv" in text
        assert "in int8, the error of the scores" in text
    plain = compiled(cli, case, M4, "--first", "--json", "--accept-loss")
    assert "layers" not in plain.json["quantisation"]
    assert chosen(plain)["cycles"] < chosen(mixed)["cycles"] <= 1.3 * chosen(plain)["cycles"]


@pytest.mark.pairwise(each=1)
@pytest.mark.wide("weather-host")
@pytest.mark.parametrize("board", [M4, M0, "host", NPU])
@pytest.mark.parametrize("name", MODELS)
def test_mixed_precision_module_is_verified_and_correct(cli, name, board):
    case = getattr(fragile, name)()
    done, fresh = compiled(cli, case, board, "--first", "--json"), case.samples(30, seed=1)
    assert done.json["quantisation"]["layers"]
    chosen(done)
    assert worst_noise(real_outputs(cli, done, fresh), in_floats(case, fresh)) < 0.2


@pytest.mark.slow
@pytest.mark.parametrize("board", [M4, M0])
def test_a_stream_takes_floats_into_a_mixed_model(cli, board):
    case = fragile.weather_window()
    recording = case.samples(40).reshape(-1, 3)
    done = compiled(cli, case, board, "--first", "--json", "--stream", "4", samples=recording)
    chosen(done)
    fresh = case.samples(20, seed=1)
    got = real_outputs(cli, done, fresh.reshape(-1, 3))[3::4]
    assert worst_noise(got, in_floats(case, fresh)) < 0.2


@pytest.mark.slow
def test_a_mixed_module_feeds_its_state_back(cli):
    model, noise = fragile.with_state(), np.random.default_rng(0).standard_normal((200, 1, 11), "f")
    (cli.home / "m.onnx").write_bytes(model)
    np.savez(cli.home / "c.npz", x=noise[..., :8], h_in=noise[..., 8:])
    options = ("--calibration", "c.npz", "--int8", "--state", "h_in=h_out", "--first", "--json")
    done = cli("compile", "m.onnx", "--board", M4, "--compiler", "native", *options)
    assert done.status == 0, done.err
    session, state, want = ort.InferenceSession(model), np.zeros((1, 3), "f"), []
    for x in noise[:30, :, :8]:
        y, state = session.run(None, {"x": x, "h_in": state})
        want.append(y)
    assert worst_noise(real_outputs(cli, done, noise[:30, :, :8]), np.array(want)) < 0.1


@pytest.mark.slow
@pytest.mark.parametrize("board", [M4, M0, NPU])
def test_features_feed_a_mixed_model(cli, board):
    """The mean of an axis is near 1,000, while its spectrum's logarithms hardly vary."""
    keys = {"kind": "motion", "sample_rate": 50, "axes": 1, "resolution": 0.1, "window": 64}
    (cli.home / "f.toml").write_text("".join(f"{key} = {value!r}\n" for key, value in keys.items()))
    offsets = np.float32([1000, *[0] * 17])
    steps = step("Sub", offsets), fragile.dense(18, 32), step("Relu"), fragile.dense(32, 1)
    case = fragile.chained((1, 18), (1, 1), *steps)
    clips = (1000 + np.random.default_rng(0).normal(size=(130, 64, 1))).astype(np.float32)
    done = compiled(
        cli, case, board, "--first", "--json", "--features", "f.toml", samples=clips[:100]
    )
    assert done.json["quantisation"]["inputs"][0]["dtype"] != "int8"
    chosen(done)
    features = [np.reshape(tinymlaas.compute_features(keys, x), (1, 18)) for x in clips[100:]]
    assert worst_noise(real_outputs(cli, done, clips[100:]), in_floats(case, features)) < 0.2
