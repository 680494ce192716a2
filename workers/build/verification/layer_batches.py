"""Splits a comparison by layers into parts that fit a sandbox's answer, and joins the results."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from math import ceil

import numpy as np

from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.module.manifest import LayerNumerics, Layers, Numerics
from tinymlaas.models.numerics import tolerance_usage
from tinymlaas.module.verify.layer_differences import summarise
from tinymlaas.module.verify.reference.stepwise.tensor_comparison import StepwiseResult

_MAX_BATCH_BYTES = 64 << 20  # well below what a sandbox may answer


@dataclass(frozen=True)
class ProbeResult:
    """The result of a layer-by-layer comparison: errors for each tensor, and their summary.

    `stepwise` is set if the model was compared in stretches: each part between two quantised
    tensors by itself, from the module's own values at its start.
    `on_host` says that the layers were computed on the host, since the target had no room or would
    have taken long.
    """

    rows: tuple[LayerNumerics, ...]
    layers: Layers
    stepwise: StepwiseResult | None = None
    on_host: bool = False


def plan_batches(samples: int, tensors: Sequence[ArenaTensor]) -> list[slice]:
    """Split `samples`, each of which records these `tensors`, into batches of similar size."""
    sample_bytes = max(sum(tensor.spec.nbytes for tensor in tensors), 1)
    count = ceil(samples / max(_MAX_BATCH_BYTES // sample_bytes, 1))
    borders = (ceil(number * samples / count) for number in range(count + 1))
    return [slice(start, stop) for start, stop in pairwise(borders)]


def group_tensors(tensors: Sequence[ArenaTensor]) -> list[tuple[ArenaTensor, ...]]:
    """Split `tensors` into groups that one run can record. Only huge models need several."""
    groups: list[list[ArenaTensor]] = []
    free_bytes = -1  # so that the first tensor opens a group
    for tensor in tensors:
        if tensor.spec.nbytes > free_bytes:
            groups.append([])
            free_bytes = _MAX_BATCH_BYTES
        groups[-1].append(tensor)
        free_bytes -= tensor.spec.nbytes
    return [*map(tuple, groups)]


def join_results(batches: Sequence[ProbeResult]) -> ProbeResult:
    """Return the result for consecutive `batches`, with each tensor's worst error."""
    rows = tuple(
        rows_of_tensor[0].model_copy(
            update={"numerics": _pick_worst([row.numerics for row in rows_of_tensor])}
        )
        for rows_of_tensor in zip(*(batch.rows for batch in batches), strict=True)
    )
    parts = [batch.stepwise for batch in batches if batch.stepwise]
    stepwise = None
    if parts:
        stepwise = replace(
            parts[0],
            numerics=[*map(_pick_worst, zip(*(part.numerics for part in parts), strict=True))],
            outputs=[*map(np.concatenate, zip(*(part.outputs for part in parts), strict=True))],
            inconclusive=sum(part.inconclusive for part in parts),
        )
    return ProbeResult(rows, summarise(rows, batches[0].layers.tensors), stepwise)


def _pick_worst(errors: Sequence[Numerics]) -> Numerics:
    exact = all(numerics.bit_exact for numerics in errors)
    return max(errors, key=tolerance_usage).model_copy(update={"bit_exact": exact})
