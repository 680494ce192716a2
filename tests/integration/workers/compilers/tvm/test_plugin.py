"""The functions of the ``tvm`` plugin, and the files that a compile writes."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import numpy as np
import pytest
from onnx import helper

from tests.support.scheduler.facts import summary_of
from tests.support.workers.compilers.tvm.onnx_models import build
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.models.model import ModelFormat, OperatorUse
from tinymlaas.contract.module.compiler import (
    Compiled,
    CompileTask,
    Unsupported,
)
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.workers.compilers.sandbox_jobs import compile_folder
from tinymlaas.workers.compilers.tvm import plugin

PROGRAM = """
import sys
from pathlib import Path
from tinymlaas.workers.compilers.sandbox_jobs import compile_folder
from tinymlaas.workers.compilers.tvm import plugin

compile_folder(plugin, *map(Path, sys.argv[1:]))
"""
RELU = build([helper.make_node("Relu", ["x"], ["y"])], {"x": (2, 3)}, ["y"])


def write_task(folder, model=RELU, operator="Relu", outputs=(2, 3), **changes):
    specs = {
        name: TensorSpec(name=name, shape=shape, dtype=DType.FLOAT32)
        for name, shape in (("x", (2, 3)), ("y", outputs))
    }
    summary = summary_of(
        digest=sha256(model),
        inputs=(specs["x"],),
        outputs=(specs["y"],),
        operators=(OperatorUse(name=operator, dtype=DType.FLOAT32, indices=(0,)),),
    )
    task = CompileTask(
        name="relu",
        model="model.onnx",
        format=ModelFormat.ONNX,
        summary=summary,
        target=CapabilityClass(core=Core.CORTEX_M4),
    ).model_copy(update=changes)
    (folder / "model.onnx").write_bytes(model)
    (folder / "task.json").write_text(task.model_dump_json())
    out = folder / "out"
    out.mkdir(exist_ok=True)
    return task, out


def test_tvm_plugin_describes_its_name_cores_and_options():
    described = plugin.describe()
    assert described.name == "tvm"
    assert set(described.all_cores) == set(Core) - {Core.CUSTOM}
    assert described.options["objective"][0] == "latency"


def test_tvm_plugin_reports_whether_it_supports_a_model(tmp_path):
    task, _ = write_task(tmp_path)
    assert plugin.supports(task).ok
    task, _ = write_task(tmp_path, operator="Det")
    assert plugin.supports(task).reasons == ("Det: this operator is not supported",)


def test_describing_the_plugin_imports_neither_tvm_nor_onnx():
    program = (
        "import sys; from tinymlaas.workers.compilers.tvm import plugin; plugin.describe();"
        "print([m for m in ('tvm', 'onnx', 'tflite', 'numpy') if m in sys.modules])"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert done.stdout.strip() == "[]"


def test_compile_writes_the_files_it_lists(tmp_path, capfd):
    _, out = write_task(tmp_path)
    compile_folder(plugin, tmp_path, out)
    assert capfd.readouterr().out == ""
    compiled = Compiled.model_validate_json((out / "compiled.json").read_bytes())
    assert compiled.entry == "relu_run"
    assert {path.name for path in out.iterdir()} == {
        "compiled.json",
        *compiled.sources,
        "relu_weights.h",
    }
    for tensor in (*compiled.inputs, *compiled.outputs):
        assert tensor.offset % tensor.spec.dtype.itemsize == 0
        assert tensor.offset + tensor.spec.nbytes <= compiled.arena.size
    text = (out / compiled.sources[0]).read_text()
    assert "int32_t relu_run(uint8_t *arena)" in text
    assert "tvm" not in text.lower()
    assert str(tmp_path) not in text


def test_an_unsupported_operator_is_named(tmp_path):
    model = build([helper.make_node("NonZero", ["x"], ["y"])], {"x": (2, 3)}, ["y"])
    _, out = write_task(tmp_path, model, "NonZero")
    compile_folder(plugin, tmp_path, out)
    refused = Unsupported.model_validate_json((out / "unsupported.json").read_bytes())
    assert refused.reasons[0].startswith("NonZero")
    assert [path.name for path in out.iterdir()] == ["unsupported.json"]


def test_a_task_that_does_not_describe_its_model_is_refused(tmp_path):
    _, out = write_task(tmp_path, outputs=(2, 4))
    compile_folder(plugin, tmp_path, out)
    assert "tensor y" in (out / "unsupported.json").read_text()


@pytest.mark.wide("cortex-m4")
@pytest.mark.parametrize("core", [Core.CORTEX_M4, Core.MSP430, Core.AVR])
def test_the_same_task_gives_the_same_bytes(core, tmp_path):
    weights = np.random.default_rng(0).normal(size=(3, 5)).astype(np.float32)
    nodes = [helper.make_node("MatMul", ["x", "w"], ["h"]), helper.make_node("Tanh", ["h"], ["y"])]
    model = build(nodes, {"x": (2, 3)}, ["y"], {"w": weights})
    found = []
    for seed in ("1", "2"):
        folder = tmp_path / seed
        folder.mkdir()
        target = CapabilityClass(core=core)
        _, out = write_task(folder, model, "MatMul", (2, 5), target=target)
        subprocess.run(
            [sys.executable, "-c", PROGRAM, folder, out],
            check=True,
            env={**os.environ, "PYTHONHASHSEED": seed},
        )
        found.append({path.name: path.read_bytes() for path in out.iterdir()})
    assert found[0] == found[1]


def test_plugin_options_select_compiler_flags(tmp_path):
    for value, flag in (("latency", "-O2"), ("flash", "-Os")):
        _, out = write_task(tmp_path, options={"objective": value})
        answer = compile_folder(plugin, tmp_path, out)
        assert isinstance(answer, Compiled)
        assert flag in answer.cflags
        assert answer.options == {"objective": value}
        assert json.loads((out / "compiled.json").read_text())["options"] == {"objective": value}
