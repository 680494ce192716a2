"""Finds the int8 divisions for which TFLite's kernel gives wrong quotients.

The kernel shifts the dividend to the left for precision, and the quotient back to the right. The
result is wrong if that second shift exceeds 31 bits.
"""

from __future__ import annotations

from math import frexp

import numpy as np

from tinymlaas.models.graph import Affine, Graph, Operator, Origin


def division_factor(dividend: Affine, divisor: Affine, quotient: Affine) -> float:
    """Return the scale factor for a quotient of quantised values. TFLite computes it in float32."""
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
    """Return whether `operator` is an int8 DIV whose shift back can exceed 31 bits."""
    if operator.name != "DIV" or len(operator.inputs) != 2:
        return False
    tensors = (*operator.inputs, *operator.outputs)
    affines = [x.affine for x in tensors if x.affine and x.dtype == np.int8]
    if len(affines) != 3:
        return False
    dividend, divisor, quotient = affines
    constant_divisors = operator.inputs[1].data
    divisors = np.array([-128, 127]) if constant_divisors is None else constant_divisors.astype(int)
    largest_divisor = int(np.abs(divisors - divisor.zero_point).max())
    # The dividends 0 and -1 are first shifted left by 31 bits. The shift back is longer by the
    # divisor's exponent (left side), and shorter by the factor's exponent (right side).
    return largest_divisor.bit_length() - 1 > frexp(division_factor(dividend, divisor, quotient))[1]
