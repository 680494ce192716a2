"""Compiles a model with samples and names, and reads its module's record."""

from __future__ import annotations

import json
import pickle
import zipfile
from pathlib import Path

import numpy as np
from onnx import TensorProto, helper, numpy_helper

from tests.support.cli.runner import Cli, Ran

INT8 = ("--calibration", "fit.csv", "--int8", "--accept-loss")
NAMES, MOVED = np.array(["temp", "flow", "load", "speed"]), [1, 2, 3, 0]
RANDOM = np.random.default_rng(0)
X, W = RANDOM.normal(size=(320, 4)).astype("f4"), RANDOM.normal(size=(4, 4)).astype("f4")


def write_files(home: Path, outputs: int = 3) -> None:
    """Write a dense layer, its samples, and a few of them with the columns in another order."""
    x, y = (
        [helper.make_tensor_value_info(name, TensorProto.FLOAT, [1, size])]
        for name, size in (("x", 4), ("y", outputs))
    )
    weights = [numpy_helper.from_array(W[:, :outputs].copy(), "w")]
    graph = helper.make_graph([helper.make_node("MatMul", ["x", "w"], ["y"])], "g", x, y, weights)
    model = helper.make_model(graph, ir_version=9, opset_imports=[helper.make_opsetid("", 17)])
    (home / "net.onnx").write_bytes(model.SerializeToString())
    for name, rows, order in (("fit.csv", X, [0, 1, 2, 3]), ("later.csv", X[:20], MOVED)):
        header = ",".join(NAMES[order])
        np.savetxt(home / name, rows[:, order], delimiter=",", header=header, comments="")


def succeed(ran: Ran) -> Ran:
    assert ran.status == 0, ran.err + ran.out
    return ran


def compile_module(cli: Cli, *arguments: str, **more: str) -> Path:
    return cli.home / succeed(cli("compile", *arguments, "--json", **more)).json["module"]


def record_of(module: Path) -> dict:
    return json.loads(zipfile.ZipFile(module).read("record.json"))


def write_forest(home: Path) -> None:
    from sklearn.ensemble import RandomForestClassifier

    labels = np.array(["ok", "worn", "broken"])[(X @ W[:, :3]).argmax(1)]
    forest = RandomForestClassifier(3, max_depth=3, random_state=0).fit(X, labels)
    (home / "net.pkl").write_bytes(pickle.dumps(forest))
