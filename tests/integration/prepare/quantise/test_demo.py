"""`make demo`: the example compiles and compares a float and an int8 module."""

import re
import subprocess
import sys

import numpy as np

from tests.support.docs.pages import blocks, missing
from tests.support.optional import needs
from tests.support.project.project import DIGITS, ROOT
from tinymlaas.system.seals import seal_model

needs("tvm", "tvm")
needs("tflite_micro", "tflm")


def row(text, start):
    """The cells of the table's row that starts with `start`."""
    (line,) = (line for line in text.splitlines() if line.strip().startswith(start))
    return re.split(r"\s{2,}", line.strip())[1:]


def test_int8_digits_outputs_match_between_simulated_m4_and_host(cli, tmp_path):
    command = [sys.executable, str(DIGITS / "demo.py"), "-o", str(tmp_path)]
    done = subprocess.run(
        command, env=cli.environment, check=False, capture_output=True, text=True, timeout=600
    )
    assert done.returncode == 0, done.stderr
    assert "360 held-out digits" in done.stdout
    (in_readme,) = blocks((ROOT / "README.md").read_text(encoding="utf-8"), "text")
    assert missing(in_readme.splitlines(), done.stdout) is None
    assert row(done.stdout, "outputs beside it")[1] == "bit-exact on 360 of 360"
    simulated = row(done.stdout, "accuracy on the board's core, simulated")
    host = row(done.stdout, "accuracy on this host")
    assert simulated == host
    assert all(int(re.search(r"\((\d+) of 360\)", cell)[1]) >= 356 for cell in simulated)
    cells = row(done.stdout, "flash, linked")
    flash = [int(cell.removesuffix(" B").replace(",", "")) for cell in cells]
    assert flash[1] < flash[0]
    module = tmp_path / "digits_int8-nucleo-l4r5zi.zip"
    shown = cli("run", module, tmp_path / "test_digits_int8.npz", "--json")
    assert shown.status == 0, shown.err
    assert shown.json["accuracy"] >= 0.98


def test_the_example_s_integer_model_is_what_quantize_makes(cli, tmp_path):
    """The demo, the manual and other tests use this file."""
    calibration = DIGITS / "calibration_digits.npz"
    made = tmp_path / "made.tflite"
    ran = cli("quantize", DIGITS / "digits.onnx", "--calibration", calibration, "-o", made)
    assert ran.status == 0, ran.err
    kept = (DIGITS / "digits_int8.tflite").read_bytes()
    assert made.read_bytes() in (kept, seal_model(kept)), "run this with `-o digits_int8.tflite`"


def test_calibration_and_held_out_digits_are_disjoint():
    calibrated, held_out = (
        {image.tobytes() for image in np.load(DIGITS / name)["x"]}
        for name in ("calibration_digits.npz", "test_digits.npz")
    )
    assert len(calibrated) == 200
    assert not calibrated & held_out
