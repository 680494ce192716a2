"""Finds the scores by which a float model has selected and sorted the rows of its outputs.

A *selection* is the model's last TopK, NonMaxSuppression or detection operator. It makes a list of
the best *candidates*, and each output that depends on it has a *row* for each entry of that list.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.models.classes import SELECTING_OPERATORS, TFLITE_DETECTION_OPERATOR
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import FLOAT32_TOLERANCE
from tinymlaas.models.reference import TensorId, open_reference
from tinymlaas.module.verify.reference.front_ends import to_network_inputs
from tinymlaas.module.verify.reference.random_inputs import Sample
from tinymlaas.module.verify.reference.runners import ModelFiles

# A low score errs by as large a share of its size as its logit does in absolute terms.
_RELATIVE_TIE = 1e-3
_SUPPRESSION = "NonMaxSuppression"
_PADDING_NODES = 3
_ARG_MAX = ("ArgMax", "ARG_MAX")


class FileOperator(NamedTuple):
    """An operator of an ONNX or TFLite file, with the names or numbers of its tensors."""

    name: str
    inputs: Sequence[str | int]
    outputs: Sequence[str | int]


@dataclass(frozen=True)
class Selection:
    """What the reference has selected for some samples.

    Attributes:
        outputs: The numbers of the model's outputs that depend on the selection.
        suppresses: Whether a candidate in the list keeps those that overlap it out.
        scores: The score of each row, in the shape (samples, rows). Unused rows have NaN.
        is_contested: For each row, whether a candidate that is not in the list ties with it.
    """

    outputs: tuple[int, ...]
    suppresses: bool
    scores: Array
    is_contested: Array


def find_selection(files: ModelFiles, samples: Sequence[Sample]) -> Selection | None:
    """Return the selection for `samples`; None unless the model makes a single list."""
    summary = files.summary
    operators, model_outputs = _list_operators(files)
    tensor_ids = {x: (n, k) for n, op in enumerate(operators) for k, x in enumerate(op.outputs)}
    choices = [op for op in operators if op.name in (*SELECTING_OPERATORS, *_ARG_MAX)]
    selection = next((op for op in reversed(choices) if op.name not in _ARG_MAX), None)
    if selection is None or _find_scores(selection) not in tensor_ids:
        return None
    # The detection operator gives its scores third, and then their number.
    results = selection.outputs[2:] or selection.outputs[:1]
    if selection.name == _SUPPRESSION:  # inspection has padded its list: see `onnx.suppression`
        for _ in range(_PADDING_NODES):
            results = next(op.outputs for op in operators if results[0] in op.inputs)
    rivals = [x for x in map(_find_scores, choices) if x in tensor_ids]
    kept_tensor_ids: list[TensorId] = [
        tensor_ids[x] for x in (_find_scores(selection), *results, *rivals)
    ]
    reference = open_reference(files.static, summary.format, summary.dtype, kept_tensor_ids)
    score_lists = []
    contested_lists = []
    for sample in to_network_inputs(summary.front_end, samples):
        candidates, *tensors = reference.run(sample)[len(summary.outputs) :]
        scores = _read_row_scores(selection.name, candidates, tensors[: len(results)])
        if scores is None:
            return None
        listed_ties = _count_ties(scores, scores)
        score_lists.append(scores)
        contested_lists.append(
            np.any([_count_ties(scores, x) > listed_ties for x in tensors[len(results) :]], axis=0)
        )
    dependents = set(selection.outputs)
    for operator in operators:
        if not dependents.isdisjoint(operator.inputs):
            dependents.update(operator.outputs)
    return Selection(
        outputs=tuple(number for number, x in enumerate(model_outputs) if x in dependents),
        suppresses=selection.name in (_SUPPRESSION, TFLITE_DETECTION_OPERATOR),
        scores=np.stack(score_lists),
        is_contested=np.stack(contested_lists),
    )


def _list_operators(files: ModelFiles) -> tuple[list[FileOperator], Sequence[str | int]]:
    """Return the operators of a model's static file, and its outputs."""
    if files.summary.format is ModelFormat.TFLITE:
        from tinymlaas.models.tflite.model import read_tflite

        graph = read_tflite(files.static).graphs[0]
        return [
            FileOperator(op.name, op.inputs, op.outputs) for op in graph.operators
        ], graph.outputs
    from tinymlaas.models.onnx.graph import parse_onnx

    onnx_graph = parse_onnx(files.static).graph
    nodes = [FileOperator(x.op_type, list(x.input), list(x.output)) for x in onnx_graph.node]
    return nodes, [output.name for output in onnx_graph.output]


def _find_scores(operator: FileOperator) -> str | int:
    """Return the input by which `operator` chooses. Where it takes boxes, they come first."""
    return operator.inputs[operator.name in (_SUPPRESSION, TFLITE_DETECTION_OPERATOR)]


def _read_row_scores(name: str, candidates: Array, results: Sequence[Array]) -> Array | None:
    """Return the score of each row, given the `results` of the operator `name`."""
    if candidates.dtype.kind != "f":
        return None
    if name == TFLITE_DETECTION_OPERATOR:
        scores, count = results
        return np.where(np.arange(scores.size) < count.item(), scores.ravel(), np.nan)
    if name == _SUPPRESSION:  # each row of its result is a batch, a class and a box
        return np.where(results[0][:, 0] < 0, np.nan, candidates[tuple(results[0].T)])
    return results[0].ravel() if max(results[0].shape, default=0) == results[0].size else None


def measure_tie_margins(scores: Array) -> Array:
    """Return by how much another score may differ from each in a list, and still tie with it."""
    sizes = np.abs(np.nan_to_num(scores))
    return np.asarray(np.maximum(_RELATIVE_TIE * sizes, FLOAT32_TOLERANCE * sizes.max()))


def _count_ties(scores: Array, candidates: Array) -> Array:
    """Return for each of `scores` how many of the `candidates` tie with it."""
    ordered = np.sort(candidates, axis=None)
    margins = measure_tie_margins(scores)
    ends = np.searchsorted(ordered, scores + margins, "right")
    return np.where(np.isnan(scores), 0, ends - np.searchsorted(ordered, scores - margins))
