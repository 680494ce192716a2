"""A GPU module from the command line, and its runners in Python and C."""

from __future__ import annotations

import os
import runpy
import shutil
import subprocess
import sys
import zipfile
from importlib.resources import files
from pathlib import Path

import numpy as np
import pytest
from onnx import parser

from tests.support.cli.runner import Cli
from tests.support.compiler.operators.mlperf_files import FOLDER, MODELS, content
from tests.support.compiler.operators.running import Oracle, assert_equal
from tests.support.compiler.stream.networks import KEYWORD_FRAMES, keywords
from tests.support.compiler.stream.running import ending, recording
from tests.support.optional import needs, optional
from tests.support.workers.compilers.ethos_u.running import network
from tests.support.workers.compilers.gpu.running import write_mock_nvcc
from tinymlaas.models.summary import inspect

needs("wgpu", "gpu")
MODEL, ZIP = network(mixed=True, middle="TANH").to_bytes(), "net-gpu.zip"
IMAGE = np.random.default_rng(4).integers(-128, 128, (1, 12, 10, 3), np.int8)
MAIN = """
#include <stdio.h>
#include "net.h"
static _Alignas(NET_ARENA_ALIGN) uint8_t arena[NET_ARENA_BYTES];
int main(void) {
  if (net_init(arena)) return 1;
  while (fread(net_input(0), NET_INPUT0_BYTES, 1, stdin))
    if (net_invoke() || !fwrite(net_output(0), NET_OUTPUT0_BYTES, 1, stdout)) return 2;
}
"""
with_nvcc = pytest.mark.skipif(not shutil.which("nvcc"), reason=optional("nvcc is not installed"))


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> Cli:
    """Its home has the module, also unpacked."""
    home = tmp_path_factory.mktemp("gpu")
    cli = Cli(home, caches)
    (home / "net.tflite").write_bytes(MODEL)
    (home / "main.c").write_text(MAIN)
    ran = cli("compile", "net.tflite", "--board", "gpu", "-o", ".", "--details")
    assert "gpu: built, not executed on a GPU; bit-exact; run on the CPU" in ran.out, ran.err
    zipfile.ZipFile(home / ZIP).extractall(home)
    return cli


def test_gpu_module_is_only_built_and_reports_no_time(cli: Cli) -> None:
    (report,) = cli("compile", "net.tflite", "--board", "gpu", "--json").json["candidates"]
    assert (report["status"], report["level"], report["bit_exact"]) == ("built", "host", True)
    assert "milliseconds" not in report
    header = (cli.home / "include/net.h").read_text()
    assert "also at the same time" not in header
    assert "no system call" not in header
    assert "with WebGPU -2 without a device" in header
    assert "--gpu is webgpu or cuda" in cli("verify", ZIP, "--gpu", "opencl").err
    assert "is not exported" in cli("export", ZIP, "--as", "cmake").err


def test_gpu_module_is_executed_only_on_a_real_gpu(cli: Cli) -> None:
    said = cli("verify", ZIP, "--gpu", "WebGPU").out
    assert "bit-exact yes" in " ".join(said.split())
    assert ("executed" in said) == ("ms per inference" in said) == ("llvmpipe" not in said)


def test_an_operator_that_only_the_gpu_lacks_is_refused_with_a_board_that_has_it(cli: Cli) -> None:
    model = parser.parse_model(
        '<ir_version: 8, opset_import: ["" : 17]> g (float[1, 8] x) => (float[1, 3] v, '
        "int64[1, 3] i) <int64[1] k = {3}> { v, i = TopK(x, k) }"
    )
    (cli.home / "top.onnx").write_bytes(model.SerializeToString())
    refusal = cli("compile", "top.onnx", "--board", "gpu").err
    assert "(TopK, float32) is not supported" in refusal
    assert "than a CPU: try --board host" in refusal
    assert "--details" not in refusal


