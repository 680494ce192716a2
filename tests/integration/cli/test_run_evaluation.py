"""`tinymlaas run` evaluates a module; onnxruntime and scikit-learn say what it should find."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest
from sklearn import metrics

from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tinymlaas.models.onnx.ort import ort

COMPILE = ("compile", "net.onnx", "--board", "host", "--compiler", "native", "--first")
MODULE = "net-host.zip"


def outputs_of(model: bytes, x: np.ndarray) -> np.ndarray:
    session = ort.InferenceSession(model)
    return np.array([session.run(None, {"x": row[None]})[0][0] for row in x])


def figures(ran: Any, name: str, side: str) -> dict[str | None, float]:
    assert ran.status == 0, ran.err
    found = ran.json["evaluation"]["metrics"]
    return {each["part"]: each[side]["value"] for each in found if each["name"] == name}


def test_a_quantised_classifier_is_shown_beside_its_original(cli: Cli) -> None:
    rng, names, net = np.random.default_rng(0), ("[red]idle", "walk", "run"), Net(1, 6)
    model = net.model(net.dense(net("Relu", net.dense("x", 12, 6)), 3, 12))
    x = rng.standard_normal((300, 6)).astype("f4")
    logits = outputs_of(model, x)
    labels = np.where(rng.random(300) < 0.2, rng.integers(0, 3, 300), logits.argmax(axis=1))
    (cli.home / "net.onnx").write_bytes(model)
    np.savez(cli.home / "labelled.npz", x=x, labels=labels)
    np.save(cli.home / "bare.npy", x)
    built = cli(*COMPILE, "--int8", "--calibration", "bare.npy", "--labels", ",".join(names))
    assert built.status == 0, built.err

    ran = cli("run", MODULE, "labelled.npz", "--original", "net.onnx", "--json")
    steps = np.array(ran.json["outputs"])[:, 0]
    for side, scores in (("original", logits), ("module", steps)):
        recalls = metrics.recall_score(labels, scores.argmax(axis=1), average=None)
        assert figures(ran, "recall", side) == pytest.approx(dict(zip(names, recalls, strict=True)))
    assert ran.json["accuracy"] == np.mean(steps.argmax(axis=1) == labels)

    # The original gets the file's own numbers, not those that were rounded for the module.
    (scaled,) = ran.json["output_quantization"]
    real = (steps - scaled["zero_point"]) * scaled["scale"]
    errors = np.sqrt(((real - logits) ** 2).mean(axis=0)) / np.ptp(logits, axis=0)
    bare = ("run", MODULE, "bare.npy", "--original", "net.onnx")
    found = figures(cli(*bare, "--meaning", "values", "--json"), "error", "module")
    assert [found[str(value)] for value in range(3)] == pytest.approx(errors, rel=1e-3)

    shown = cli("run", MODULE, "labelled.npz").out
    assert "is the logits of classes" in shown
    assert "precision of class '[red]idle'" in shown
    assert "original" not in shown

    other = Net(1, 6)
    (cli.home / "other.onnx").write_bytes(other.model(other.dense("x", 4, 6)))
    wrong = cli("run", MODULE, "bare.npy", "--original", "other.onnx")
    assert wrong.status == 2
    assert "the outputs of other.onnx are" in wrong.err


@pytest.mark.slow
def test_an_autoencoder_has_an_auc_and_false_alarms_but_no_accuracy(cli: Cli) -> None:
    rng, net = np.random.default_rng(1), Net(1, 6)
    model = net.model(net("Mul", "x", np.array([1, 1, 1, 1, 1, 0], "f4")))
    labels = (rng.random(200) < 0.2).astype(np.int64)
    x = rng.standard_normal((200, 6)).astype("f4")
    x[:, 5] *= 0.2 + labels
    (cli.home / "net.onnx").write_bytes(model)
    np.savez(cli.home / "pump.npz", x=x, labels=labels)
    built = cli(*COMPILE, "--data", "pump.npz", "--json")
    assert built.status == 0, built.err
    assert built.json["candidates"][built.json["chosen"]]["accuracy"] is None

    assert "--limit auc=" in cli(*COMPILE, "--data", "pump.npz", "--min-accuracy", "0.5").err
    quantised = cli("quantize", "net.onnx", "--calibration", "pump.npz", "--json")
    assert (quantised.status, quantised.json["float_accuracy"]) == (0, None), quantised.err

    ran = cli("run", MODULE, "pump.npz", "--json")
    scores = ((outputs_of(model, x) - x) ** 2).mean(axis=1)
    assert ran.json["accuracy"] is None
    assert figures(ran, "auc", "module")[None] == pytest.approx(
        metrics.roc_auc_score(labels, scores)
    )
    assert "rate of false alarms at a threshold of" in cli("run", MODULE, "pump.npz").out


def test_a_peak_that_an_int8_input_clips_counts_fully_in_the_anomaly_score(cli: Cli) -> None:
    rng, net = np.random.default_rng(2), Net(1, 6)
    model = net.model(net("Mul", "x", np.full(6, 0.9, "f4")))
    x, labels = rng.uniform(-1, 1, (300, 6)).astype("f4"), (np.arange(300) % 10 == 0).astype(int)
    (cli.home / "net.onnx").write_bytes(model)
    np.save(cli.home / "normal.npy", x)
    x[labels == 1, 0] = rng.uniform(1, 2.5, 30)
    np.savez(cli.home / "pump.npz", x=x, labels=labels)
    built = cli(*COMPILE, "--int8", "--calibration", "normal.npy")
    assert built.status == 0, built.err

    ran = cli("run", MODULE, "pump.npz", "--original", "net.onnx", "--json")
    (scaled,) = ran.json["output_quantization"]
    steps = np.array(ran.json["outputs"])[:, 0]
    module = (steps - scaled["zero_point"]) * scaled["scale"]
    for side, outputs in (("original", outputs_of(model, x)), ("module", module)):
        expected = metrics.roc_auc_score(labels, ((outputs - x) ** 2).mean(axis=1))
        assert figures(ran, "auc", side)[None] == pytest.approx(expected)


def test_data_without_labels_says_why_there_is_no_accuracy(cli: Cli) -> None:
    net = Net(1, 6)
    (cli.home / "net.onnx").write_bytes(net.model(net.dense("x", 3, 6)))
    np.save(cli.home / "bare.npy", np.random.default_rng(0).standard_normal((30, 6)).astype("f4"))
    built = cli(*COMPILE, "--data", "bare.npy")
    assert built.status == 0, built.err
    assert "not measured on --data" in built.out
    assert "no accuracy: the samples have no labels" in " ".join(built.err.split())
