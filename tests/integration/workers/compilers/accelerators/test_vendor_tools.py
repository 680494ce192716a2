"""XMOS's xcore-opt and Kendryte's nncase give through tinymlaas what they give when called alone.

`make test-all` installs both. MLPerf Tiny's models run on random samples, or on the files
``kws_fit.npz``, ``kws_check.npz``, ``ic_fit.npz`` and ``ic_check.npz`` in ``$MLPERF_SAMPLES``.
"""

from __future__ import annotations

import os
import subprocess
import sys
import zipfile
from collections.abc import Callable, Iterator
from functools import cache
from importlib.util import find_spec
from pathlib import Path

import numpy as np
import pytest
from onnx.helper import make_node

from tests.integration.farm.processes.running_up import farm_up
from tests.support.cli.runner import Cli
from tests.support.models import mlperf
from tests.support.models.builders import float_onnx
from tests.support.optional import optional
from tests.support.project.project import ROOT
from tinymlaas.system import guardian

pytestmark = pytest.mark.slow
BOARDS = {"xmos": "xk-evk-xu316", "nncase": "canmv-k230"}
DIGITS = ROOT / "examples/digits"
SHAPES = {"kws": ((49, 10, 1), 12, -8, 8), "ic": ((32, 32, 3), 10, 0, 255)}
Build = Callable[..., tuple[int, dict]]


@pytest.fixture(scope="module", autouse=True)
def _require_vendors_tools() -> None:
    if not all(map(find_spec, ("nncase", "xmos_ai_tools"))):
        pytest.skip(optional("the vendors' tools are not installed: scripts/vendor-tools.sh"))


@pytest.fixture(scope="module")
def folder() -> Iterator[Path]:
    with guardian.scratch_folder("test-vendors") as made:
        made.mkdir(parents=True, exist_ok=True)
        yield made


@pytest.fixture(scope="module", params=["laptop", "farm"])
def build(request: pytest.FixtureRequest, folder: Path, caches: Path) -> Iterator[Build]:
    """Compiles in the sandbox, here or on a farm; returns the exit status and the result."""
    user = Cli(folder, caches)

    def compile_here(*arguments: str | Path) -> tuple[int, dict]:
        ran = user("compile", *arguments, "--json")
        return ran.status, ran.json

    def compile_on_farm(*arguments: str | Path) -> tuple[int, dict]:
        job = user("submit", *arguments, "--json").json["job_id"]
        status = user("watch", job).status
        assert status or user("fetch", job, "-o", job).status == 0  # it checks the signature
        return status, user("status", job, "--json").json

    if request.param == "laptop":
        yield compile_here
        return
    pools = ("--pool", "xmos", "--pool", "nncase")
    with farm_up(folder / "state", "--private", *pools, variables={}) as up:
        user.environment |= up.env
        doctor = user("doctor", "--farm-only", *pools)
        assert (doctor.status, doctor.out.count("signed by the trusted key")) == (0, 2), doctor.out
        yield compile_on_farm


@cache
def make_samples(name: str, folder: Path) -> tuple[Path, Path]:
    """Return the files to calibrate and to check with. nncase takes all of the first."""
    real = os.environ.get("MLPERF_SAMPLES")
    fit, check = (Path(real or folder, f"{name}_{use}.npz") for use in ("fit", "check"))
    if not real:
        (shape, classes, low, high), random = SHAPES[name], np.random.default_rng(0)
        # Blocks of one value, so that the classes vary.
        blocks = random.uniform(low, high, (56, 7, 4, shape[2])).round().astype("f4")
        x = blocks.repeat(8, 1).repeat(8, 2)[:, : shape[0], : shape[1]]
        np.savez(fit, x=x[:16])
        np.savez(check, x=x[16:], labels=random.integers(classes, size=40))
    return fit, check


@cache
def call_vendor_directly(vendor: str, model: Path, fit: Path, check: Path, folder: Path):
    script, outputs = Path(__file__).with_name("vendor_tools.py"), folder / "direct.npy"
    command = [sys.executable, "-P", script, vendor, model, fit, check, outputs]
    subprocess.run(command, cwd=folder, check=True)
    return np.load(outputs)


