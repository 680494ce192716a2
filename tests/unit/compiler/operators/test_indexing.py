"""Positions, comparisons, casts, mirrored borders and normalised rows, against TFLM or LiteRT."""

from __future__ import annotations

import numpy as np
import pytest

from tests.support.compiler.operators.running import compiled
from tests.unit.compiler.operators.indexing_cases import CHECKED, Case, tflm
from tinymlaas.compiler.lower.lowering import lower
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Affine, constant, indices, to_tflite
from tinymlaas.models.graph.operators import traits
from tinymlaas.models.reference import open_reference

INT32, INT64 = 2, 4  # in the schema's TensorType


def steps(dtype):
    return {"int8": Affine.of(0.1, -3), "uint8": Affine.of(0.1, 7), "int16": Affine.of(0.1)}.get(
        dtype
    )


@pytest.mark.parametrize("dtype", ["int8", "int32"])
def test_argmax_and_argmin_return_the_first_of_equal_values(dtype, tmp_path):
    case = Case()
    for limits in ((-2, 2), (np.iinfo(dtype).min,) * 2, None):
        x = case.input((3, 7, 4), dtype, steps(dtype), limits)
        for axis, shape in ((0, (7, 4)), (1, (3, 4)), (-1, (3, 7))):
            case.op("ARG_MAX", x, indices(axis), shape=shape, dtype="int32", output_type=INT32)
            case.op("ARG_MIN", x, indices([axis]), shape=shape, dtype="int64", output_type=INT64)
    case.check(tmp_path)


@pytest.mark.parametrize("dtype", ["int8", "int16", "int64"])
def test_reduce_max_and_min_work_over_several_axes(dtype, tmp_path):
    case = Case()
    x = case.input((3, 7, 4), dtype, steps(dtype))
    case.op("REDUCE_MAX", x, indices([0, 2]), shape=(7,))
    case.op("REDUCE_MIN", x, indices([1]), shape=(3, 1, 4), keep_dims=True)
    case.check(tmp_path)


@pytest.mark.parametrize("dtype", ["int8", "uint8", "int16", "int32", "int64", "bool", "float32"])
def test_gather_and_gather_nd_match_the_reference(dtype, tmp_path):
    case = Case()
    x = case.input((2, 5, 6, 3), dtype, steps(dtype), (-99, 99) if dtype == "float32" else None)
    pairs = case.input((4, 2), "int32", limits=(0, 1))
    case.op("GATHER_ND", x, pairs, shape=(4, 6, 3))
    case.op("GATHER_ND", x, constant([[[1, 4, 5, 2]]], "int64"), shape=(1, 1))
    if dtype != "float32":
        places = case.input((2, 3), "int64", limits=(0, 4))
        case.op("GATHER", x, places, shape=(2, 2, 3, 6, 3), axis=1)
        case.op("GATHER", x, places, shape=(2, 5, 3, 3), axis=-2, batch_dims=1)
        case.op("GATHER", x, indices(2), shape=(2, 5, 6), axis=3)
    case.check(tmp_path)


def test_out_of_range_gather_index_is_clamped(tmp_path):
    case = Case()
    table = constant([10, 20, 30], "int32")
    case.op("GATHER", table, case.input((4,), "int64"), shape=(4,))
    module = compiled(to_tflite.write(case.graph), tmp_path, flags=CHECKED)
    assert module.run([np.int64([-1, 1, 3, 1 << 40])])[0].tolist() == [10, 20, 30, 30]
    case.op("GATHER", table, indices([3]), shape=(1,))
    with pytest.raises(UnsupportedModel, match="a constant index lies outside"):
        lower(case.graph)


@pytest.mark.parametrize("dtype", ["int8", "uint8", "int32"])
def test_mirror_pad_depth_to_space_and_broadcast_match_the_reference(dtype, tmp_path):
    case = Case()
    x = case.input((2, 4, 6, 8), dtype, steps(dtype))
    for mode in (0, 1):
        for pads in (
            [[0, 0], [3, 1], [0, 5], [0, 0]],
            [[1, 0], [0, 0], [0, 0], [2, 2]],
            [[0, 0]] * 4,
        ):
            shape = np.add(x.shape, np.sum(pads, axis=1))
            case.op("MIRROR_PAD", x, indices(pads), shape=shape, mode=mode)
    case.op("SPACE_TO_DEPTH", x, shape=(2, 2, 3, 32), block_size=2)
    case.op("DEPTH_TO_SPACE", x, shape=(2, 8, 12, 2), block_size=2)
    column = case.input((3, 1), dtype, steps(dtype))
    case.op("BROADCAST_TO", column, indices([2, 3, 4]), shape=(2, 3, 4))
    case.check(tmp_path, runs=2)


