"""Removes an ONNX classifier's string outputs, or turns them into class indices."""

from __future__ import annotations

from typing import Any

from tinymlaas.models import class_names
from tinymlaas.models.onnx.graph import remove_unused_nodes

# The operator that turns a row of scores into a dictionary by class label.
_ZIP_MAP = "ZipMap"
# The number of classes that a note lists.
_LISTED = 20
# The operators that pass a value on, and are looked through in the search for its producer.
_PASS_THROUGH_OPERATORS = ("Identity", "Reshape", "Squeeze", "Cast")
# The codes of these types in onnx.TensorProto.
_TEXT = 8
_FLOAT = 1
_INT64 = 7


def remove_text_outputs(model: Any) -> tuple[str, ...]:
    """Replace the named scores of classifiers in `model` by numbers, and remove text outputs.

    Changes the ``ModelProto``; returns notes for its user. The names of the classes are kept, see
    `class_names`.
    """
    graph = model.graph
    notes = []
    classes: list[int | str] = []
    zip_maps = {
        node.output[0]: node
        for node in graph.node
        if node.op_type == _ZIP_MAP and node.domain == "ai.onnx.ml"
    }
    for value in graph.output:
        node = zip_maps.get(value.name)
        if node is None:
            continue
        classes = _class_labels(node.attribute)
        notes.append(f"output {value.name!r} is a row of scores, in the order {_abridge(classes)}")
        del node.attribute[:]
        node.op_type = "Identity"
        node.domain = ""
        value.type.Clear()
        value.type.tensor_type.elem_type = _FLOAT
    # A text output becomes a class index if the scores do not show the class, and else is dropped.
    text = [output for output in graph.output if output.type.tensor_type.elem_type == _TEXT]
    classifiers = [_find_label_classifier(graph, value.name) for value in text]
    if len(text) == len(graph.output) and not any(classifiers):
        text = []  # no output would be left, which the inspection reports
    added = set[str]()
    for value, classifier in zip(text, classifiers, strict=False):
        classes = classes or _output_class_labels(graph, value.name)
        note = f"output {value.name!r} is text"
        if classifier is None:
            notes.append(f"{note}, which a module cannot return: it is left out")
            graph.output.remove(value)
        else:
            _label_to_class_index(graph, classifier, value)
            notes.append(f"{note}: {value.name!r} counts from 0 in {_abridge(classes)}")
            if _has_probabilities(classifier):
                added.add(value.name)
    # Earlier versions left these out, so they come last, and the other outputs keep their index.
    graph.output.sort(key=lambda output: output.name in added)
    if len(classes) == 2 and any(
        _is_voting_svm_score(graph, output.name) for output in graph.output
    ):
        notes.append(
            "this SVM gives two scores, and the predicted class has the lower one, as in "
            "onnxruntime; with probability=True it has the higher one"
        )
    if classes != list(range(len(classes))):
        model.doc_string = class_names.encode_names([*map(str, classes)])
    if notes:
        remove_unused_nodes(graph)
    return tuple(notes)


def _find_producer(graph: Any, name: str) -> tuple[Any, int]:
    """Return the node that computes the value `name`, if any, and which of its results that is."""
    for node in reversed(graph.node):
        if name not in node.output:
            continue
        if node.op_type not in _PASS_THROUGH_OPERATORS:
            return node, list(node.output).index(name)
        name = node.input[0]
    return None, -1


def _has_probabilities(node: Any) -> bool:
    return any(attribute.name == "prob_a" and attribute.floats for attribute in node.attribute)


def _is_voting_svm(node: Any) -> bool:
    """Return whether `node` is an SVM without probabilities."""
    return node.op_type == "SVMClassifier" and not _has_probabilities(node)


def _is_voting_svm_score(graph: Any, name: str) -> bool:
    node, result = _find_producer(graph, name)
    return result == 1 and _is_voting_svm(node)


def _find_label_classifier(graph: Any, name: str) -> Any:
    """Return the classifier behind the label output `name`, if argmax cannot replace it.

    Of two classes, LinearSVC and its like give only a decision value, whose threshold is 0.
    An SVM's class comes from its votes even if it has probabilities. Those are fitted afterwards
    and ignore class weights (scikit-learn's user guide, "Scores and probabilities").
    """
    node, result = _find_producer(graph, name)
    if result != 0:
        return None
    # The declared shape does not tell: RidgeClassifier's has two scores.
    other_producers = (
        _find_producer(graph, output.name)[0] for output in graph.output if output.name != name
    )
    has_single_score = all(
        producer and producer.op_type == "ArrayFeatureExtractor" for producer in other_producers
    )
    decides = node.op_type == "SVMClassifier" or (
        node.op_type == "LinearClassifier" and has_single_score
    )
    return node if decides else None


def _label_to_class_index(graph: Any, classifier: Any, value: Any) -> None:
    """Turn a classifier's string label output into the index of the predicted class."""
    from onnx import helper

    for labels in [
        attribute for attribute in classifier.attribute if attribute.name.startswith("classlabels")
    ]:
        class_indices = list(range(len(_class_labels([labels]))))
        labels.CopyFrom(helper.make_attribute("classlabels_ints", class_indices))
    for stale in [
        value_info for value_info in graph.value_info if value_info.name == classifier.output[0]
    ]:
        graph.value_info.remove(stale)
    value.name += class_names.INDEX_SUFFIX
    value.type.tensor_type.elem_type = _INT64
    value.type.tensor_type.ClearField("shape")
    graph.node.append(helper.make_node("Identity", classifier.output[:1], [value.name]))


def _class_labels(attributes: Any) -> list[int | str]:
    return [
        label if isinstance(label, int) else label.decode("utf-8", "replace")
        for attribute in attributes
        if attribute.name.startswith("classlabels")
        for label in (*attribute.ints, *attribute.strings)
    ]


def _output_class_labels(graph: Any, name: str) -> list[int | str]:
    """Return the class labels that the string output `name` of an ONNX classifier can take."""
    for node in reversed(graph.node):
        if name not in node.output:
            continue
        if node.op_type not in (*_PASS_THROUGH_OPERATORS, "ArrayFeatureExtractor", "Gather"):
            return _class_labels(node.attribute)
        name = node.input[0]
    lists = (tensor.string_data for tensor in graph.initializer if tensor.name == name)
    return [text.decode("utf-8", "replace") for text in next(lists, ())]


def _abridge(classes: list[int | str]) -> str:
    ellipsis = ", …" if len(classes) > _LISTED else ""
    return ", ".join(map(repr, classes[:_LISTED])) + ellipsis
