"""The script that compares the generated C of two trees."""

from __future__ import annotations

import shutil
from pathlib import Path

import numpy as np
import pytest

from scripts.generated_c import (
    find_differences,
    find_unreached_templates,
    generate,
    write_case,
    write_cases,
)
from tests.integration.module.exports.generated_c_cases import AVR, M0, Case
from tests.support.compiler import onnx_networks
from tests.support.module.exports.kernel_models import digits
from tests.support.project.project import ROOT

pytestmark = pytest.mark.slow


def test_the_cases_reach_every_template(tmp_path: Path) -> None:
    write_cases(tmp_path / "cases")
    results = generate(ROOT, tmp_path / "cases", tmp_path / "cache")
    assert find_unreached_templates(ROOT, results) == []
    for file in results.glob("*/esp32-s3*.c"):  # their templates were loaded, but are now unused
        file.unlink()
    assert "common/pie/fast_switch.c.j2" in find_unreached_templates(ROOT, results)


def test_changes_show_only_in_the_files_that_they_concern(tmp_path: Path) -> None:
    other = tmp_path / "other"
    shutil.copytree(ROOT / "tinymlaas", other / "tinymlaas")
    (kernel,) = other.rglob("nn_filters_s8.c")
    kernel.write_text(f"{kernel.read_text()}/* one more line */\n")
    mark = other / "tinymlaas/models/float_origin.py"
    mark.write_text(f"{mark.read_text()}MARK += '!'\n")
    cases = tmp_path / "cases"
    write_case(cases, Case("digits", digits(), [(AVR, ""), (M0, "")]))
    floats = onnx_networks.classifier()
    samples = np.stack(onnx_networks.samples(floats, 4))
    write_case(cases, Case("floats", floats, [(M0, "")], samples=samples))
    before = generate(ROOT, cases, tmp_path / "cache")
    after = generate(other, cases, tmp_path / "cache")
    changed = [f"digits/{AVR}.c", f"digits/{AVR}.json", "floats/int8.tflite"]
    assert find_differences(before, after) == changed
    assert "one more line" in (after / changed[0]).read_text()
