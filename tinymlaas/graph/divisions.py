"""Finds the int8 divisions for which TFLite's kernel gives wrong quotients."""

from __future__ import annotations

from math import frexp

import numpy as np

from tinymlaas.graph import Affine, Graph, Operator, Origin


def division_factor(dividend: Affine, divisor: Affine, quotient: Affine) -> float:
    """Return what a quotient of steps is multiplied by. TFLite computes it in float32."""
    with np.errstate(all="ignore"):
        return float(dividend.scale / (divisor.scale * quotient.scale))


def find_faulty_divisions(graph: Graph) -> list[Origin]:
    """Return the operators with a DIV that shifts its smallest quotients by more than 31 bits."""
    origins = []
    for operator in graph.operators:
        inner = (op for called in operator.subgraphs for op in called.operators)
        if _shifts_too_far(operator) or any(map(_shifts_too_far, inner)):
            origins.append(operator.origin)
    return origins


def _shifts_too_far(operator: Operator) -> bool:
    if operator.name != "DIV" or len(operator.inputs) != 2:
        return False
    tensors = (*operator.inputs, *operator.outputs)
    scales = [x.affine for x in tensors if x.affine and x.dtype == np.int8]
    if len(scales) != 3:
        return False
    dividend, divisor, quotient = scales
    stored = operator.inputs[1].data
    values = np.array([-128, 127]) if stored is None else stored.astype(int)
    largest = int(np.abs(values - divisor.zero_point).max())
    # The dividends 0 and -1 are first shifted left by 31 bits.
    return largest.bit_length() - 1 > frexp(division_factor(dividend, divisor, quotient))[1]
