"""The functions of the ``native`` plugin: its description, refusals and outputs."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.memory.tall_networks import Network
from tests.support.compiler.operators.options import AddOptions, Pool2DOptions
from tests.support.compiler.operators.running import HOST
from tests.support.compiler.operators.schema import Model, T
from tests.support.project.project import ROOT
from tests.support.workers.compilers.native.small_tasks import KIND, small, task_of
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import InvalidModel, UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import Compiled, CompileTask, Unsupported
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import from_tflite
from tinymlaas.models.summary import inspect
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.cmsis_nn import plugin as cmsis_nn
from tinymlaas.workers.compilers.native import compile_model, plugin
from tinymlaas.workers.compilers.native.compile_model import build
from tinymlaas.workers.compilers.registry import discover
from tinymlaas.workers.compilers.sandbox_jobs import compile_folder, estimate_built_in


def test_describe_names_operators_cores_and_kernels() -> None:
    described = plugin.describe()
    int8 = next(s for s in described.operators if s.dtype is DType.INT8 and s.exact)
    assert {"CONV_2D", "SOFTMAX", "ADD"} <= set(int8.operators)
    assert Core.CORTEX_M0PLUS in described.cores
    assert described.kernels == ("portable", "tvm")
    assert described.options["dead-channels"] == ("on", "off")


def test_native_plugin_is_found_and_compiles_in_its_own_process(tmp_path: Path) -> None:
    data = small().to_bytes()
    folder = task_of(data, tmp_path / "in").parent
    compiler = discover().get("native")
    task = CompileTask.model_validate_json((folder / "task.json").read_bytes())
    assert compiler.supports(task, data).ok
    compiled = compiler.compile(task, data).compiled
    assert compiled.entry == "net_run"
    assert compiled.arena.size == 32 + 32
    assert [t.offset for t in (*compiled.inputs, *compiled.outputs)] == [0, 32]


def test_same_task_gives_the_same_bytes(tmp_path: Path) -> None:
    written = []
    for run in ("one", "other"):
        out = tmp_path / run / "out"
        path = task_of(small().to_bytes(), tmp_path / run / "in")
        out.mkdir()
        compile_folder(plugin, path.parent, out)
        written.append({p.name: p.read_bytes() for p in out.iterdir()})
    assert written[0] == written[1]


def test_unused_kernels_are_left_out_of_the_source(tmp_path: Path) -> None:
    (tmp_path / "out").mkdir()
    task = task_of(small().to_bytes(), tmp_path / "in", options={"specialise": "off"})
    compile_folder(plugin, task.parent, tmp_path / "out")
    text = (tmp_path / "out" / "model.c").read_text()
    assert "arm_elementwise_add_s8" in text
    assert "arm_convolve" not in text
    assert text.count("nn_requantize(int32_t") == 1


def test_every_refused_operator_is_named_with_its_index(tmp_path: Path) -> None:
    model = Model()
    source = model.input(T((1, 4, 4, 2), *KIND))
    one = model.op("FLOOR", (source,), T((1, 4, 4, 2), *KIND))
    two = model.op("ADD", (one, one), T((1, 4, 4, 2), *KIND), AddOptions(4, False))
    options = Pool2DOptions(1, 1, 1, 2, 2, 0)
    three = model.op("AVERAGE_POOL_2D", (two,), T((1, 4, 4, 2), *KIND), options)
    model.outputs.append(model.op("TANH", (three,), T((1, 4, 4, 2), *KIND)))
    with pytest.raises(UnsupportedModel) as refused:
        build(model.to_bytes(), "net_run", HOST, Switches())
    assert refused.value.reasons == (
        "operator 0 (FLOOR): not supported",
        "operator 1 (ADD): fused activation TANH is not supported",
        "operator 2 (AVERAGE_POOL_2D): the output has 4 rows or columns, but its window gives 3",
        "operator 3 (TANH): its output zero point must be 0, not 3",
    )
    (tmp_path / "out").mkdir()
    answer = compile_folder(
        plugin, task_of(model.to_bytes(), tmp_path / "in").parent, tmp_path / "out"
    )
    assert isinstance(answer, Unsupported)
    written = json.loads((tmp_path / "out" / "unsupported.json").read_text())
    assert written["reasons"] == list(answer.reasons)
    assert not (tmp_path / "out" / "compiled.json").exists()


def test_supports_answers_from_the_summary_alone(tmp_path: Path) -> None:
    model = Model()
    source = model.input(T((1, 4), *KIND))
    model.outputs.append(model.op("FLOOR", (source,), T((1, 4), *KIND)))
    path = task_of(model.to_bytes(), tmp_path)
    task = CompileTask.model_validate_json(path.read_bytes())
    assert plugin.supports(task).reasons == ("operator 0 (FLOOR, int8) is not supported",)
    onnx = task.model_copy(update={"format": ModelFormat.ONNX})
    assert plugin.supports(onnx).reasons == ("operator 0 (FLOOR, int8) is not supported",)


def test_supports_lists_operators_in_model_order(tmp_path: Path) -> None:
    model = Model()
    last = model.input(T((1, 4), *KIND))
    for name in ("SIN", "FLOOR", "COS", "FLOOR"):
        last = model.op(name, (last,), T((1, 4), *KIND))
    model.outputs.append(last)
    path = task_of(model.to_bytes(), tmp_path)
    task = CompileTask.model_validate_json(path.read_bytes())
    backwards = task.summary.model_copy(update={"operators": task.summary.operators[::-1]})
    for summary in (task.summary, backwards):
        reasons = plugin.supports(task.model_copy(update={"summary": summary})).reasons
        assert [reason.split(", ")[0] for reason in reasons] == [
            "operator 0 (SIN",
            "operators 1",
            "operator 2 (COS",
        ]


def test_models_of_int16_activations_are_refused_by_operator(tmp_path: Path) -> None:
    """int16x8: operators for which TFLM has no kernel, and zero points that it ignores."""
    wide = ("int16", 0.001, 0)
    model = Model()
    source = model.input(T((1, 4, 4, 2), *wide))
    hidden = model.op("HARD_SWISH", (source,), T((1, 4, 4, 2), *wide))
    last = model.op(
        "ADD", (source, hidden), T((1, 4, 4, 2), "int16", 0.001, 5), AddOptions(0, False)
    )
    model.outputs.append(last)
    path = task_of(model.to_bytes(), tmp_path / "in")
    task = CompileTask.model_validate_json(path.read_bytes())
    assert plugin.supports(task).reasons == ("operator 0 (HARD_SWISH, int16) is not supported",)
    with pytest.raises(UnsupportedModel) as refused:
        build(model.to_bytes(), "net_run", HOST, Switches())
    assert refused.value.reasons == (
        "operator 0 (HARD_SWISH): tensor 't0' is int16, not int8",
        "operator 1 (ADD): int16 tensor 't2' has zero point 5, not 0",
    )


def test_arm_kernels_without_their_sources_are_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("TINYMLAAS_CMSIS_NN_ROOT", raising=False)
    path = task_of(small().to_bytes(), tmp_path / "in", kernels="arm")
    task = CompileTask.model_validate_json(path.read_bytes())
    reason = "no source tree: set TINYMLAAS_CMSIS_NN_ROOT"
    assert cmsis_nn.supports(task).reasons == (reason,)
    (tmp_path / "out").mkdir()
    answer = compile_folder(cmsis_nn, path.parent, tmp_path / "out")
    assert isinstance(answer, Unsupported)
    assert answer.reasons == (reason,)


def test_unknown_kernels_are_refused(tmp_path: Path) -> None:
    task = CompileTask.model_validate_json(
        task_of(small().to_bytes(), tmp_path, kernels="other").read_bytes()
    )
    assert not plugin.supports(task).ok


@pytest.mark.parametrize("cut", [0, 10, 60, 200])
def test_damaged_model_files_are_reported_as_damaged(cut: int) -> None:
    data = small().to_bytes()
    with pytest.raises((InvalidModel, UnsupportedModel)):
        from_tflite.read(data[:cut])


def test_weights_of_the_wrong_size_are_reported() -> None:
    model = small()
    content = np.arange(32, dtype=np.int8)
    model.tensors[0] = T((1, 4, 4, 2), *KIND, data=content.reshape(1, 4, 4, 2))
    data = bytearray(model.to_bytes())
    assert np.array_equal(from_tflite.read(bytes(data)).tensors()[0].data.reshape(-1), content)
    length = data.index(content.tobytes()) - 4  # a vector begins with how long it is
    data[length : length + 4] = (31).to_bytes(4, "little")
    with pytest.raises(InvalidModel, match="damaged: cannot reshape array of size 31"):
        from_tflite.read(bytes(data))


def test_a_model_of_constants_alone_compiles(tmp_path: Path) -> None:
    model = small()
    model.tensors[0] = T((1, 4, 4, 2), *KIND, data=np.zeros((1, 4, 4, 2), np.int8))
    model.inputs.clear()
    (tmp_path / "out").mkdir()
    answer = compile_folder(
        plugin, task_of(model.to_bytes(), tmp_path / "in").parent, tmp_path / "out"
    )
    assert isinstance(answer, Compiled)
    assert answer.inputs == ()


@pytest.mark.parametrize("name", ["digits.onnx", "digits_int8.tflite"])
def test_a_batch_reads_the_model_once_and_estimates_the_same(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = (ROOT / "examples/digits" / name).read_bytes()
    found = inspect(data, name)
    boards = ("rpi-pico", "mps3-an547", "arduino-mega2560", "nucleo-l4r5zi")
    tasks = [
        CompileTask(
            name="net",
            model=f"model.{found.format.value}",
            format=found.format,
            summary=found.summary,
            target=catalog.get(board).capability_class(),
            kernels="portable",
            options={"objective": objective},
        )
        for objective in ("latency", "flash")
        for board in boards
    ]
    alone = [plugin.estimate_model(task, found.model) for task in tasks]
    read, reads = compile_model.to_graph, []
    monkeypatch.setattr(compile_model, "to_graph", lambda *given: reads.append(1) or read(*given))
    together = estimate_built_in(plugin.__name__, tasks, found.model, {})
    assert [each.estimate for each in together] == alone
    assert len(reads) == 2


@pytest.mark.parametrize(("limit", "is_noted"), [("1", True), ("1000000", False)])
def test_note_says_if_no_weights_fit_into_ram(limit: str, is_noted: bool, tmp_path: Path) -> None:
    options = {"weights": "ram", "max-ram": limit}
    path = task_of(Network(101).model.to_bytes(), tmp_path / "in", options=options)
    (tmp_path / "out").mkdir()
    notes = compile_folder(plugin, path.parent, tmp_path / "out").notes
    assert any("weights=ram has no effect" in note for note in notes) == is_noted
