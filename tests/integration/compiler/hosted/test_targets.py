"""Linux boards, WebAssembly and the host, from the command line."""

from __future__ import annotations

import json
import os
import platform
import runpy
import subprocess
import zipfile
from pathlib import Path

import numpy as np
import pytest

from tests.integration.scheduler.services import MLPERF
from tests.support.cli.runner import Cli
from tests.support.compiler.float_branches import Branches
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import Oracle
from tests.support.models import mlperf
from tests.support.optional import optional
from tests.support.project.project import DIGITS
from tests.support.sshd import sshd
from tinymlaas.cli.plot import _make_figure
from tinymlaas.contract.results.report import CompileResult
from tinymlaas.targets.profile_files import PROFILES

MODEL = DIGITS / "digits_int8.tflite"
SOME = ("--compiler", "native", "--board", "raspberry-pi-4, WASM,host,wasm")
ALL = ("x86-64", "raspberry-pi-4", "beaglebone-black", "visionfive-2", "banana-pi-f3", "wasm")
counted = pytest.mark.skipif(
    "-plugin" not in subprocess.getoutput("qemu-aarch64 --help"),
    reason=optional("this qemu-user takes no plugins, as Debian 13's: it counts no instructions"),
)


def chosen(result):
    return result["candidates"][result["chosen"]]


@pytest.fixture(scope="module")
def user(tmp_path_factory, caches) -> Cli:
    return Cli(tmp_path_factory.mktemp("home"), caches)


@pytest.fixture(scope="module")
def results(user):
    ran = user("compile", MODEL, *SOME, "-o", user.home, "--json")
    assert ran.status == 0, ran.out
    return ran.json["boards"]


@counted
def test_each_board_reports_how_its_timing_was_obtained(results):
    pi, wasm, host = reports = [chosen(result) for result in results.values()]
    assert [(r["machine"], r["level"], r["cycle_level"], r["bit_exact"]) for r in reports] == [
        ("qemu-aarch64", "simulated", "estimated", True),
        ("node", "measured", "measured", True),
        ("host", "measured", "measured", True),
    ]
    assert 5_000 < pi["instructions"] < 40_000  # a Cortex-M4 takes 55,000
    assert pi["milliseconds"] == pytest.approx(pi["instructions"] / 1.5e6, abs=1e-6)
    assert pi["microjoules"] == pytest.approx(3000 * pi["milliseconds"])
    assert min(wasm["milliseconds"], host["milliseconds"]) > 0


@pytest.mark.slow
def test_multi_board_table_includes_boards_that_are_too_small(user, results):
    small_board = user.home / "small.toml"  # with some compilers the model fits the real one
    small_board.write_text((PROFILES / "msp-exp430g2et.toml").read_text().replace("512 B", "384 B"))
    boards = (*SOME[:3], f"{small_board},raspberry-pi-4")
    compiled, fitted = user("compile", MODEL, *boards), user("fit", MODEL, *boards)
    assert (compiled.status, fitted.status) == (2, 0)
    assert compiled.out.startswith(fitted.out)
    small, pi = (line.split() for line in fitted.out.splitlines()[2:4])
    assert small[:2] == ["msp-exp430g2et", "rejected"]
    assert pi[1:3] == ["verified", f"{chosen(results['raspberry-pi-4'])['flash_bytes']:,}"]
    assert "RAM of 384" in " ".join(fitted.out.split())


def test_misspelt_board_is_rejected_before_any_work(cli):
    ran = cli("compile", MODEL, "--board", "host,rasberry-pi-4")
    assert (ran.status, list(cli.home.glob("*.zip"))) == (2, [])
    assert "did you mean raspberry-pi-4" in ran.err


def test_a_machine_without_the_tools_says_what_to_install(cli):
    ran = cli("compile", MODEL, "--board", "beaglebone-black", PATH=str(cli.home))
    assert ran.lines == [
        "failed: the tools for armv7 are not installed: apt-get install gcc-arm-linux-gnueabihf "
        "libc6-dev-armhf-cross qemu-user"
    ]


