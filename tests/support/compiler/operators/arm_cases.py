"""The CMSIS-NN trees that the environment names, and random layers for their kernels."""

import os
from functools import cache

from hypothesis import strategies as st

from tests.support.compiler.operators import random_int16
from tests.support.compiler.operators import random_single_input_operators as single
from tests.support.compiler.operators.random_cases import draw
from tests.support.compiler.operators.schema import Model

TREES = [*filter(None, os.environ.get("TINYMLAAS_TEST_CMSIS_NN", "").split(os.pathsep))]
_DRAWN, _APART, _RUNS = 60, 5, 4  # cases that are drawn in a row are alike


def deep_transpose_conv(draw: st.DrawFn, model: Model) -> None:
    """Beyond 16 channels Arm has another algorithm."""
    single.transpose_conv(draw, model, more_depth=16)


def cropped_transpose_conv(draw: st.DrawFn, model: Model) -> None:
    """Before 8.1, Arm's kernel writes rows beyond such an output."""
    single.transpose_conv(draw, model, cropped=True)


def short_softmax(draw: st.DrawFn, model: Model) -> None:
    """Before 8.1, Arm's int16 kernel is called only for the rows that cannot overflow it."""
    random_int16.softmax(draw, model, sizes=(2, 8))


@cache
def drawn(case) -> list[Model]:
    return draw(case, _DRAWN)[_APART - 1 :: _APART]


def in_groups(part: Model) -> bool:
    first = part.operators[0]
    return first.name == "CONV_2D" and len({part.tensors[n].shape[3] for n in first.inputs[:2]}) > 1
