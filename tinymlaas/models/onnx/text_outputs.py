"""Removes text outputs, which classifiers are exported with and no module can have."""

from __future__ import annotations

from typing import Any

from tinymlaas.models import class_names
from tinymlaas.models.onnx.graph import drop_unread

_ZIP_MAP = "ZipMap"
_LISTED = 20
_PASSING = ("Identity", "Reshape", "Squeeze", "Cast")
_TEXT, _FLOAT = 8, 1  # onnx.TensorProto


def without_text(model: Any) -> tuple[str, ...]:
    """Replace the named scores of classifiers in `model` by numbers, and remove text outputs.

    Changes the ``ModelProto``; returns notes for its user. The names of the classes are kept, see
    `class_names`.
    """
    graph, notes = model.graph, []
    classes: list[int | str] = []
    named = {
        node.output[0]: node
        for node in graph.node
        if node.op_type == _ZIP_MAP and node.domain == "ai.onnx.ml"
    }
    for value in graph.output:
        node = named.get(value.name)
        if node is None:
            continue
        classes = _labels(node.attribute)
        notes.append(f"output {value.name!r} is a row of scores, in the order {_listed(classes)}")
        del node.attribute[:]
        node.op_type, node.domain = "Identity", ""
        value.type.Clear()
        value.type.tensor_type.elem_type = _FLOAT
    text = [each for each in graph.output if each.type.tensor_type.elem_type == _TEXT]
    if len(text) < len(graph.output):  # otherwise no output is left, which the inspection reports
        for value in text:
            notes.append(
                f"output {value.name!r} is text, which a module cannot return: it is left out"
            )
            classes = classes or _texts(graph, value.name)
            graph.output.remove(value)
    if len(classes) == 2 and any(_is_inverse(graph, each.name) for each in graph.output):
        notes.append(
            "of the two scores of this SVM the lower is that of its class, as in onnxruntime; "
            "with probability=True it is the higher"
        )
    if classes != list(range(len(classes))):
        model.doc_string = class_names.mark([*map(str, classes)])
    if notes:
        drop_unread(graph)
    return tuple(notes)


def _is_inverse(graph: Any, name: str) -> bool:
    """Return whether `name` is the scores of an SVM without probabilities."""
    for node in reversed(graph.node):
        if name not in node.output:
            continue
        if node.op_type not in _PASSING:
            plain = not any(each.name == "prob_a" and each.floats for each in node.attribute)
            return node.op_type == "SVMClassifier" and node.output[1:] == [name] and plain
        name = node.input[0]
    return False


def _labels(attributes: Any) -> list[int | str]:
    return [
        label if isinstance(label, int) else label.decode("utf-8", "replace")
        for each in attributes
        if each.name.startswith("classlabels")
        for label in (*each.ints, *each.strings)
    ]


def _texts(graph: Any, name: str) -> list[int | str]:
    """Return the classes from which the text `name` is chosen, by a classifier or from a list."""
    for node in reversed(graph.node):
        if name not in node.output:
            continue
        if node.op_type not in (*_PASSING, "ArrayFeatureExtractor", "Gather"):
            return _labels(node.attribute)
        name = node.input[0]
    lists = (each.string_data for each in graph.initializer if each.name == name)
    return [text.decode("utf-8", "replace") for text in next(lists, ())]


def _listed(classes: list[int | str]) -> str:
    return ", ".join(map(repr, classes[:_LISTED])) + ", …" * (len(classes) > _LISTED)
