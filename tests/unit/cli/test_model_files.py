"""Weights beside an ONNX file are read from its own folder, and from nowhere else."""

from __future__ import annotations

import os
import pickle
import zipfile
from pathlib import Path

import numpy as np
import onnx
import pytest
from onnx import TensorProto, helper, numpy_helper
from onnx.external_data_helper import convert_model_to_external_data

from tests.support.models.builders import cnn, tiny_onnx, tiny_tflite
from tinymlaas.client.orders.compile_order import make_farm_order
from tinymlaas.client.orders.model_files import read_model
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.options import Options
from tinymlaas.models.onnx import external_data as onnx_external_data
from tinymlaas.models.summary import inspect

LIMIT = 1 << 20
BESIDE = "model.onnx.data"


def everywhere() -> onnx.ModelProto:
    """Weights in initialisers, in an attribute, in a branch and in a function."""
    weights = {name: np.full((4, 4), i, "f4") for i, name in enumerate("abcd", 1)}
    tensors = {name: numpy_helper.from_array(value, name) for name, value in weights.items()}
    value = helper.make_tensor_value_info
    branches = {
        f"{side}_branch": helper.make_graph(
            [helper.make_node("MatMul", ["s", "c"], [side])],
            side,
            [],
            [value(side, TensorProto.FLOAT, (1, 4))],
            [tensors["c"]],
        )
        for side in ("then", "else")
    }
    function = helper.make_function(
        "mine",
        "F",
        ["p"],
        ["q"],
        [
            helper.make_node("Constant", [], ["d"], value=tensors["d"]),
            helper.make_node("MatMul", ["p", "d"], ["q"]),
        ],
        [helper.make_opsetid("", 17)],
    )
    graph = helper.make_graph(
        [
            helper.make_node("MatMul", ["x", "a"], ["r"]),
            helper.make_node("Constant", [], ["b"], value=tensors["b"]),
            helper.make_node("MatMul", ["r", "b"], ["s"]),
            helper.make_node("If", ["yes"], ["t"], **branches),
            helper.make_node("F", ["t"], ["y"], domain="mine"),
        ],
        "everywhere",
        [value("x", TensorProto.FLOAT, (1, 4))],
        [value("y", TensorProto.FLOAT, (1, 4))],
        [tensors["a"], numpy_helper.from_array(np.array(True), "yes")],
    )
    sets = [helper.make_opsetid("", 17), helper.make_opsetid("mine", 1)]
    return helper.make_model(graph, opset_imports=sets, ir_version=10, functions=[function])


def tensors_of(message) -> list[np.ndarray]:
    from tinymlaas.models.onnx.graph import iter_messages

    found = [each for each in iter_messages(message) if each.DESCRIPTOR.name == "TensorProto"]
    return sorted((numpy_helper.to_array(each) for each in found), key=lambda each: each.tobytes())


def outside(folder: Path, model: onnx.ModelProto, **options) -> Path:
    """Write `model` with all of its tensors outside it, as exporters do."""
    copy = onnx.ModelProto()
    copy.CopyFrom(model)
    defaults = {"location": BESIDE, "size_threshold": 0, "convert_attribute": True}
    convert_model_to_external_data(copy, **(defaults | options))
    path = folder / "model.onnx"
    onnx.save(copy, path)
    return path


@pytest.mark.parametrize("options", [{}, {"all_tensors_to_one_file": False, "location": None}])
def test_external_onnx_weights_are_inlined_into_the_model(tmp_path, options):
    model = everywhere()
    path = outside(tmp_path, model, **options)
    beside = [each for each in tmp_path.iterdir() if each != path]
    assert beside, "onnx has written them there"
    data = read_model(path, LIMIT)
    found = onnx.load_from_string(data)
    for one, other in zip(tensors_of(model), tensors_of(found), strict=True):
        assert np.array_equal(one, other)
    assert read_model(path, LIMIT) == data, "the same bytes each time"
    for each in beside:
        each.unlink()
    inspect(data, "m")


def test_external_data_is_inlined_for_every_tensor_location():
    """By the installed onnx: training information is refused, and need not be read."""
    known = set()
    pending = [onnx.ModelProto.DESCRIPTOR]
    while pending:
        message = pending.pop()
        for field in message.fields:
            inner = field.message_type
            if inner is None or inner.name == "TrainingInfoProto" or field.name == "quant":
                continue
            if (message.name, field.number, inner.name) not in known:
                known.add((message.name, field.number, inner.name))
                pending.append(inner)
    leads = {"TensorProto"}
    while more := {holder for holder, _, inner in known if inner in leads} - leads:
        leads |= more
    wanted = {each for each in known if each[2] in leads and each[0] != "TensorProto"}
    ours = {
        (holder, number, inner)
        for holder, fields in onnx_external_data.INNER.items()
        for number, inner in fields.items()
    }
    assert ours == wanted
    fields = onnx.TensorProto.DESCRIPTOR.fields_by_name
    assert fields["raw_data"].number == onnx_external_data.RAW_DATA
    assert fields["external_data"].number == onnx_external_data.EXTERNAL_DATA
    assert fields["data_location"].number == onnx_external_data.DATA_LOCATION


@pytest.mark.parametrize("data", [tiny_onnx(), tiny_tflite(), b"location", b"\x08location", b""])
def test_model_without_external_weights_is_unchanged(tmp_path, data):
    path = tmp_path / "model.onnx"
    path.write_bytes(data)
    assert read_model(path, LIMIT) == data


