"""A model that runs as a stream on a signal, and the check of its module."""

from __future__ import annotations

import zipfile

import numpy as np
import pytest

from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tinymlaas.models.onnx.ort import ort

WINDOW, HOP, CLASSES = 24, 4, ("calm", "up", "down")
SIGNAL = np.repeat(np.random.default_rng(0).normal(size=(40, 3)), 10, 0).astype("f4")
WINDOWS = np.lib.stride_tricks.sliding_window_view(
    np.concatenate([np.zeros((WINDOW, 3), "f4"), SIGNAL]), WINDOW, 0
)[HOP::HOP]
COMPILE = ("compile", "net.onnx", "--board", "nucleo-l4r5zi", "--first", "--stream", str(HOP))
MODULE = "net-nucleo-l4r5zi.zip"


@pytest.fixture
def scores(cli: Cli) -> np.ndarray:
    """Write a model with time on its last axis; return its scores on each window of the signal."""
    n = Net(1, 3, WINDOW)
    x = n.conv(n("Relu", n.conv("x", 8, 3, 3, strides=[2])), 8, 8, 3)
    logits = n.dense(n("Flatten", n("GlobalAveragePool", x)), 3, 8)

    def of(file: bytes) -> np.ndarray:
        session = ort.InferenceSession(file)
        return np.array([session.run(None, {"x": window[None]})[0][0] for window in WINDOWS])

    found = of(n.model(logits))  # so that each class wins at times
    file = n.model(n("Softmax", n("Mul", n("Sub", logits, found.mean(0)), 3 / found.std(0))))
    (cli.home / "net.onnx").write_bytes(file)
    return of(file)


def _outputs(cli: Cli, data: str, *more: str) -> np.ndarray:
    ran = cli("run", MODULE, data, "--json", *more)
    assert ran.status == 0, ran.err
    return np.array(ran.json["outputs"])[:, 0]


def check_a_stream_is_timed_and_runs_a_recording(cli: Cli, scores: np.ndarray) -> None:
    built = cli(*COMPILE, "--rate", "1.6kHz", "--json")
    assert built.status == 0, built.err
    assert "takes 4 of the window's 24 steps of time (axis 2" in built.json["notes"][0]
    chosen = built.json["candidates"][built.json["chosen"]]
    assert chosen["coverage"]["inputs"] > 1000
    assert chosen["real_time"] == {
        "hops_per_second": 400,
        "load": pytest.approx(400 * chosen["cycles"] / 120e6, rel=1e-3),
        "milliwatts": pytest.approx(0.4 * chosen["microjoules"], rel=1e-3),
    }
    np.savetxt(cli.home / "walk.csv", SIGNAL, delimiter=";", header="x;y;z", comments="")
    np.testing.assert_allclose(_outputs(cli, "walk.csv"), scores, 0, 1e-5)
    with zipfile.ZipFile(cli.home / MODULE) as archive:
        assert b"#define NET_SAMPLE_RATE 1600 " in archive.read("include/net.h")
    log = np.column_stack([np.arange(len(SIGNAL)) / 3200, -SIGNAL, SIGNAL])
    np.savetxt(cli.home / "log.csv", log, header="seconds a b c d e f", comments="")
    fast = cli("run", MODULE, "log.csv", "--columns", "d,e,f", "--json")
    assert "show 3200 Hz, so it was resampled to 1600 Hz" in fast.err
    assert fast.json["samples"] == len(scores) // 2
    beside = cli("run", MODULE, "walk.csv", "--original", "net.onnx", "--json").json["evaluation"]
    overall = beside["metrics"][0]
    assert (overall["name"], overall["samples"], overall["module"]["value"]) == (
        "disagreement",
        100,
        0,
    )
    said = cli("run", MODULE, "walk.csv", "--threshold", "80", "--smooth", "99").err
    assert "no score reached --threshold 80" in said
    assert "the recording has 100 hops" in said
    assert "NET_MOST_SMOOTHED as 99" in said

    slow = cli(*COMPILE, "--rate", "1000000")
    assert slow.status == 2
    assert "it cannot keep up" in slow.err
    assert "inferences a second" not in slow.err
    assert "one arrives every 0.004 ms" in slow.err
