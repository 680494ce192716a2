"""``--int8-weights`` from the command line, with state, streams, new weights and verification."""

from __future__ import annotations

import numpy as np
import pytest

import tinymlaas
from tests.support.cli.retraining import compile_module, make_image, predict, run_firmware
from tests.support.compiler import rounded_networks as networks
from tests.support.compiler.onnx_networks import Net
from tests.support.faults.faulty_module import FaultyModule
from tests.support.faults.planted_faults import Check, make_native_job, without_sandbox
from tests.support.quantise.uneven_inputs import LOUDNESS, STANDARD, W, make_model
from tinymlaas.models.int8_weights import change_matrices
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import inspect
from tinymlaas.module.archive import read_archive
from tinymlaas.module.verify.reference import rounding_tolerance
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.prepare.quantise.int8_weights import round_weights
from tinymlaas.prepare.quantise.source_model import read_float_model
from tinymlaas.workers.build.verification.reference_outputs import make_reference

pytestmark = pytest.mark.slow


def compile_rounded(cli, file: str, *arguments: str, board: str = "host"):
    options = ("--int8-weights", "--option=objective=latency", "--json")
    built = cli("compile", file, "--board", board, *options, *arguments)
    assert built.status == 0, built.err
    return built


@pytest.mark.parametrize("board", ["host", "arduino-mega2560", "msp-exp430fr5994"])
def test_a_model_with_state_needs_no_samples_and_says_that_its_loss_is_unknown(cli, board):
    (cli.home / "cell.onnx").write_bytes(networks.cell())
    built = compile_rounded(cli, "cell.onnx", "--state=auto", board=board)
    assert all(each["int8_weights"] for each in built.json["candidates"])
    assert "the loss is not known" in " ".join(built.json["quantisation"]["warnings"])
    module = cli.home / built.json["module"]
    # Another C compiler may round an input to the next step, so self-tests need some room.
    assert 1e-4 < read_archive(module.read_bytes()).manifest.verification.numerics.tolerance < 1e-3
    if board != "host":
        return
    recording = np.random.default_rng(0).normal(size=(200, 1, 20)).astype(np.float32)
    session = ort.InferenceSession(networks.cell())
    state = np.zeros((1, 1, 33), np.float32)
    expected = []
    for x in recording:
        y, state = session.run(None, {"x": x[None], "h": state})
        expected.append(y)
    loaded = tinymlaas.load(module, key=cli.home / ".config/tinymlaas/development.pub")
    errors = np.ravel(loaded.predict(recording, sequence=True)) - np.ravel(expected)
    assert 0.001 < errors.std() / np.std(expected) < 0.02
    rebuilt = cli("rebuild", module, "--model", "cell.onnx")
    assert rebuilt.status == 0, rebuilt.err


def test_data_alone_measures_the_loss_and_a_rebuild_does_not_need_it(cli):
    (cli.home / "cell.onnx").write_bytes(networks.cell())
    np.save(cli.home / "x.npy", np.random.default_rng(0).normal(size=(200, 1, 20)))
    built = compile_rounded(cli, "cell.onnx", "--state=auto", "--data=x.npy")
    assert built.json["quantisation"]["evaluation"]["samples"] == 200
    rebuilt = cli("rebuild", built.json["module"], "--model", "cell.onnx")
    assert rebuilt.status == 0, rebuilt.err


def test_a_model_with_state_that_is_too_large_is_told_of_int8_weights(cli):
    (cli.home / "cell.onnx").write_bytes(networks.cell())
    options = ("--board=rpi-pico2", "--state=auto", "--max-flash=16k", "--compiler=native")
    refused = cli("compile", "cell.onnx", *options)
    assert refused.status == 2
    assert "--int8-weights" in refused.out + refused.err


def test_pointwise_layers_of_a_stream_are_stored_as_int8(cli):
    n = Net(1, 3, 12)
    x = n.conv(n("Relu", n.conv("x", 96, 3, 3)), 96, 96, 1)
    (cli.home / "net.onnx").write_bytes(n.model(n.dense(n("Flatten", x), 9, 960)))
    built = compile_rounded(cli, "net.onnx", "--stream=2", "--time-axis=2", board="rpi-pico2")
    assert built.json["candidates"][built.json["chosen"]]["flash_bytes"] < 30_000  # float: 75,000


def test_the_loop_of_a_keras_layer_is_stored_as_int8(cli):
    keras = pytest.importorskip("keras")
    keras.utils.set_random_seed(0)
    layers = [keras.Input((6, 48), batch_size=1), keras.layers.GRU(48), keras.layers.LSTM(48)]
    layers.insert(2, keras.layers.RepeatVector(3))
    keras.Sequential(layers).save(cli.home / "net.keras")
    built = compile_rounded(cli, "net.keras", board="rpi-pico2")
    assert built.json["candidates"][built.json["chosen"]]["flash_bytes"] < 50_000  # float: 130,000


