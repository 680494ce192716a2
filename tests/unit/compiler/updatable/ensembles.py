"""Draws tree ensembles, and runs one module's code with another's constants."""

from __future__ import annotations

import ctypes

import numpy as np
from onnx import TensorProto, helper

from tests.support.compiler.operators.running import HOST, Module
from tests.support.updatable import stored_layout
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import fix_shapes
from tinymlaas.workers.compilers.native.compile_model import build, encode_model

FEATURES = 5


class ModuleWithConstants(Module):
    """A module on this machine that runs with the constants of the model that it was last given."""

    constants = None

    def take(self, model: bytes) -> None:
        block = encode_model(stored_layout(self.built), static(model), ModelFormat.ONNX, None)
        self.constants = np.frombuffer(block, np.complex128).copy()  # NumPy aligns these to 16

    def _call(self, name: str) -> int:
        constants = None if self.constants is None else self.constants.ctypes.data
        pointers = map(ctypes.c_void_p, (self.arena.ctypes.data, constants))
        return getattr(self.library, f"{name}_with")(*pointers)


def static(model: bytes) -> bytes:
    return fix_shapes(model, ModelFormat.ONNX, {}).model


def build_onnx(model: bytes, target=HOST, **options: str):
    switches = parse({"weights-block": "on", **options})
    return build(static(model), "m_run", target, switches, fmt=ModelFormat.ONNX)


def draw_regressor(seed, count, depth, targets=1, features=FEATURES, aggregate="SUM", **kinds):
    """Return full trees as ONNX. With `dense` a leaf votes for all targets, else for its tree's."""
    rng, inner, size = np.random.default_rng(seed), 2**depth - 1, 2 ** (depth + 1) - 1
    tree, node = np.divmod(np.arange(count * size), size)
    leaf, each = node >= inner, targets if kinds.get("dense") else 1
    voters = tree[leaf].repeat(each)
    columns = np.arange(len(voters)) if kinds.get("dense") else voters
    made = helper.make_node(
        "TreeEnsembleRegressor",
        ["x"],
        ["y"],
        domain="ai.onnx.ml",
        n_targets=targets,
        aggregate_function=aggregate,
        nodes_treeids=tree,
        nodes_nodeids=node,
        nodes_modes=np.where(leaf, "LEAF", "BRANCH_LEQ").tolist(),
        nodes_featureids=rng.integers(0, features, len(node)),
        nodes_values=rng.normal(size=len(node)).tolist(),
        nodes_truenodeids=~leaf * (2 * node + 1),
        nodes_falsenodeids=~leaf * (2 * node + 2),
        nodes_missing_value_tracks_true=rng.choice(kinds.get("sides", (0, 1)), len(node)),
        target_treeids=voters,
        target_nodeids=node[leaf].repeat(each),
        target_ids=columns % targets,
        target_weights=(rng.normal(size=len(voters)) * kinds.get("scale", 1)).tolist(),
    )
    x = helper.make_tensor_value_info("x", TensorProto.FLOAT, [1, features])
    y = helper.make_tensor_value_info("y", TensorProto.FLOAT, [1, targets])
    opsets = [helper.make_opsetid("", 18), helper.make_opsetid("ai.onnx.ml", 3)]
    graph = helper.make_graph([made], "trees", [x], [y])
    return helper.make_model(graph, opset_imports=opsets, ir_version=10).SerializeToString()


def open_session(model: bytes):
    options = ort.SessionOptions()
    options.intra_op_num_threads = 1
    return ort.InferenceSession(model, options)
