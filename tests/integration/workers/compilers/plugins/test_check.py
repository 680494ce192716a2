"""`tinymlaas compilers check` passes sound compilers, and finds what is wrong with others."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.integration.workers.compilers.plugins.vendor import PLAIN, SCALE, WEIGHTS, vendor
from tests.support.cli.runner import Cli
from tests.support.optional import optional
from tests.support.project.project import ROOT
from tinymlaas.workers.compilers.built_in_table import BUILT_IN, FOR_ACCELERATORS
from tinymlaas.workers.compilers.registry import discover, discover_accelerators


@pytest.mark.slow
@pytest.mark.parametrize("name", [*BUILT_IN, *FOR_ACCELERATORS])
@pytest.mark.exhaustive(every=3)
def test_built_in_compilers_pass_the_compiler_check(
    name: str, tmp_path: Path, caches: Path
) -> None:
    compiler = (discover().compilers | discover_accelerators().compilers).get(name)
    if compiler is None or set(compiler.describe().kernels) <= set(compiler.describe().unavailable):
        pytest.skip(optional(f"{name} needs its extra, or a vendor's tree"))
    trees = {key: value for key, value in os.environ.items() if key.endswith("_ROOT")}
    # Synthesis takes minutes for each model and board, so the FPGA gets one of each.
    fewer = ("--model", ROOT / "examples/digits/digits_int8.tflite", "--board", "icebreaker")
    asked = fewer if name == "fpga" else ()
    ran = Cli(tmp_path, caches)("compilers", "check", name, *asked, **trees)
    assert ran.status == 0, ran.out + ran.err
    assert "passed   the same task gives the same bytes" in ran.out


@pytest.mark.slow
def test_example_chip_plugin_passes_the_compiler_check(tmp_path: Path, caches: Path) -> None:
    ran = Cli(tmp_path, caches)("compilers", "check", ROOT / "examples/chip")
    assert (ran.status, "passed   relu.onnx on lx106-sim" in ran.out) == (0, True), ran.out


FIRST_WEIGHTS = "const float factors[4] = {0.12573022f, -0.13210486f, 0.64042264f, 0.10490011f};"
FAULTS = {
    "clock": (
        {"shell": "date +'/* %N */' >> model.c"},
        *("the same task gives the same bytes", "src/first_model.c"),
    ),
    "fixed weights": (
        {"files": PLAIN | {"weights.c": FIRST_WEIGHTS}},
        *("another name and other weights", "different results"),
    ),
    "static": (
        {"files": {"model.c": SCALE.replace("const ", ""), "w.c": WEIGHTS.replace("const ", "")}},
        *("mul.onnx on host", "writable static data"),
    ),
    "crash": ({"shell": "echo the cause >&2; seq 99 >&2; false"}, "mul.onnx on host", "the cause"),
    "no operator": ({"describe": {"operators": []}}, "describe", "no operator"),
    "nothing compiled": (
        {"describe": {"operators": [{"format": "onnx", "dtype": "int8", "operators": ["Abs"]}]}},
        *("a module", "--model"),
    ),
}


@pytest.mark.wide("clock")
@pytest.mark.parametrize("fault", FAULTS)
def test_faulty_compiler_fails_the_matching_check(fault: str, tmp_path: Path, caches: Path) -> None:
    style, name, said = FAULTS[fault]
    asked = (vendor(tmp_path / "scale", **style), "--board", "host", "--json")
    ran = Cli(tmp_path, caches)("compilers", "check", *asked)
    (failed,) = (test for test in ran.json["tests"] if test["mark"] == "failed")
    assert (ran.status, failed["name"]) == (1, name)
    assert said in str(failed["reasons"] + failed["log"])
