"""Lets a forest's layer choose the class, where further operators do that in the model.

A fitted forest is converted to a regressor and an ArgMax, since ONNX's classifier cannot average,
and loses ties if each vote is divided first. Only a layer that knows its scores to be those of
classes gets the kernel that adds votes as integers.
"""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.layers.classical import TreesLayer
from tinymlaas.compiler.layers.float32 import UNBOUNDED, BinaryF32Layer
from tinymlaas.compiler.layers.indexing import GatherLayer, MinMaxLayer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.contract.tensors import DType
from tinymlaas.models.trees import BinaryDecision

_TWO_CLASSES = BinaryDecision(column=0, threshold=0.5, complement=1.0)
# The operations that make the scores (1 - s, s) of a single one, with their constants.
_COMPLEMENT = (("mul", [-1.0, 1.0]), ("add", [1.0, 0.0]))


def fuse_tree_labels(program: Program) -> Program:
    """Merge into each layer of trees the steps that turn its scores into a class."""
    for step in program.steps:
        if isinstance(step.layer, TreesLayer) and not step.layer.labelled:
            program = _fuse_label(program, step, step.layer)
    return program


def _fuse_label(program: Program, trees: Step, layer: TreesLayer) -> Program:
    ensemble = layer.ensemble
    if ensemble.labels or ensemble.counts_absence or layer.rows > 1:
        return program
    fused = _find_complement(program, trees.outputs[0]) if ensemble.columns == 1 else []
    (scores,) = (fused[-1] if fused else trees).outputs
    classes = 2 if fused else ensemble.columns
    choice = MinMaxLayer(((1, classes),), ((classes, 1),), True, DType.FLOAT32, DType.INT64)
    chooser = next((s for s in _find_readers(program, scores) if s.layer == choice), None)
    if chooser is None or classes < 2:
        return program
    ensemble = replace(ensemble, decision=_TWO_CLASSES if fused else None)
    fused.append(chooser)
    labels = tuple(range(classes))
    lookup = _find_only_reader(program, chooser.outputs[0])
    if lookup and lookup.layer == GatherLayer(1, 1, (classes,), 1, 1, 8, DType.INT64, True):
        table = program.values[lookup.inputs[0]]
        if table.data is not None and table.dtype is DType.INT64:
            labels = tuple(table.data.ravel().tolist())
            fused.append(lookup)
    labelled = replace(layer, ensemble=replace(ensemble, labels=labels), labelled=True)
    merged = replace(trees, layer=labelled, outputs=(fused[-1].outputs[0], scores))
    steps = (merged if step is trees else step for step in program.steps if step not in fused)
    return replace(program, steps=tuple(steps))


def _find_complement(program: Program, score: int) -> list[Step]:
    """Return the steps that compute (1 - s, s) from the value `score`; none if there are others."""
    found = []
    for kind, constant in _COMPLEMENT:
        step = _find_only_reader(program, score)
        if step is None or not isinstance(layer := step.layer, BinaryF32Layer):
            return []
        data = program.values[step.inputs[1]].data
        if (layer.kind, layer.shape, layer.bounds) != (kind, (1, 2), UNBOUNDED):
            return []
        if data is None or data.ravel().tolist() != constant:
            return []
        found.append(step)
        (score,) = step.outputs
    return found


def _find_readers(program: Program, value: int) -> list[Step]:
    return [step for step in program.steps if value in step.inputs]


def _find_only_reader(program: Program, value: int) -> Step | None:
    return _find_readers(program, value)[0] if value in program.read_once() else None