def test_the_python_runner_says_what_it_lacks(cli: Cli, monkeypatch) -> None:
    runner = runpy.run_path(str(cli.home / "src/gpu/run.py"))
    with pytest.raises(ValueError, match=r"net-gpu\.zip is not the folder of a module: unpack"):
        runner["Module"](cli.home / ZIP)
    monkeypatch.setitem(sys.modules, "wgpu", None)
    with pytest.raises(runner["GpuError"], match="pip install wgpu"):
        runner["Module"](cli.home)


def test_verify_offers_webgpu_where_cuda_fails(cli: Cli, tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "nvcc").symlink_to("/bin/false")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    assert "Without CUDA, give --gpu webgpu" in cli("verify", ZIP, "--gpu", "cuda").err


def build_webgpu_runner(folder: Path) -> None:
    native = Path(str(files("wgpu"))) / "resources"
    command = ["gcc", "-std=c11", "-Wall", "-Wextra", "-Werror", "-Iinclude", f"-I{native}"]
    command += ["main.c", "src/net_module.c", "src/gpu/webgpu.c", *native.glob("libwgpu*.so")]
    subprocess.run(command, cwd=folder, check=True)


@pytest.mark.slow
def test_no_runner_takes_llvmpipe_for_loops_that_it_cuts_short(cli: Cli, tmp_path: Path) -> None:
    """Mesa's limit is LP_MAX_TGSI_LOOP_ITERATIONS; other devices give the right outputs."""
    # One thread searches for a position, whereas many share a long sum.
    model = parser.parse_model(
        '<ir_version: 8, opset_import: ["" : 17]> g (float[1, 70000] x) => (int64[1, 1] i) '
        "{ i = ArgMax <axis = 1> (x) }"
    )
    (tmp_path / "net.onnx").write_bytes(model.SerializeToString())
    (tmp_path / "main.c").write_text(MAIN)
    cli("compile", str(tmp_path / "net.onnx"), "--board", "gpu", "-o", str(tmp_path))
    is_llvmpipe = "llvmpipe" in cli("verify", ZIP, "--gpu", "webgpu").out
    ran = cli("verify", str(tmp_path / ZIP), "--gpu", "webgpu")
    assert (ran.status != 0) == is_llvmpipe
    assert ("a layer of this model has 70,001: run it on a GPU" in ran.err) == is_llvmpipe
    zipfile.ZipFile(tmp_path / ZIP).extractall(tmp_path)
    build_webgpu_runner(tmp_path)
    assert subprocess.run([tmp_path / "a.out"], input=b"", check=False).returncode == is_llvmpipe


def test_webgpu_c_runner_runs_the_module(cli: Cli) -> None:
    build_webgpu_runner(cli.home)
    images = np.stack([IMAGE, ~IMAGE])
    got = subprocess.check_output([cli.home / "a.out"], input=images.tobytes())
    assert got == b"".join(Oracle(MODEL).run([image], 1)[0].tobytes() for image in images)


def mock_nvcc(folder: Path, monkeypatch) -> None:
    write_mock_nvcc(folder)
    monkeypatch.setenv("PATH", str(folder), prepend=os.pathsep)


def test_c_and_python_cuda_runners_work_on_a_mock(cli: Cli, tmp_path: Path, monkeypatch) -> None:
    mock_nvcc(tmp_path, monkeypatch)
    module = runpy.run_path(str(cli.home / "src/gpu/run.py"))["Module"](cli.home, "cuda")
    assert_equal(module(IMAGE[0].tolist()), Oracle(MODEL).run([IMAGE], 1))
    module.inputs[0][...] = ~IMAGE
    module.run()
    assert_equal(module.outputs, Oracle(MODEL).run([~IMAGE], 1))
    for wrong in (IMAGE / 7, IMAGE.transpose(0, 3, 1, 2)):
        with pytest.raises(ValueError, match=r"the input is int8\[1, 12, 10, 3\]"):
            module(wrong)