@pytest.mark.pairwise
@pytest.mark.shared
@pytest.mark.parametrize("name", SHAPES)
@pytest.mark.parametrize("vendor", BOARDS)
def test_accuracy_is_that_of_the_vendors_tool_called_directly(
    vendor: str, name: str, build: Build, folder: Path
) -> None:
    fit, check = make_samples(name, folder)
    model = mlperf.FOLDER / f"{name}_{'int8' if vendor == 'xmos' else 'fp32'}.tflite"
    samples = ("--calibration", fit) if vendor == "nncase" else ()
    status, result = build(
        model, "--board", BOARDS[vendor], *samples, "--data", check, "--accept-loss"
    )
    assert status == 0, result
    chosen = result["candidates"][result["chosen"]]
    assert (chosen["compiler"], chosen["verdict"]) == (vendor, "evaluated")
    assert (chosen["sandbox"], chosen["size_level"]) == ("bubblewrap", "estimated")
    direct = call_vendor_directly(vendor, model, fit, check, folder)
    right = direct.argmax(axis=1) == np.load(check)["labels"]
    assert (chosen["accuracy"], chosen["own_arithmetic"]["loss"]["samples"]) == (
        right.mean(),
        len(right),
    )


@pytest.mark.pairwise(each=1)
@pytest.mark.parametrize("vendor", BOARDS)
def test_operator_that_the_vendor_lacks_gets_one_line(
    vendor: str, build: Build, folder: Path
) -> None:
    model, shape = folder / f"lacking-{vendor}.onnx", (1, 4, 4)
    node, lacking = {
        "xmos": (make_node("MatMul", ["x", "x"], ["y"]), "BATCH_MATMUL"),
        "nncase": (make_node("Atan", ["x"], ["y"]), "Atan"),
    }[vendor]
    model.write_bytes(float_onnx([node], shape, shape))
    np.savez(folder / "row.npz", x=np.random.default_rng(0).normal(size=(8, 4, 4)).astype("f4"))
    status, result = build(model, "--board", BOARDS[vendor], "--calibration", folder / "row.npz")
    assert status == 2, result
    refusals = [each["reasons"] for each in result["candidates"] if each["compiler"] == vendor]
    assert any(len(lines) == 1 and lacking in lines[0] for lines in refusals), refusals


def test_nncase_gives_the_same_outputs_for_an_onnx_model(folder: Path, caches: Path) -> None:
    random, user = np.random.default_rng(0), Cli(folder, caches)
    weights = {"w": random.normal(size=(4, 2, 3, 3)).astype("f4")}
    model, fit, check = (folder / each for each in ("conv.onnx", "fit.npz", "check.npz"))
    nodes = [make_node("Conv", ["x", "w"], ["y"])]
    model.write_bytes(float_onnx(nodes, (1, 2, 6, 6), (1, 4, 4, 4), weights))
    for file in (fit, check):
        np.savez(file, x=random.normal(size=(6, 2, 6, 6)).astype("f4"))
    ran = user("compile", model, "--board", "canmv-k230", "--calibration", fit, "--json")
    assert ran.json["candidates"][0]["verdict"] == "undecided", ran.out
    outputs = np.float32(user("run", ran.json["module"], check, "--json").json["outputs"])
    direct = call_vendor_directly("nncase", model, fit, check, folder)
    assert outputs.ravel().tolist() == direct.ravel().tolist()


def test_xmos_example_runs_with_the_vendors_runtime_for_the_host(
    tmp_path: Path, caches: Path
) -> None:
    model = DIGITS / "digits_int8.tflite"
    ran = Cli(tmp_path, caches)("compile", model, "--board", "xk-evk-xu316", "--json")
    assert ran.json["candidates"][0]["verdict"] == "undecided", ran.out
    with zipfile.ZipFile(tmp_path / ran.json["module"]) as module:
        module.extractall(tmp_path)
    runtime = Path(find_spec("xmos_ai_tools").origin).with_name("runtime")
    defines = ("TF_LITE_STATIC_MEMORY", "TF_LITE_STRIP_ERROR_STRINGS", "XCORE", "NO_INTERPRETER")
    flags = ["-w", "-Iinclude", f"-I{runtime}/include", *(f"-D{each}" for each in defines)]
    sources = [*tmp_path.glob("src/*.c"), *tmp_path.glob("src/*.cpp"), "src/example/main.c"]
    subprocess.run(["gcc", "-c", *flags, *sources], cwd=tmp_path, check=True)
    objects = [*tmp_path.glob("*.o"), runtime / "lib/libhost_xtflitemicro.a"]
    subprocess.run(["g++", "-no-pie", *objects, "-o", "example"], cwd=tmp_path, check=True)
    printed = subprocess.check_output(["./example"], cwd=tmp_path, text=True)
    assert printed == "5 of 5 golden inputs give the simulator's outputs\n"
    proven = tmp_path / "verify/proven_0.bin"
    proven.write_bytes(bytes([proven.read_bytes()[0] ^ 1]) + proven.read_bytes()[1:])
    assert subprocess.run(["./example"], cwd=tmp_path, check=False).returncode == 1