@pytest.fixture(scope="module")
def large_job(user):
    """A job with --profile for a heavy convolution and a light one, of 60 million MACs."""
    branches = Branches(0)
    x = branches.add_convolution(branches.add_input(1, 48, 49, 49), 48, 64, (3, 3))
    y = branches.add_convolution(branches.add_node("Tanh", x), 64, 1, (1, 1))
    branches.outputs.append(y)
    (model := user.home / "large.onnx").write_bytes(branches.file())
    return "compile", model, "--board", "host", "--compiler", "native", "--profile"


@pytest.mark.slow
def test_profile_on_the_host_times_each_layer(user, large_job):
    layers = user(*large_job, "--json").json["layer_times"]
    assert [layer["operator"] for layer in layers][-2:] == ["Conv 0 to Tanh 1", "Conv 2"]
    assert all(layer["nanoseconds"] > 0 for layer in layers)
    assert "µs on this machine" in user(*large_job).out


@pytest.mark.slow
def test_profile_on_the_host_says_why_a_layer_has_no_vector_kernel(user):
    n = Net(8, 1, 96)
    arrays = n.weights(1, 256, 96), n.weights(1, 256, 64), "", "", "", "", n.weights(1, 192)
    (model := user.home / "peepholes.onnx").write_bytes(
        n.model(n("LSTM", "x", *arrays, hidden_size=64))
    )
    job = "compile", model, "--board", "host", "--compiler", "native", "--first", "--profile"
    reasons = {layer.get("why_slow") for layer in user(*job, "--json").json["layer_times"]}
    assert reasons - {None} == {"no vector kernel: it has peepholes, or clips its gates"}


@pytest.mark.slow
def test_a_large_model_skips_the_variant_without_vector_kernels(user, large_job):
    result = user(*large_job, "--json").json
    assert [report["options"]["objective"] for report in result["candidates"]] == ["latency"]
    assert "flash (it has no vector kernels)" in " ".join(result["notes"])


@pytest.mark.slow
def test_a_job_with_default_options_uses_winograd_for_floats(user, large_job):
    with zipfile.ZipFile(user.home / user(*large_job, "--json").json["module"]) as module:
        sources = [module.read(name) for name in module.namelist() if name.endswith(".c")]
    assert any(b"vec_winograd_inputs(&shape" in source for source in sources)


@pytest.mark.slow
def test_a_race_on_the_host_is_timed_once(user):
    first, again = (
        user("compile", DIGITS / "digits.onnx", "--board", "host", "--json").json for _ in "12"
    )
    times = [[each.get("milliseconds") for each in r["candidates"]] for r in (first, again)]
    assert times[0] == times[1]
    assert "measured nanoseconds" in chosen(first)["won"]
    assert chosen(first)["milliseconds"] <= 1.021 * min(filter(None, times[0]))
    (axes,) = _make_figure(CompileResult.model_validate(first), "digits").axes
    assert axes.get_xlabel() == "milliseconds per inference (measured)"
    assert [line.get_xdata()[0] for line in axes.lines] == [*filter(None, times[0])]


def test_measured_time_names_the_machine_it_was_measured_on(user):
    ran = user("compile", DIGITS / "digits.onnx", "--board", "host", "--report", "host.html")
    assert " ms on the machine that compiled, measured" in ran.out
    assert "an inference, measured" in (user.home / "host.html").read_text()


@counted
def test_check_notes_boards_on_which_time_is_not_checked(user, results):
    entry = f'file = "{MODEL}"\ncompiler = "{SOME[1]}"\nboards = ["host", "raspberry-pi-4"]'
    (user.home / "tinymlaas.toml").write_text(f"[[model]]\n{entry}")
    (note,) = (n for n in user("check", "--json").json["notes"] if "time is not checked" in n)
    assert " on host: " in note


