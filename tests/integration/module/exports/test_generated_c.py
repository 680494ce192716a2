"""The script that compares the generated C of two trees."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from scripts.generated_c import differences
from tests.unit.project.project import ROOT


@pytest.mark.slow
def test_a_changed_kernel_shows_in_the_modules_that_have_it(tmp_path: Path) -> None:
    other = tmp_path / "other"
    shutil.copytree(ROOT / "tinymlaas", other / "tinymlaas")
    (kernel,) = other.rglob("nn_filters_s8.c")
    kernel.write_text(f"{kernel.read_text()}/* one more line */\n")
    cases = [("arduino-mega2560", "digits"), ("rpi-pico", "digits")]
    assert list(differences(ROOT, other, cases, tmp_path)) == [["src/digits_model.c"], []]
    assert "one more line" in (tmp_path / "after/arduino-mega2560/src/digits_model.c").read_text()
