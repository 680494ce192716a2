import json
import subprocess
import zipfile

import numpy as np
import pytest

from tests.support.compiler.operators.options import FullyConnectedOptions
from tests.support.compiler.operators.schema import Model, T
from tests.support.optional import needs
from tests.support.workers.build.networks import build_with
from tests.support.workers.compilers.tflm import fake_tree
from tests.support.workers.compilers.tflm.small_model import SHAPE, model
from tinymlaas.contract.errors import ToolchainError, UnsupportedModel
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.tflite import tflm_host
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.tflm import plugin, source_tree
from tinymlaas.workers.compilers.tflm.cpp_source import TflmModule, generate_source

needs("tflite_micro", "tflm")


def compiled(cli, path, compiler="tflm/source", **environment):
    arguments = ("compile", path, "--board", "nucleo-l4r5zi", "--compiler", compiler, "--json")
    ran = cli(*arguments, **environment)
    return ran, ran.json


def test_the_planner_finds_the_smallest_arena_that_works():
    data = model()
    arena = tflm_host.smallest_arena(data)
    assert arena % 16 == 0
    values = np.arange(24, dtype=np.int8).reshape(SHAPE)
    ((output,),) = tflm_host.run_samples(data, [[values]], 1, arena)
    assert (output.reshape(-1) == values.reshape(-1)).all()
    with pytest.raises(UnsupportedModel):
        tflm_host.run_samples(data, [[values]], 1, arena - 16)


def test_tflm_without_a_source_tree_rejects_the_host_board(cli, tmp_path):
    (tmp_path / "tiny.tflite").write_bytes(model())
    ran = cli("compile", tmp_path / "tiny.tflite", "--board", "host", "--compiler", "tflm/source")
    assert ran.status == 2
    assert source_tree.VARIABLE in ran.err


def test_tflm_without_a_source_tree_gives_source_checked_on_the_host(cli, tmp_path):
    path = tmp_path / "tiny.tflite"
    path.write_bytes(model())
    ran, result = compiled(cli, path)
    assert ran.status == 0, ran.err
    (report,) = result["candidates"]
    assert (report["status"], report["level"], report["machine"]) == ("built", "host", "host")
    assert report["bit_exact"] is True
    assert report["flash_bytes"] is None
    assert source_tree.VARIABLE in report["reasons"][0]
    with zipfile.ZipFile(cli.home / result["module"]) as archive:
        names = set(archive.namelist())
        source = archive.read("src/tiny_model.cc").decode()
        manifest = json.loads(archive.read("manifest.json"))
    assert {"src/CMakeLists.txt", "src/tiny_module.c", "include/tiny.h"} <= names
    assert "MicroMutableOpResolver<1>" in source
    assert source.count("resolver.Add") == 1
    assert "alignas(16)" in source
    assert manifest["verification"]["simulator"].startswith("tflite-micro ")
    key = cli.home / ".config" / "tinymlaas" / "development.pub"
    again = cli("verify", result["module"], "--rerun", "--key", key)
    assert again.status == 2
    assert "never run" in again.err
    np.save(tmp_path / "x.npy", np.zeros((1, *SHAPE), np.int8))
    tried = cli("run", result["module"], tmp_path / "x.npy", "--key", key)
    assert tried.status == 2
    assert "source code without TFLM's interpreter" in tried.err


def test_source_is_not_failed_by_another_build_of_the_wheel(tmp_path, monkeypatch):
    monkeypatch.delenv(source_tree.VARIABLE, raising=False)
    monkeypatch.setattr(tflm_host, "is_exact", lambda: False)
    compiler = BuiltInCompiler(plugin.__name__)
    outcome, *_ = build_with(compiler, model(), "model", tmp_path, "source", "nucleo-l4r5zi")
    assert (outcome.report.status, outcome.report.bit_exact) == ("built", None)
    assert "its outputs are not compared" in outcome.report.reasons[0]


@pytest.mark.parametrize("choice", ["tflm", "tflm/cmsis-nn"])
def test_tflm_without_a_source_tree_names_the_tree_and_native(cli, tmp_path, choice):
    path = tmp_path / "tiny.tflite"
    path.write_bytes(model())
    refused, _ = compiled(cli, path, choice)
    assert refused.status == 2
    assert f"set {source_tree.VARIABLE}, or use --compiler native" in refused.err + refused.out


def test_doctor_and_compilers_show_how_the_tflm_source_tree_is_set(cli, tmp_path):
    def findings(**variables):
        return {
            each["name"]: each for each in cli("doctor", "--json", **variables).json["findings"]
        }

    found, listed = findings(), " ".join(cli("compilers").out.split())
    for name, variable in (("tflm", source_tree.VARIABLE), ("cmsis-nn", "TINYMLAAS_CMSIS_NN_ROOT")):
        assert not found[name]["ok"]
        assert f"set {variable} to a checkout" in found[name]["detail"]
        assert f"set {variable} to a checkout" in listed
    root = fake_tree.make(tmp_path / "zephyrproject/optional/modules/lib/tflite-micro")
    tflm = findings(**{source_tree.VARIABLE: str(tmp_path / "zephyrproject")})["tflm"]
    assert tflm["ok"]
    assert f"TFLM sources of unknown version in {root}" in tflm["detail"]


