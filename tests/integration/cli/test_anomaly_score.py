"""``--anomaly-score``: the module's own C scores the samples, and 1% exceed its threshold."""

import numpy as np
import pytest

from tests.support.cli.autoencoders import BASIS, ORDER, autoencoder, normal, scored


def test_int8_anomaly_module_has_own_threshold_and_rebuilds_without_samples(cli):
    (cli.home / "pump.onnx").write_bytes(autoencoder())
    samples, faults = normal(1200), normal(50)
    faults[:, 3] += 0.5
    labels = np.repeat([1, 0], [len(faults), len(samples)])
    np.savez(cli.home / "fit.npz", x=np.vstack([faults, samples]), labels=labels)
    order = ("compile", "pump.onnx", *ORDER, "--calibration", "fit.npz", "--int8")
    built = cli(*order, "--anomaly-score", "--json")
    assert built.status == 0, built.err
    stated = built.json["candidates"][built.json["chosen"]]["anomaly_threshold"]
    assert (stated["samples"], stated["left_out"], stated["by_module"]) == (1200, 50, True)

    module = cli.home / "pump-nucleo-l4r5zi.zip"
    threshold, scores = scored(module, np.vstack([samples, faults]))
    assert threshold == pytest.approx(stated["value"], rel=1e-6)
    assert threshold == pytest.approx(np.quantile(scores[:1200], 0.99), rel=1e-5)
    assert ((scores[:1200] > threshold).sum(), (scores[1200:] > threshold).sum()) == (12, 50)

    (cli.home / "fit.npz").unlink()
    again = cli("rebuild", module)
    assert again.status == 0, again.out + again.err


def test_float_anomaly_score_matches_numpy_and_warns_of_few_samples(cli):
    (cli.home / "pump.onnx").write_bytes(autoencoder())
    np.savez(cli.home / "fit.npz", x=(samples := normal(60)))
    order = ("compile", "pump.onnx", *ORDER, "--calibration", "fit.npz", "--max-error", "0.0001")
    built = cli(*order, "--anomaly-score")
    assert built.status == 0, built.err
    expected = ((samples.astype(np.float64) @ BASIS @ BASIS.T - samples) ** 2).mean(axis=1)
    threshold, scores = scored(cli.home / "pump-nucleo-l4r5zi.zip", samples)
    assert scores == pytest.approx(expected, rel=1e-4)
    assert threshold == pytest.approx(np.quantile(expected, 0.99), rel=1e-4)
    said = " ".join((built.out + built.err).split())
    assert "exceeded by 1.7% of 60 normal samples" in said
    assert "60 normal samples are too few" in said


@pytest.mark.slow
def test_a_model_that_is_quantised_already_takes_real_or_quantised_samples(cli):
    (cli.home / "float.onnx").write_bytes(autoencoder())
    np.savez(cli.home / "fit.npz", x=(samples := normal(400)))
    made = cli("quantize", "float.onnx", "--calibration", "fit.npz", "-o", "pump.tflite", "--json")
    steps = made.json["inputs"][0]["quantization"]
    whole = np.round(samples / np.float32(steps["scale"])) + steps["zero_point"]
    whole = np.clip(whole, -128, 127)
    np.savez(cli.home / "steps.npz", x=whole.astype(np.int8), quantised=True)
    rounded = ((whole - steps["zero_point"]) * steps["scale"]).astype(np.float32)
    for file, real in (("fit.npz", samples), ("steps.npz", rounded)):
        built = cli("compile", "pump.tflite", *ORDER, "--calibration", file, "--anomaly-score")
        assert built.status == 0, built.err
        threshold, scores = scored(cli.home / "pump-nucleo-l4r5zi.zip", real)
        assert threshold == pytest.approx(np.quantile(scores, 0.99), rel=1e-4)
    np.savez(cli.home / "other.npz", x=(others := normal(300)))
    order = ("compile", "pump.tflite", *ORDER, "--calibration", "fit.npz", "--anomaly-score")
    order += ("--data", "other.npz", "--json")
    tested = cli(*order, "--limit", "false-alarms=10%")
    assert tested.status == 0, tested.err
    assert "quantise" not in [candidate["compiler"] for candidate in tested.json["candidates"]]
    np.savez(cli.home / "other.npz", x=others + 0.3)
    alarming = cli(*order, "--limit", "false-alarms=10%")
    assert alarming.status == 2
    assert "false alarms" in " ".join(alarming.json["reasons"])
    np.savez(cli.home / "faults.npz", x=samples, labels=np.ones(len(samples), int))
    refused = cli("compile", "pump.tflite", *ORDER, "--calibration=faults.npz", "--anomaly-score")
    assert refused.status == 2
    assert "no sample has the label 0" in " ".join((refused.out + refused.err).split())