def test_an_order_for_a_farm_has_the_whole_model(tmp_path):
    path = outside(tmp_path, cnn())
    order, files = make_farm_order("a", path, Options(board="host"))
    assert order.model.digest == sha256(read_model(path, LIMIT))
    assert not files
    inspect(order.model.content(), "m")


def refused(path: Path, limit: int = LIMIT) -> str:
    with pytest.raises(UsageError) as error:
        read_model(path, limit)
    return str(error.value)


def relocated(folder: Path, **entries: str | None) -> Path:
    """A model whose first tensor says something else of where it is."""
    path = outside(folder, cnn())
    model = onnx.load(path, load_external_data=False)
    tensor = model.graph.initializer[0]
    said = {each.key: each.value for each in tensor.external_data} | entries
    del tensor.external_data[:]
    for key, value in said.items():
        if value is not None:
            tensor.external_data.add(key=key, value=value)
    path.write_bytes(model.SerializeToString())
    return path


def test_missing_external_weights_file_is_named(tmp_path):
    path = outside(tmp_path, cnn())
    (tmp_path / BESIDE).unlink()
    told = refused(path)
    assert f"keeps weights in '{BESIDE}' (external data), which is not beside it" in told
    assert "onnx.save(" in told


def test_external_data_path_may_name_the_models_own_folder(tmp_path):
    whole = read_model(outside(tmp_path, cnn()), LIMIT)
    assert read_model(relocated(tmp_path, location=f"./{BESIDE}"), LIMIT) == whole


@pytest.mark.parametrize("name", ["../secret", "sub/secret", "..", ".", "sub\\secret", "{}/secret"])
def test_external_data_path_cannot_escape_the_model_folder(tmp_path, name):
    folder = tmp_path / "model"
    (folder / "sub").mkdir(parents=True)
    for place in (tmp_path, folder / "sub"):
        (place / "secret").write_bytes(bytes(4096))
    path = relocated(folder, location=name.format(tmp_path))
    assert "only files in its own folder are read" in refused(path)


def test_external_data_symlink_cannot_escape_the_model_folder(tmp_path):
    folder = tmp_path / "model"
    folder.mkdir()
    path = outside(folder, cnn())
    secret = tmp_path / "secret"
    (folder / BESIDE).rename(secret)
    (folder / BESIDE).symlink_to(secret)
    assert "a link to another folder" in refused(path)
    (folder / BESIDE).unlink()
    (folder / BESIDE).symlink_to(folder / BESIDE)
    assert "cannot be read" in refused(path)
    (folder / BESIDE).unlink()
    os.mkfifo(folder / BESIDE)
    assert "which is not a file" in refused(path)


def test_symlinked_model_and_weights_in_a_cache_are_read(tmp_path):
    """As a hub's cache has them: names in one folder, contents side by side in another."""
    blobs, names = tmp_path / "blobs", tmp_path / "snapshot"
    blobs.mkdir()
    names.mkdir()
    whole = read_model(outside(blobs, cnn()), LIMIT)
    for name in ("model.onnx", BESIDE):
        (blobs / name).rename(blobs / f"{name}-blob")
        (names / name).symlink_to(blobs / f"{name}-blob")
    assert read_model(names / "model.onnx", LIMIT) == whole


@pytest.mark.parametrize(
    "entries", [{"offset": "999999"}, {"length": "999999"}, {"offset": "5600", "length": "432"}]
)
def test_external_data_range_beyond_the_file_is_refused(tmp_path, entries):
    assert "from different exports, or one is truncated" in refused(relocated(tmp_path, **entries))


@pytest.mark.parametrize("entries", [{"offset": "-4"}, {"length": "ten"}, {"location": None}])
def test_malformed_external_data_entry_is_refused_by_inspection(tmp_path, entries):
    data = read_model(relocated(tmp_path, **entries), LIMIT)
    with pytest.raises(Exception, match="external data"):
        inspect(data, "m")


def test_external_tensors_together_cannot_exceed_the_model_size_limit(tmp_path):
    path = outside(tmp_path, cnn())
    model = onnx.load(path, load_external_data=False)
    for number in range(2000):
        tensor = model.graph.initializer.add()
        tensor.CopyFrom(model.graph.initializer[0])
        tensor.name = f"again{number}"
    path.write_bytes(model.SerializeToString())
    assert "is too large" in refused(path, limit=400_000)


def test_without_a_sandbox_a_pytorch_program_under_another_name_is_not_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tinymlaas.prepare.frameworks.dispatch.is_linux", lambda: False)
    with zipfile.ZipFile(path := tmp_path / "model.onnx", "w") as archive:
        archive.writestr("model/archive_format", "pt2")
        archive.writestr("model/models/model.json", "{}")
    with pytest.raises(UsageError, match=r"can run code .* ends in \.pt2"):
        read_model(path, LIMIT)


@pytest.mark.parametrize("suffix", ["json", "ubj", "txt", "cbm", "onnx"])
def test_without_a_sandbox_a_pickle_under_another_name_is_not_loaded(
    suffix: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tinymlaas.prepare.frameworks.dispatch.is_linux", lambda: False)
    (path := tmp_path / f"model.{suffix}").write_bytes(pickle.dumps("sklearn.tree"))
    with pytest.raises(UsageError, match=r"is a pickle, which can run code .* ends in \.joblib"):
        read_model(path, LIMIT)
