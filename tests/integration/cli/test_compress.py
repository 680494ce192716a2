"""`tinymlaas compress`, as a user runs it."""

import os
import signal
import subprocess
import sys

import numpy as np
import pytest

from tests.support.compression.networks import (
    by_litert,
    dense,
    npz,
    renamed,
    wave_classifier,
    waves,
)
from tests.support.optional import needs
from tinymlaas.models.summary import inspect

FILES = ("waves.onnx", "--calibration", "fit.npz", "--data", "check.npz")
X, LABELS = waves(300, 2)


@pytest.fixture
def home(cli):
    (cli.home / "waves.onnx").write_bytes(wave_classifier())
    (cli.home / "fit.npz").write_bytes(npz(x=waves(300, 1)[0]))
    (cli.home / "check.npz").write_bytes(npz(x=X, labels=LABELS))
    return cli.home


@pytest.mark.slow
@pytest.mark.parametrize("name", ["small.tflite", "small.onnx"])
def test_compressed_model_compiles_within_the_limit(cli, home, name):
    needs("matplotlib", "plot")
    limit = ("--board", "nucleo-l4r5zi", "--max-flash", "9000")
    done = cli("compress", *FILES, *limit, "--effort", "0", "-o", name, "--plot", "front.png")
    assert done.status == 0, done.err
    assert "for another board, use --board" not in done.err
    assert "points of accuracy on 300 samples" in done.out
    assert (home / "front.png").read_bytes().startswith(b"\x89PNG")
    *_, command = done.out.splitlines()
    compiled = cli(*command.split()[2:], "--json")
    assert compiled.status == 0, compiled.err
    assert compiled.json["candidates"][compiled.json["chosen"]]["flash_bytes"] <= 9000


@pytest.mark.slow
def test_loss_limit_met_only_on_fitting_samples_counts_as_missed(cli, home):
    x, labels = waves(400, 1)
    (home / "fit.npz").write_bytes(npz(x=x[labels < 2], labels=labels[labels < 2]))
    limits = ("--max-instructions", "25000", "--max-loss", "2%", "--effort", "0.05")
    done = cli("compress", *FILES, *limits, "-o", "small.tflite", "--json")
    found = by_litert((home / "small.tflite").read_bytes(), x[labels < 2]).argmax(axis=1)
    assert np.mean(found == labels[labels < 2]) > 0.98
    assert (done.status, done.json["met"]) == (2, False)
    assert done.json["written"]["loss"]["value"] > 0.02
    assert "more than --max-loss 2%" in done.err
    assert "those of nucleo-l4r5zi; for another board, use --board" in done.err


def test_compressed_student_keeps_its_own_tensor_names(cli, home):
    (home / "own.onnx").write_bytes(renamed(renamed(wave_classifier(8), "x", "in"), "y", "out"))
    asked = ("--student", "own.onnx", "--effort", "0.005", "--max-loss", "50%")
    done = cli("compress", *FILES, *asked, "-o", "small.tflite")
    assert done.status == 0, done.err
    found = inspect((home / "small.tflite").read_bytes(), "small.tflite").summary
    assert [each.name for each in (*found.inputs, *found.outputs)] == ["in", "out"]


@pytest.mark.slow
def test_time_limit_is_met_at_the_given_clock_or_named_in_cycles(cli, home):
    asked = ("compress", *FILES, "--effort", "0", "--accept-loss", "--clock", "50MHz", "--json")
    met = cli(*asked, "--max-time", "2ms").json
    assert 50_000 < met["written"]["cycles"] <= 100_000 < met["plain"]["cycles"]
    missed = cli(*asked, "--max-time", "0.002ms")
    assert missed.status == 2
    assert "cycles: the limit is 100" in missed.err


def test_output_damaged_by_int8_is_refused_unless_loss_is_accepted(cli):
    x = np.random.default_rng(0).normal(size=(200, 2)).astype(np.float32)
    (cli.home / "weather.tflite").write_bytes(dense(([[9, 0], [0, 0.1]], [1013, 0.5])))
    (cli.home / "fit.npz").write_bytes(npz(x=x))
    asked = ("compress", "weather.tflite", "--calibration", "fit.npz", "--max-ram", "8k")
    refused = cli(*asked)
    assert refused.status == 2
    assert "rejected: the model is damaged: the error of value 1 is" in refused.err
    assert "'y' may be values or logits" in refused.out
    assert "error of value 0" in refused.out
    accepted = cli(*asked, "--accept-loss", "--meaning", "values")
    assert accepted.status == 0, accepted.err
    assert "note: the model is damaged" in accepted.err
    assert "assumed" not in accepted.out
    limited = cli(*asked, "--accept-loss", "--limit", "error:1=5%")
    assert limited.status == 2
    assert "must be at most 5%" in limited.err


@pytest.mark.slow
def test_ctrl_c_keeps_the_best_compression_so_far(home):
    command = [sys.executable, "-m", "tinymlaas", "compress", *FILES, "--effort", "50"]
    with subprocess.Popen(
        [*command, "--max-instructions", "50000"],
        cwd=home,
        env=os.environ | {"TINYMLAAS_STORE": str(home / "store")},
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509
    ) as running:
        assert any("distilling" in line for line in running.stderr)
        running.send_signal(signal.SIGINT)
        assert "the best so far is in waves_compressed.tflite" in running.stderr.read()
    assert running.returncode == -signal.SIGINT
    found = by_litert((home / "waves_compressed.tflite").read_bytes(), X)
    assert np.mean(found.argmax(axis=1) == LABELS) > 0.8


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("waves.onnx",), "give --calibration"),
        ((*FILES, "-o", "small.h5"), "ends in .tflite or .onnx"),
        ((*FILES, "-o", "waves.onnx"), "it is an input"),
        ((*FILES, "--board", "host", "--max-time", "1ms"), "--max-time needs a clock"),
        ((*FILES, "--effort", "-1"), "--effort -1: give a number"),
    ],
)
def test_compress_rejects_bad_arguments_in_one_line(cli, home, arguments, reason):
    done = cli("compress", *arguments)
    assert (done.status, len(done.lines)) == (2, 1)
    assert reason in done.lines[0]
