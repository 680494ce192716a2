"""Fuses the operators that turn a forest's scores into a class into the forest's layer.

A fitted forest is converted to a regressor and an ArgMax, since ONNX's classifier cannot average,
and loses ties if each vote is divided first. Only a layer that knows its scores to be those of
classes gets the kernel that adds votes as integers.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.compiler.layers.classical import TreesLayer
from tinymlaas.compiler.layers.float32 import UNBOUNDED, ActivationF32Layer, BinaryF32Layer
from tinymlaas.compiler.layers.indexing import GatherLayer, MinMaxLayer, UnquantisedLayer
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.contract.tensors import DType
from tinymlaas.models.trees import BinaryDecision

_TWO_CLASSES = BinaryDecision(column=0, threshold=0.5, complement=1.0)
# The operations, with their constants, that turn one score s into the pair (1 - s, s).
_COMPLEMENT = (("mul", [-1.0, 1.0]), ("add", [1.0, 0.0]))


def fuse_tree_labels(program: Program) -> Program:
    """Merge into each layer of trees the steps that turn its scores into a class."""
    for step in program.steps:
        if isinstance(step.layer, TreesLayer) and not step.layer.labelled:
            program = _fuse_label(program, step, step.layer)
    return program


def regularise_trees(program: Program) -> Program:
    """Normalise a tree ensemble's steps, so that every retrained model has the same ones.

    An updatable module needs that. Converters omit the addition of base values if these are 0, and
    the label table if the classes are 0, 1, 2 and so on. This pass moves the addition into the
    trees' layer, and adds a missing table. It also rewrites an isolation forest's 2^x with exp.
    """
    ensembles = [step for step in program.steps if isinstance(step.layer, TreesLayer)]
    for step in ensembles:
        program = _fuse_base(program, step)
    for step in program.steps if ensembles else ():
        if isinstance(step.layer, MinMaxLayer) and step.outputs[0] in program.outputs:
            program = _add_class_table(program, step, step.layer)
        elif isinstance(step.layer, UnquantisedLayer) and step.layer.kind == "pow":
            program = _replace_power_of_two(program, step)
    return program


def _fuse_base(program: Program, trees: Step) -> Program:
    """Move a constant that is added to the scores into the trees' layer, as its base values."""
    layer = trees.layer
    adder = _find_only_reader(program, trees.outputs[0])
    assert isinstance(layer, TreesLayer)  # noqa: S101 - for the type checker
    ensemble = layer.ensemble
    if layer.labelled or ensemble.decision or ensemble.counts_absence or any(ensemble.base):
        return program
    if adder is None or not isinstance(adder.layer, BinaryF32Layer) or layer.rows > 1:
        return program
    base = program.values[adder.inputs[1]].data
    result = program.values[adder.outputs[0]]
    plain = (adder.layer.kind, adder.layer.bounds) == ("add", UNBOUNDED)
    if base is None or not plain or result.shape != program.values[trees.outputs[0]].shape:
        return program
    ensemble = replace(ensemble, base=tuple(np.resize(base, ensemble.columns).tolist()))
    merged = replace(trees, layer=replace(layer, ensemble=ensemble), outputs=adder.outputs)
    steps = (merged if step is trees else step for step in program.steps if step is not adder)
    return replace(program, steps=tuple(steps))


def _add_class_table(program: Program, chooser: Step, layer: MinMaxLayer) -> Program:
    """Append a table of the labels 0, 1, 2, … to the step `chooser`, if that is an ArgMax."""
    classes = program.values[chooser.inputs[0]].nbytes // DType.FLOAT32.itemsize
    if layer != _choice_among(classes):
        return program
    table = max(program.values) + 1
    class_index = table + 1
    data = np.arange(classes, dtype=np.int64)
    added = {
        table: Value("classes", (classes,), DType.INT64, data),
        class_index: replace(program.values[chooser.outputs[0]], source=None),
    }
    lookup = Step(_lookup_among(classes), (table, class_index), chooser.outputs, chooser.origin)
    steps = list(program.steps)
    index = steps.index(chooser)
    steps[index : index + 1] = replace(chooser, outputs=(class_index,)), lookup
    return replace(program, values={**program.values, **added}, steps=tuple(steps))