@pytest.mark.wide(every=2)
@pytest.mark.parametrize("namespace", ["tflite", "tflite::micro"])
def test_tflm_with_a_source_tree_is_linked_and_simulated(cli, tmp_path, namespace):
    """TFLM moved its classes and its schema in 2026. A module compiles with both layouts."""
    path = tmp_path / "tiny.tflite"
    path.write_bytes(model())
    root = fake_tree.make(tmp_path / "tree", namespace)
    ran, result = compiled(cli, path, "tflm", **{source_tree.VARIABLE: str(root)})
    assert ran.status == 0, ran.err
    arms, report = result["candidates"]
    assert (arms["kernels"], arms["status"]) == ("cmsis-nn", "rejected")
    assert (report["status"], report["level"]) == ("verified", "simulated")
    assert report["bit_exact"] is True
    assert report["flash_bytes"] > len(model())
    with zipfile.ZipFile(cli.home / result["module"]) as archive:
        flags = json.loads(archive.read("manifest.json"))["compiler"]["cflags"]
    assert {"-DTFLITE_SINGLE_ROUNDING=0", "-DTFLM_REMOVE_VIRTUAL_DELETE"} <= set(flags)


def test_tflm_with_a_source_tree_computes_a_stream(cli, tmp_path):
    (tmp_path / "tiny.tflite").write_bytes(model())
    root = fake_tree.make(tmp_path / "tree")
    asked = ("--board", "nucleo-l4r5zi", "--compiler", "tflm/reference", "--json")
    hop = ("--stream", "1", "--time-axis", "1")
    ran = cli(
        "compile", tmp_path / "tiny.tflite", *asked, *hop, **{source_tree.VARIABLE: str(root)}
    )
    assert ran.status == 0, ran.err
    (report,) = ran.json["candidates"]
    assert (report["status"], report["bit_exact"]) == ("verified", True)
    with zipfile.ZipFile(cli.home / ran.json["module"]) as module:
        assert "#define TINY_INPUT0_BYTES 8u" in module.read("include/tiny.h").decode()
        assert "src/tiny_core.c" in module.namelist()
        assert "tiny_core.c" in module.read("src/CMakeLists.txt").decode()


def one_operator(*names, dtype="float32"):
    made = Model()
    value = made.input(T((1, 6), dtype))
    for name in names:
        value = made.op(name, (value,), T((1, 6), dtype))
    made.outputs.append(value)
    return made.to_bytes()


def test_tflm_compiles_a_float_model(cli, tmp_path):
    path = tmp_path / "float.tflite"
    path.write_bytes(one_operator("ABS", "NEG"))
    ran, result = compiled(cli, path)
    assert ran.status == 0, ran.err
    (report,) = result["candidates"]
    assert (report["status"], report["level"]) == ("built", "host")
    assert report["max_rel_error"] < 1e-4


def test_operators_that_tflm_lacks_are_rejected_each_with_index_and_name(cli, tmp_path):
    path = tmp_path / "lacking.tflite"
    path.write_bytes(one_operator("ABS", "SIGN", "NEG", "SIGN"))
    ran, result = compiled(cli, path)
    assert ran.status == 2
    (report,) = result["candidates"]
    assert report["reasons"] == ["operators 1, 3 (SIGN, float32) are not supported"]


def test_tflm_arena_is_planned_for_per_channel_scales():
    """If the arena is too small, TFLM crashes instead of reporting an error."""
    made = Model()
    source = made.input(T((1, 64), "int8", 0.5, 0))
    scales = [0.01] * 128
    weights = made.add(T((128, 64), "int8", scales, [0] * 128, data=np.ones((128, 64), np.int8)))
    bias = made.add(T((128,), "int32", scales, [0] * 128, data=np.zeros(128, np.int32)))
    options = FullyConnectedOptions(0, 0, False)
    target = T((1, 128), "int8", 1.0, 0)
    made.outputs.append(made.op("FULLY_CONNECTED", (source, weights, bias), target, options))
    data = made.to_bytes()
    values = np.full((1, 64), 4, np.int8)
    ((output,),) = tflm_host.run_samples(data, [[values]], 1, tflm_host.smallest_arena(data))
    assert output.tolist() == [[1] * 128]  # 64 times 2.0 times 0.01, rounded


def test_tflm_source_with_resource_variables_compiles(tmp_path):
    """The source of a module with variables compiles against TFLM's declarations."""
    tensor = ArenaTensor(spec=TensorSpec(name="x", shape=(8,), dtype=DType.INT8), offset=0)
    module = TflmModule("tiny", b"TFL3" * 4, ["AddReshape"], [tensor], [tensor], 3, 16, 800, 512)
    text = generate_source(module)
    assert "MicroResourceVariables::Create(allocator, 3)" in text
    root = fake_tree.make(tmp_path / "tree", "tflite::micro")
    (tmp_path / "model.cc").write_text(text)
    command = ["g++", "-std=c++17", "-Wall", "-Wextra", "-Werror", "-fsyntax-only", "model.cc"]
    command += [f"-I{root}", f"-I{root}/third_party/flatbuffers/include"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_folder_that_is_not_a_tflm_tree_is_reported(tmp_path):
    with pytest.raises(ToolchainError, match="is not a TFLM source tree"):
        source_tree.configured_tflm_tree({source_tree.VARIABLE: str(tmp_path)})
    (tmp_path / "tensorflow/lite/micro").mkdir(parents=True)
    (tmp_path / "tensorflow/lite/micro/micro_interpreter.h").write_text("")
    with pytest.raises(ToolchainError, match="third-party headers"):
        source_tree.configured_tflm_tree({source_tree.VARIABLE: str(tmp_path)})
    assert source_tree.configured_tflm_tree({}) is None


def test_changed_tflm_tree_counts_as_a_different_compiler(tmp_path):
    root = fake_tree.make(tmp_path / "tree")
    tree = source_tree.TflmTree(root, root)
    before = tree.version
    source_tree.digest.cache_clear()
    (root / "tensorflow/lite/micro/micro_interpreter.cc").write_text("// changed\n")
    assert tree.version != before