def test_both_wasm_loaders_match_tflm(results, tmp_path):
    zipfile.ZipFile(results["wasm"]["module"]).extractall(tmp_path)
    assert (tmp_path / "lib/digits_int8.wasm").stat().st_size == chosen(results["wasm"])[
        "flash_bytes"
    ]
    loader = runpy.run_path(str(tmp_path / "lib/digits_int8.py"))
    sample = np.random.default_rng(0).integers(-128, 128, loader["INPUTS"][0]["shape"], np.int8)
    (want,), model = Oracle(MODEL.read_bytes()).run([sample], 1), loader["Model"]()
    np.testing.assert_array_equal(model.run(sample)[0], want)
    with pytest.raises(ValueError, match="takes int8: round"):
        model.run(sample / 3)
    for shape in (-1, (8, 8), (16, 4)):
        np.testing.assert_array_equal(model.run(sample.reshape(shape))[0], want)
    other = sample.reshape(16, 4)
    loader["INPUTS"][0]["shape"] = [1, 4, 16]  # a transposed square would not show
    with pytest.raises(ValueError, match=r"4, 16.*not \[16, 4\]: transpose") as refused:
        model.run(other)
    script = f"""
        const loader = await import("./lib/digits_int8.mjs"), model = await loader.load();
        loader.inputs[0].shape = [1, 4, 16];
        for (const input of [{sample.tolist()}, [1], {(sample / 3).tolist()}, {other.tolist()}]) {{
          try {{ console.log(`[${{model.run(input)[0]}}]`) }} catch (e) {{ console.log(e.message) }}
        }}"""
    said = subprocess.check_output(["node", "--input-type=module", "-e", script], cwd=tmp_path)
    right, short, real, misshapen = said.decode().splitlines()
    assert json.loads(right) == want.ravel().tolist()
    assert short.endswith("takes 64 numbers, not 1")
    assert "takes int8: round" in real
    assert misshapen == str(refused.value)


@pytest.fixture(scope="module")
def board(tmp_path_factory):
    with sshd(tmp_path_factory.mktemp("sshd")) as server:
        yield server


def test_ssh_runs_measures_and_cleans_up(user, results, board):
    os.utime(board.home, (0, 0))
    ran = user("verify", results["host"]["module"], "--ssh", board.place, "--json", PATH=board.path)
    assert ran.status == 0, ran.err
    found = ran.json["verification"]
    assert (found["level"], found["numerics"]["bit_exact"]) == ("measured", True)
    assert found["milliseconds"] > 0
    assert board.home.stat().st_mtime > 0
    assert list(board.home.iterdir()) == []


@pytest.mark.skipif(
    platform.machine() != "x86_64" or Path("/proc/sys/fs/binfmt_misc/qemu-aarch64").exists(),
    reason=optional("this machine runs aarch64 programs"),
)
def test_ssh_verify_rejects_a_different_architecture(user, results, board):
    ran = user("verify", results["raspberry-pi-4"]["module"], "--ssh", board.place, PATH=board.path)
    assert (ran.status, list(board.home.iterdir())) == (2, [])
    assert "(x86_64) cannot run a module for aarch64" in ran.err


@pytest.mark.parametrize(
    ("target", "place", "said"),
    [
        ("host", "stranger@{}", "Permission denied"),
        ("host", "-V", "write [USER@]HOST[:PORT]"),
        ("wasm", "{}", "--ssh is for Linux boards"),
    ],
)
def test_ssh_errors_are_reported_in_one_line(user, results, board, target, place, said):
    asked = f"--ssh={place.format(board.place)}"
    (line,) = user("verify", results[target]["module"], asked, PATH=board.path).lines
    assert said in line


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.skipif(not MLPERF.is_dir(), reason=mlperf.MISSING)
@pytest.mark.parametrize("kind", ["int8", "fp32"])
@pytest.mark.parametrize("name", ["kws", "ic", "vww", "ad"])
@pytest.mark.parametrize("board_name", ALL)
def test_mlperf_tiny_on_every_core(cli, board_name, name, kind):
    asked = ("--compiler", "native", "--option", "objective=latency", "--board", board_name)
    ran = cli("compile", MLPERF / f"{name}_{kind}.tflite", *asked, "--json")
    assert ran.status == 0, ran.json["reasons"]
    report = chosen(ran.json)
    assert report["status"] == "verified"
    assert report["bit_exact"] if kind == "int8" else report["max_rel_error"] <= 1e-4