def _replace_power_of_two(program: Program, power: Step) -> Program:
    """Rewrite an isolation forest's 2^x as e^(x ln 2), as pow is slow with a run-time base."""
    base, exponent = (program.values[number] for number in power.inputs)
    scalars = exponent.nbytes == base.nbytes == 4 and exponent.dtype is base.dtype is DType.FLOAT32
    if not scalars or base.data is None or base.data.item() != 2:
        return program
    factor = max(program.values) + 1
    added = {
        factor: replace(base, data=np.log(base.data)),
        factor + 1: replace(exponent, source=None),
    }
    product = BinaryF32Layer("mul", (1,), ((1,), (1,)))
    steps = list(program.steps)
    index = steps.index(power)
    steps[index : index + 1] = (
        Step(product, (power.inputs[1], factor), (factor + 1,), power.origin),
        replace(power, layer=ActivationF32Layer("exp", 1), inputs=(factor + 1,)),
    )
    return replace(program, values={**program.values, **added}, steps=tuple(steps))


def _choice_among(classes: int) -> MinMaxLayer:
    """Return the ArgMax over one row of so many float scores."""
    # The arguments are the kept and the reduced axes as (count, stride), `largest`, and the types.
    return MinMaxLayer(((1, classes),), ((classes, 1),), True, DType.FLOAT32, DType.INT64)


def _lookup_among(classes: int) -> GatherLayer:
    """Return the layer that reads one int64 label from a table of so many."""
    # One position selects one element of 8 bytes. A negative position counts from the end.
    return GatherLayer(
        batch=1,
        outer=1,
        sizes=(classes,),
        count=1,
        block=1,
        itemsize=8,
        index=DType.INT64,
        from_end=True,
    )


def _fuse_label(program: Program, trees: Step, layer: TreesLayer) -> Program:
    """Merge the ArgMax after the step `trees`, and any table of labels, into its `layer`.

    The merged step has two outputs, the label and the scores. With two classes the trees give one
    score, and the steps that make a pair of it are merged too.
    """
    ensemble = layer.ensemble
    if ensemble.labels or ensemble.counts_absence or layer.rows > 1:
        return program
    fused = _find_complement(program, trees.outputs[0]) if ensemble.columns == 1 else []
    (scores,) = (fused[-1] if fused else trees).outputs
    classes = 2 if fused else ensemble.columns
    choice = _choice_among(classes)
    chooser = next((s for s in _find_readers(program, scores) if s.layer == choice), None)
    if chooser is None or classes < 2:
        return program
    ensemble = replace(ensemble, decision=_TWO_CLASSES if fused else None)
    fused.append(chooser)
    labels = tuple(range(classes))
    lookup = _find_only_reader(program, chooser.outputs[0])
    if lookup and lookup.layer == _lookup_among(classes):
        table = program.values[lookup.inputs[0]]
        if table.data is not None and table.dtype is DType.INT64:
            labels = tuple(table.data.ravel().tolist())
            fused.append(lookup)
    labelled = replace(layer, ensemble=replace(ensemble, labels=labels), labelled=True)
    merged = replace(trees, layer=labelled, outputs=(fused[-1].outputs[0], scores))
    steps = (merged if step is trees else step for step in program.steps if step not in fused)
    return replace(program, steps=tuple(steps))


def _find_complement(program: Program, score: int) -> list[Step]:
    """Find the steps that turn the score s in tensor number `score` into the pair (1 - s, s).

    The list is empty if the tensor is used in any other way.
    """
    steps = []
    for kind, constant in _COMPLEMENT:
        step = _find_only_reader(program, score)
        if step is None or not isinstance(layer := step.layer, BinaryF32Layer):
            return []
        data = program.values[step.inputs[1]].data
        if (layer.kind, layer.shape, layer.bounds) != (kind, (1, 2), UNBOUNDED):
            return []
        if data is None or data.ravel().tolist() != constant:
            return []
        steps.append(step)
        (score,) = step.outputs
    return steps


def _find_readers(program: Program, value: int) -> list[Step]:
    return [step for step in program.steps if value in step.inputs]


def _find_only_reader(program: Program, value: int) -> Step | None:
    return _find_readers(program, value)[0] if value in program.read_once() else None
