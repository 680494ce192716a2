"""One file of samples gives one answer, whichever command reads it."""

import numpy as np
import pytest

from tests.support.optional import needs
from tests.support.project.project import DIGITS

needs("tflite_micro", "tflm")

MODEL = DIGITS / "digits.onnx"


@pytest.mark.slow
@pytest.mark.no_fork
def test_run_calibration_and_quantize_read_samples_identically(cli, tmp_path):
    """Real numbers stored as int8, axes as scikit-learn has them, classes one-hot."""
    with np.load(DIGITS / "test_digits.npz") as held:
        images, labels = held["x"][:60].reshape(60, 8, 8), held["labels"][:60]
    saved = tmp_path / "mine.npz"
    np.savez(saved, X=images.astype(np.int8), y=np.eye(10)[labels])
    rows = np.column_stack([labels, images.reshape(60, 64)]).astype(int)
    table = tmp_path / "mine.csv"
    table.write_text("label" + ";p" * 64 + "\n" + "\n".join(";".join(map(str, r)) for r in rows))

    quantised = cli("quantize", MODEL, "--calibration", saved, "-o", "q.tflite", "--json")
    assert quantised.status == 0, quantised.err
    right = quantised.json["quantised_accuracy"]
    assert quantised.json["float_accuracy"] >= right > 0.95
    raced = cli(
        *("compile", MODEL, "--int8", "--calibration", saved, "--data", table, "--json"),
        *("--board", "nucleo-l4r5zi", "--compiler", "native", "--first"),
    )
    assert raced.status == 0, raced.err
    assert raced.json["quantisation"]["quantised_accuracy"] == right
    assert raced.json["candidates"][raced.json["chosen"]]["accuracy"] == right
    for file in (saved, table):
        ran = cli("run", raced.json["module"], file, "--json")
        assert ran.status == 0, ran.err
        assert ran.json["accuracy"] == right
        assert "remarks" not in ran.json, "readers of before refuse what they do not know"


def test_labelled_samples_are_checked_before_anything_is_quantised(cli, tmp_path):
    with np.load(DIGITS / "test_digits.npz") as held:
        np.savez(tmp_path / "one.npz", x=held["x"], labels=held["labels"] + 1)
    samples = ("--calibration", DIGITS / "calibration_digits.npz", "--data", tmp_path / "one.npz")
    done = cli("compile", MODEL, "--board", "nucleo-l4r5zi", *samples)
    assert done.status == 2
    assert "classes count from 0" in done.err
    assert "quantising" not in done.err
