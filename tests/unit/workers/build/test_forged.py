"""What the sandbox says of a model is not believed where it cannot be so."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import onnx
import pytest
from onnx import helper

from tests.support.models.builders import tiny_onnx
from tinymlaas import sandbox
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import CompilerCrashed, UnsupportedModel
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.progress import Silent
from tinymlaas.models.model_limits import DEFAULT_LIMITS, ModelLimits
from tinymlaas.models.summary import InspectedModel, inspect
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.workers.build.inspection.model_inspection import ModelSource, inspect_cached

VAST = DEFAULT_LIMITS.activation_bytes
DATA = tiny_onnx()


def shaped(*shape: int, side: str = "inputs") -> Callable[[InspectedModel], InspectedModel]:
    def forge(found: InspectedModel) -> InspectedModel:
        first = getattr(found.summary, side)[0].model_copy(update={"shape": shape})
        return told({side: (first,)})(found)

    return forge


def told(update: dict[str, Any]) -> Callable[[InspectedModel], InspectedModel]:
    return lambda found: replace(found, summary=found.summary.model_copy(update=update))


def result(
    found: InspectedModel, store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> Inspection:
    monkeypatch.setattr(sandbox, "call", lambda *_, **__: found)
    source = ModelSource(sha256(DATA), "tiny.onnx", lambda: DATA)
    return inspect_cached(source, {}, "s", store, Silent())


@pytest.mark.parametrize(
    ("forge", "said"),
    [
        (shaped(2**36), "of activations"),
        (shaped(VAST // 4 + 1, side="outputs"), "of activations"),
        (shaped(0, 2**40, 2**40), "of activations"),
        (shaped(*[10**4000] * 16), "of activations"),
        (shaped(*[1] * (DEFAULT_LIMITS.rank + 1)), "dimensions"),
        (told({"macs": 10**30}), "multiply-accumulates"),
        (told({"digest": "0" * 64}), "of another model"),
        (told({"format": ModelFormat.TFLITE}), "of another model"),
        (lambda found: replace(found, model=found.model + b"\0"), "of another model"),
    ],
)
def test_forged_inspection_result_is_refused(
    monkeypatch: pytest.MonkeyPatch, forge: Callable[[InspectedModel], InspectedModel], said: str
) -> None:
    store, honest = MemoryStore(), inspect(DATA, "tiny.onnx")
    with pytest.raises(CompilerCrashed, match=said) as refused:
        result(forge(honest), store, monkeypatch)
    assert str(refused.value).isprintable()
    assert not list(store.list("")), "and nothing of it is kept"
    assert result(honest, store, monkeypatch).summary == honest.summary


def test_inspector_refuses_oversized_inputs_and_outputs() -> None:
    """Outputs that share memory within the model do not at its boundary."""
    names = [f"y{i}" for i in range(8)]
    shape = (1, 2**16)
    tensors = {
        name: helper.make_tensor_value_info(name, onnx.TensorProto.FLOAT, shape)
        for name in ("x", *names)
    }
    nodes = [helper.make_node("Identity", ["x"], [name]) for name in names]
    x = tensors.pop("x")
    graph = helper.make_graph(nodes, "copies", [x], [*tensors.values()])
    made = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    data = bytes(made.SerializeToString())
    needed = inspect(data, "copies.onnx").summary.estimated_ram_bytes
    assert needed < 9 * 4 * shape[1]
    with pytest.raises(UnsupportedModel, match=r"2\.3 MiB of activations"):
        inspect(data, "copies.onnx", limits=ModelLimits(activation_bytes=needed))