@pytest.mark.slow
def test_a_stream_runs_from_c_and_from_python(tmp_path: Path, monkeypatch, caches: Path) -> None:
    """The C runner is built by the command in its own comment, and Python's uses CUDA's mock."""
    cli, file = Cli(tmp_path, caches), keywords()
    (tmp_path / "net.tflite").write_bytes(file)
    (tmp_path / "main.c").write_text(MAIN)
    ran = cli("compile", "net.tflite", "--board", "gpu", "--stream", "2", "--time-axis", "1")
    assert ran.status == 0, ran.err
    zipfile.ZipFile(tmp_path / ZIP).extractall(tmp_path)
    signal = recording(inspect(file, "net").summary.inputs[0], 1, 20, np.random.default_rng(0))
    ends = range(KEYWORD_FRAMES + 2, signal.shape[1] + 1, 2)
    hops = [ending(signal, 1, end, 2) for end in ends]
    wanted = [Oracle(file).run([ending(signal, 1, end, KEYWORD_FRAMES)], 1)[0] for end in ends]

    native = Path(str(files("wgpu"))) / "resources"
    lines = (tmp_path / "src/gpu/webgpu.c").read_text().splitlines()
    (command,) = [line.split() for line in lines if line.strip().startswith("cc ")]
    command[command.index("-lwgpu_native")] = str(next(native.glob("libwgpu*.so")))
    subprocess.run([*command, "-Wall", "-Werror", f"-I{native}"], cwd=tmp_path, check=True)
    got = subprocess.check_output([tmp_path / "a.out"], input=np.stack(hops).tobytes())
    assert got == np.stack(wanted).tobytes()

    mock_nvcc(tmp_path, monkeypatch)
    module = runpy.run_path(str(tmp_path / "src/gpu/run.py"))["Module"](tmp_path, "cuda")
    for _ in range(2):
        assert_equal([module(hop)[0] for hop in hops], wanted)
        module.reset()


@pytest.mark.slow
@with_nvcc
def test_nvcc_links_the_c_runner(cli: Cli) -> None:
    lines = (cli.home / "src/gpu/cuda.cu").read_text().splitlines()
    (command,) = [line.split() for line in lines if line.strip().startswith("nvcc ")]
    assert subprocess.run([*command, "-o", "cuda.out"], cwd=cli.home, check=False).returncode == 0


@with_nvcc
@pytest.mark.skipif(not Path("/dev/nvidia0").exists(), reason=optional("there is no NVIDIA GPU"))
def test_cuda_module_runs_on_a_real_gpu(cli: Cli) -> None:
    found = cli("verify", ZIP, "--gpu", "cuda", "--json").json["verification"]
    assert (found["level"], found["numerics"]["bit_exact"]) == ("measured", True)


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.parametrize("name", MODELS)
@pytest.mark.parametrize("kind", ["int8", "fp32"])
def test_mlperf_tiny_on_the_cpu_and_by_webgpu(cli: Cli, name: str, kind: str) -> None:
    content(name)  # skips without the models
    made = cli("compile", FOLDER / f"{name}_{kind}.tflite", "--board", "gpu", "--json").json
    assert made["status"] == "done", made
    again = cli("verify", made["module"], "--gpu", "webgpu", "--json").json
    assert again["status"] == "ok", again
    for found in (made["candidates"][0], again["verification"]["numerics"]):
        assert found["max_rel_error"] <= (0 if kind == "int8" else 1e-4)


@pytest.mark.exhaustive(every=2)
@pytest.mark.slow
@pytest.mark.parametrize("name", ["residual", "gated", "branches"])
def test_quantised_onnx_is_verified_layer_by_layer_for_a_gpu(cli: Cli, name: str) -> None:
    from tests.support.compiler import onnx_networks

    (cli.home / f"{name}.onnx").write_bytes(onnx_networks.quantised(getattr(onnx_networks, name)()))
    made = cli("compile", f"{name}.onnx", "--board", "gpu", "--json").json
    assert made["status"] == "done", made
    assert cli("verify", made["module"], "--json").json["verification"]["layers"]["compared"] > 2
    assert cli("verify", made["module"], "--gpu", "webgpu").status == 0