@pytest.mark.parametrize("dtype", ["int32", "int64"])
def test_integer_arithmetic_and_comparisons_match_the_reference(dtype, tmp_path):
    case = Case()
    a, b = case.input((5, 8), dtype, limits=(-50, 50)), case.input((8,), dtype, limits=(-9, 9))
    divisor = constant([-7, -3, -2, -1, 1, 2, 3, 48], dtype)
    for name in ("ADD", "SUB", "MUL", "MAXIMUM", "MINIMUM"):
        case.op(name, a, b)
    for name in ("FLOOR_MOD", "DIV", "FLOOR_DIV")[: 3 if dtype == "int32" else 1]:
        case.op(name, a, divisor)
    for name in ("EQUAL", "NOT_EQUAL", "GREATER", "GREATER_EQUAL", "LESS", "LESS_EQUAL"):
        case.op(name, a, b, dtype="bool")
    case.check(tmp_path)


def test_int8_is_compared_as_tflm_compares_it(tmp_path):
    case = Case()
    a = case.input((40, 1), "int8", Affine.of(0.013, 5), (-20, 20))
    b = case.input((1, 40), "int8", Affine.of(0.002, -9))
    for name in ("EQUAL", "NOT_EQUAL", "GREATER", "GREATER_EQUAL", "LESS", "LESS_EQUAL"):
        case.op(name, a, b, dtype="bool")
    case.check(tmp_path, tflm)


def test_logical_and_select_operators_match_the_reference(tmp_path):
    case = Case()
    p, q = case.input((3, 1), "bool"), case.input((3, 4), "bool")
    a, b = (case.input((3, 4), "int8", steps("int8")) for _ in range(2))
    case.op("LOGICAL_AND", p, q)
    case.op("LOGICAL_OR", p, q)
    case.op("LOGICAL_NOT", q)
    case.op("SELECT_V2", p, a, b, dtype="int8")
    case.op("SELECT", case.input((3,), "bool"), a, b, shape=(3, 4), dtype="int8")
    case.check(tmp_path)


def test_casts_match_the_reference(tmp_path):
    case, types = Case(), ("uint8", "int8", "int16", "int32", "int64", "bool", "float32")
    for source in types:
        x = case.input((30,), source, limits=(0, 1 if source == "bool" else 100))
        for target in types:
            case.op("CAST", x, dtype=target)
    case.check(tmp_path, runs=2)


def test_a_float_is_cast_towards_zero_and_saturates(tmp_path):
    case = Case()
    x = case.input((7,), "float32")
    case.op("CAST", x, dtype="int32")
    case.op("CAST", x, dtype="uint8")
    module = compiled(to_tflite.write(case.graph), tmp_path, flags=CHECKED)
    wide, narrow = module.run([np.float32([1.9, -1.9, 255.5, 3e9, -np.inf, np.nan, 0])])
    assert wide.tolist() == [1, -1, 255, 2**31 - 1, -(2**31), 0, 0]
    assert narrow.tolist() == [1, 0, 255, 255, 0, 0, 0]


@pytest.mark.parametrize("name", ["LOG_SOFTMAX", "L2_NORMALIZATION"])
def test_normalised_rows_equal_tflms(name, tmp_path):
    case, fixed = Case(), traits(name).fixed_scale[DType.INT8]
    for scale, zero in ((0.004, 0), (0.05, -128), (0.21, 11), (1.7, 127)):
        for shape, limits in (
            ((50, 10), None),
            ((3, 700), None),
            ((50, 2), (-1, 1)),
            ((4, 1), None),
        ):
            case.op(name, case.input(shape, "int8", Affine.of(scale, zero), limits), affine=fixed)
    case.check(tmp_path, tflm)


def test_litert_is_the_reference_when_tflm_prepares_but_cannot_run():
    case = Case()
    case.op("LOG", case.input((2,), "int8", Affine.of(0.5)), affine=Affine.of(0.1))
    reference = open_reference(to_tflite.write(case.graph), ModelFormat.TFLITE, DType.INT8)
    assert reference.name.startswith("LiteRT")
    assert reference.run([np.int8([2, 20])])[0].tolist() == [0, 23]


def test_float16_constants_keep_their_shape(tmp_path):
    case, slopes = Case(), np.linspace(-0.5, 0.5, 16).astype("float16")
    real = case.graph.add("DEQUANTIZE", constant(slopes, "float16"), dtype="float32")
    case.op("PRELU", case.input((1, 9, 9, 16), "float32"), real)
    constants = [v.data for v in lower(case.graph).values.values() if v.data is not None]
    assert [each.tolist() for each in constants] == [slopes.tolist()]