def classifier(seed: int) -> bytes:
    n = Net(1, 40)
    n.rng = np.random.default_rng(seed)
    arrays = n.weights(96, 20)[None], n.weights(96, 24)[None]
    x = n("Flatten", n("LSTM", n("Reshape", "x", [2, 1, 20]), *arrays, hidden_size=24), axis=0)
    return n.model(n.dense(n("Relu", n.dense(x, 30, 48)), 3, 30))


def test_an_updatable_module_takes_another_float_training(cli):
    for seed in (1, 2):
        (cli.home / f"{seed}.onnx").write_bytes(classifier(seed))
    module = compile_module(cli, "1.onnx", "--int8-weights", "--labels=a,b,c")
    make_image(cli, "2.onnx", module)
    assert (cli.home / "new.tmi").stat().st_size < len(classifier(2)) / 2
    x = np.random.default_rng(0).normal(size=(50, 40)).astype(np.float32)
    _, scores = run_firmware(module, x)
    assert np.abs(scores - predict(classifier(2), x)).max() < 0.01


def test_calibration_fits_large_offsets_also_in_new_weights_and_in_a_rebuild(cli):
    offsets = 200 * STANDARD[0]
    rows = (offsets + STANDARD).astype("f4")
    (cli.home / "net.onnx").write_bytes(model := make_model(offsets, 1.0, "linear"))
    np.save(cli.home / "x.npy", rows[:100])
    options = ("--board=host", "--int8-weights", "--option=objective=latency", "--meaning=values")
    for accepts in ([], ["--accept-loss"]):
        tested = cli("compile", "net.onnx", *options, "--data=x.npy", *accepts)
        said = " ".join((tested.out + tested.err).split())
        assert tested.status == (0 if accepts else 2), said
        assert "give other samples as --calibration" in said
    assert "of its standard deviation" in said

    labels = ",".join(f"c{number}" for number in range(32))
    fitted = ("--int8-weights", "--calibration=x.npy", f"--labels={labels}")
    module = compile_module(cli, "net.onnx", *fitted)
    rebuilt = cli("rebuild", module, "--model=net.onnx", "--calibration=x.npy")
    assert rebuilt.status == 0, rebuilt.err
    unfitted = cli("image", "net.onnx", "--for", module, "-o", "plain.tmi")
    assert "were fitted to samples" in " ".join((unfitted.out + unfitted.err).split())
    make_image(cli, "net.onnx", module, "--calibration=x.npy")
    x = rows[-30:]
    assert np.std(run_firmware(module, x)[1] - predict(model, x)) < 0.015


@pytest.mark.parametrize(
    ("inputs", "arguments", "reason"),
    [(8, (), "Leave out --int8-weights"), (32, ("--compiler=iree",), "weights as floats")],
)
def test_a_job_that_would_store_floats_is_refused(cli, inputs, arguments, reason):
    (cli.home / "net.onnx").write_bytes(networks.dense(inputs, 32))
    refused = cli("compile", "net.onnx", "--board=host", "--int8-weights", *arguments)
    assert refused.status == 2
    assert reason in " ".join((refused.out + refused.err).split())


@pytest.mark.parametrize("steps", [0, 1])
def test_verification_notices_single_weights_that_are_one_step_off(steps, tmp_path):
    def move_smallest_weight(rows):
        rows = rows.copy()
        rows[0, np.abs(rows[0]).argmin()] += steps * np.abs(rows[0]).max() / 127
        return rows

    found = inspect(networks.with_int8_weights(networks.cell()), "model")
    files = ModelFiles(found.summary, found.model, found.model)
    job = make_native_job(files, {})
    twin = change_matrices(found.model, found.format, move_smallest_weight)
    module = FaultyModule(job.task, twin, tmp_path, "-O0")
    with without_sandbox():
        fault = Check(job, files, module).find_fault(make_reference(files).head(60))
    assert bool(fault) == bool(steps), fault


@pytest.mark.parametrize("fault", ["", "one step", "no allowance"])
def test_allowance_for_rounded_inputs_is_needed_and_hides_no_wrong_weight(
    fault, tmp_path, monkeypatch
):
    def move_a_weight(rows):
        rows = rows.copy()
        rows[0, 0] += (fault == "one step") * np.abs(rows[0]).max() / 127
        return rows

    n = Net(1, 48)
    model = n.model(n("MatMul", n("Mul", "x", LOUDNESS), W.T))
    rounded = round_weights(*read_float_model(model, "model", {}), input_factors=False)
    found = inspect(rounded.model, "model")
    files = ModelFiles(found.summary, found.model, found.model)
    job = make_native_job(files, {})
    twin = change_matrices(found.model, found.format, move_a_weight)
    module = FaultyModule(job.task, twin, tmp_path, "-O0")
    if fault == "no allowance":
        monkeypatch.setattr(rounding_tolerance, "add_input_rounding", lambda data, _: data)
    with without_sandbox():
        why = Check(job, files, module).find_fault(make_reference(files).head(60))
    assert bool(why) == bool(fault), why
