"""Lists the TFLite operators that only `native` has kernels for, and lowers a model with them."""

from __future__ import annotations

from collections.abc import Mapping

from tinymlaas.compiler.graph import Model
from tinymlaas.compiler.layers import ForeignLayer
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.lower import batching, selection, unsigned
from tinymlaas.compiler.lower.lowering import lower
from tinymlaas.compiler.lower.table import Lowering
from tinymlaas.contract.tensors import DType
from tinymlaas.models.tflite.detections import DETECTION

BATCHING = ("BATCH_TO_SPACE_ND", "SPACE_TO_BATCH_ND")
_LOWERINGS: dict[str, Lowering] = {
    **dict.fromkeys(BATCHING, batching.rearrange),
    "TOPK_V2": selection.top_k,
    DETECTION: selection.detection,
    unsigned.AVERAGE: unsigned.average,
    unsigned.WIDE: unsigned.wide_weights,
}
FURTHER: dict[DType, tuple[str, ...]] = {
    **dict.fromkeys(selection.ORDERED, (*BATCHING, "TOPK_V2")),
    DType.FLOAT32: (*BATCHING, "TOPK_V2", DETECTION),
    DType.UINT8: (*BATCHING, "TOPK_V2", DETECTION, *unsigned.OPERATORS),
}


def lower_all(
    model: Model, *, fold: bool = True, foreign: Mapping[int, str] | None = None
) -> Program:
    """Return the program of a TFLite `model`; see `lower`."""
    changed = unsigned.signed(model)
    program = lower(changed, fold=fold, foreign=foreign, more=_LOWERINGS)
    others = (step.layer for step in program.steps if isinstance(step.layer, ForeignLayer))
    if changed is model or all({*n.reads, *n.writes} <= {*model.main.tensors} for n in others):
        return program
    return lower(model, fold=fold, foreign=foreign, more=_LOWERINGS)  # they get the file's tensors
