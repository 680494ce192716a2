"""Models, each with a fault that a compiler might make of it, and samples as a user has them.

Most faults are planted by having a real compiler translate a spoilt twin of the model.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import numpy as np
from onnx import TensorProto
from onnx.helper import make_node as node

from tests.support.cli.models import small_onnx
from tests.support.models.builders import onnx_model
from tests.support.workers.build.compilers import RIGHT, Handmade
from tests.support.workers.build.networks import five_layers
from tinymlaas.contract.module.compiler import Compiled, CompileTask
from tinymlaas.models.summary import inspect
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.interface import Compiler, CompilerOutput

FLOAT, INT64 = TensorProto.FLOAT, TensorProto.INT64
MEAN, SPREAD = np.float32([1008, 21, 450, 30000]), np.float32([5, 2, 100, 40])


def normal(seed: int, *shape: int) -> np.ndarray:
    return np.random.default_rng(seed).normal(size=shape).astype("f4")


def classifier(fault: str = "") -> bytes:
    """A scaler and two dense layers, with a label and scores, as scikit-learn exports them."""
    last, mean = normal(2, 8, 4) + 2 * np.eye(8, 4, dtype="f4"), MEAN.copy()
    last[5, 3] += 0.5 * (fault == "a class beyond the first")
    mean[1] += 0.1 * (fault == "one offset of the scaler")
    order = [0, 2, 1, 3] if fault == "two features swapped" else [0, 1, 2, 3]
    names = [10, 20, 30, 41 if fault == "the name of the last class" else 40]
    nodes = [
        node("Sub", ["x", "mean"], ["a"]),
        node("Div", ["a", "spread"], ["b"]),
        node("MatMul", ["b", "first"], ["c"]),
        node("Identity" if fault == "a layer left out" else "Relu", ["c"], ["d"]),
        node("MatMul", ["d", "last"], ["e"]),
        node("Softmax", ["e"], ["scores"]),
        node("ArgMax", ["e"], ["best"], axis=1, keepdims=0),
        node("Gather", ["names", "best"], ["label"]),
    ]
    constants = {"mean": mean, "spread": SPREAD, "first": normal(1, 4, 8)[order], "last": last}
    outputs = {"label": ((1,), INT64), "scores": ((1, 4), FLOAT)}
    model = onnx_model(nodes, {"x": ((1, 4), FLOAT)}, outputs, constants | {"names": names})
    return model.SerializeToString()


def forest(fault: str = "") -> bytes:
    """Three trees of 16 leaves on features in their own units."""
    random = np.random.default_rng(3)
    ids = [*range(31)] * 3
    trees = [tree for tree in range(3) for _ in range(31)]
    features = [int(np.log2(n + 1)) % 4 for n in ids]
    values = [float(np.round(MEAN[f] + SPREAD[f] * random.normal() / 2)) for f in features]
    mode = "BRANCH_LT" if fault == "less for less or equal" else "BRANCH_LEQ"
    leaves = [(tree, n) for tree, n in zip(trees, ids, strict=True) if n >= 15]
    weights = random.normal(size=len(leaves))
    weights[25] += fault == "one leaf of a tree"
    features[40] = 0 if fault == "one feature in a tree" else features[40]
    ensemble = node(
        "TreeEnsembleRegressor",
        ["x"],
        ["y"],
        domain="ai.onnx.ml",
        n_targets=1,
        nodes_treeids=trees,
        nodes_nodeids=ids,
        nodes_featureids=features,
        nodes_values=values,
        nodes_modes=[mode if n < 15 else "LEAF" for n in ids],
        nodes_truenodeids=[(2 * n + 1) * (n < 15) for n in ids],
        nodes_falsenodeids=[(2 * n + 2) * (n < 15) for n in ids],
        target_treeids=[tree for tree, _ in leaves],
        target_nodeids=[n for _, n in leaves],
        target_ids=[0] * len(leaves),
        target_weights=weights.tolist(),
    )
    ends = {"x": ((1, 4), FLOAT)}, {"y": ((1, 1), FLOAT)}
    return onnx_model([ensemble], *ends, domains=["ai.onnx.ml"]).SerializeToString()


def embedding(fault: str = "") -> bytes:
    """The mean of the rows of 4 words of 300, whose numbers are floats."""
    table = normal(4, 300, 3)
    table[217, 1] += fault == "one row of a table"
    nodes = [
        node("Cast", ["x"], ["words"], to=INT64),
        node("Gather", ["table", "words"], ["rows"]),
        node("ReduceMean", ["rows"], ["y"], axes=[1], keepdims=0),
    ]
    ends = {"x": ((1, 4), FLOAT)}, {"y": ((1, 3), FLOAT)}
    return onnx_model(nodes, *ends, {"table": table}).SerializeToString()


def images(fault: str = "") -> bytes:
    """A convolution and two pools."""
    mask = np.ones((1, 4, 8, 8), "f4")
    mask[0, 2, 7, 0] = fault != "one border pixel"
    counted = int(fault == "padding counted in a mean")
    nodes = [
        node("Conv", ["x", "k"], ["a"], pads=[1] * 4),
        node("Mul", ["a", "mask"], ["b"]),
        node("Clip", ["b", "low", "high"], ["c"]),
        node(
            "AveragePool",
            ["c"],
            ["d"],
            kernel_shape=[3, 3],
            pads=[1] * 4,
            count_include_pad=counted,
        ),
        node("GlobalAveragePool", ["d"], ["y"]),
    ]
    high = np.float32(100 if fault == "large values clipped" else 1e30)
    constants = {"k": normal(5, 4, 1, 3, 3), "mask": mask, "low": np.float32(0), "high": high}
    ends = {"x": ((1, 1, 8, 8), FLOAT)}, {"y": ((1, 4, 1, 1), FLOAT)}
    return onnx_model(nodes, *ends, constants).SerializeToString()


def deviation(fault: str = "") -> bytes:
    """The variance of a window."""
    nodes = [node("ReduceMean", ["x"], ["mean"])]
    if fault == "variance as a difference of squares":
        nodes += [node("Mul", ["x", "x"], ["a"]), node("ReduceMean", ["a"], ["b"])]
        nodes += [node("Mul", ["mean", "mean"], ["c"]), node("Sub", ["b", "c"], ["y"])]
    else:
        nodes += [node("Sub", ["x", "mean"], ["a"]), node("Mul", ["a", "a"], ["b"])]
        nodes += [node("ReduceMean", ["b"], ["y"])]
    return onnx_model(nodes, {"x": ((1, 16), FLOAT)}, {"y": ((1, 1), FLOAT)}).SerializeToString()


def integers(fault: str = "") -> bytes:
    """`five_layers`, all of int8."""
    tree = unpack(five_layers())
    graph = tree.subgraphs[0]
    first, depthwise, _, _, last = graph.operators
    if fault == "a zero point":
        given = graph.tensors[first.inputs[0]].quantization
        given.zeroPoint = given.zeroPoint + 1
    if fault == "one weight":
        weights = tree.buffers[graph.tensors[last.inputs[1]].buffer]
        weights.data = np.where(np.arange(720) == 400, weights.data ^ 64, weights.data)
    if fault == "the scale of one channel":
        for index in depthwise.inputs[1:]:
            given = graph.tensors[index].quantization
            given.scale = given.scale * np.float32([1, 1, 1.25, 1])
    if fault == "an activation too many":
        depthwise.builtinOptions.fusedActivationFunction = 1
    return pack(tree)


class Misled(BuiltInCompiler):
    """A built-in compiler that translates `twin` whatever it is given, and shows no layers."""

    def __init__(self, name: str, twin: bytes) -> None:
        super().__init__(f"tinymlaas.workers.compilers.{name}.plugin")
        self._twin = inspect(twin, "twin")
        self._output: CompilerOutput | None = None

    def describe(self):
        return super().describe().model_copy(update={"taps": False})

    def compile(self, task: CompileTask, model: bytes) -> CompilerOutput:
        if self._output is None:
            misled = task.model_copy(update={"summary": self._twin.summary})
            output = super().compile(misled, self._twin.model)
            self._output = CompilerOutput(_with_ends(output.compiled, task), output.files)
        return self._output


def _with_ends(compiled: Compiled, task: CompileTask) -> Compiled:
    pairs = zip(compiled.inputs, task.summary.inputs, strict=True)
    inputs = tuple(tensor.model_copy(update={"spec": spec}) for tensor, spec in pairs)
    return compiled.model_copy(update={"inputs": inputs})


@dataclass(frozen=True)
class Case:
    """A model, real samples for it, and a compiler that makes a `fault`, or none if it is empty."""

    model: Callable[[], bytes]
    samples: np.ndarray
    compiler: Callable[[str], Compiler]
    faults: tuple[str, ...]
    kernels: str = "generated"


_IN_C = {
    "": (RIGHT, ""),
    "an unwritten buffer": (f"({RIGHT}) + (j == 3 ? y[3] : 0)", ""),
    "an output never written": (f"j == 2 ? y[2] : {RIGHT}", ""),
    "a write behind the arena": (RIGHT, "arena[83] = 0;"),
    "a write before the arena": (RIGHT, "arena[-1] = 0;"),
    "state that is not declared": (f"({RIGHT}) + (calls > 6)", "static int calls; calls++;"),
}


def _case(model: Callable[..., bytes], samples: np.ndarray, *faults: str) -> Case:
    return Case(model, samples, lambda fault: Misled("native", model(fault)), faults, "portable")


_FEATURES = MEAN + SPREAD * normal(6, 400, 4)
_SCENES = normal(7, 40, 1, 8, 8) * np.float32([1, 200] * 20).reshape(-1, 1, 1, 1)
CASES = {
    "classifier": _case(
        classifier,
        _FEATURES,
        *("a layer left out", "a class beyond the first", "the name of the last class"),
        *("one offset of the scaler", "two features swapped"),
    ),
    "forest": _case(
        forest,
        np.round(_FEATURES),
        *("one leaf of a tree", "one feature in a tree", "less for less or equal"),
    ),
    "embedding": _case(embedding, np.arange(300, dtype="f4").reshape(-1, 4), "one row of a table"),
    "images": _case(
        images, _SCENES, "one border pixel", "padding counted in a mean", "large values clipped"
    ),
    "deviation": _case(
        deviation, 101325 + 8 * normal(8, 20, 16), "variance as a difference of squares"
    ),
    "integers": _case(
        integers,
        2 * normal(9, 40, 6, 6, 3),
        *("a zero point", "one weight", "the scale of one channel", "an activation too many"),
    ),
    "handmade": Case(
        lambda: small_onnx().SerializeToString(),
        normal(10, 20, 16),
        lambda fault: Handmade(*_IN_C[fault]),
        tuple(_IN_C)[1:],
    ),
}
