"""Files in the forms that ai-edge-quantizer writes, and that only LiteRT reads by itself.

TFLite's schema.fbs describes ``Buffer.offset`` and ``Operator.large_custom_options_offset``.
"""

import numpy as np
import pytest
import tflite
from ai_edge_litert import schema_py_generated as schema

from tests.support.compiler.operators.options import SplitOptions
from tests.support.compiler.operators.schema import Model, Op, T
from tests.support.models.tflite.writer import pack
from tests.support.project.project import DIGITS
from tinymlaas.contract.errors import InvalidModel
from tinymlaas.models.reference import TfliteReference, open_exact_reference
from tinymlaas.models.summary import inspect
from tinymlaas.models.tflite.editing import make_portable
from tinymlaas.models.tflite.model import constant_bytes, read_tflite

PLAIN = (DIGITS / "digits_int8.tflite").read_bytes()
START = 2 * len(PLAIN) // 16 * 16


def with_appended_weights(change=lambda tree: None) -> bytes:
    tree = schema.ModelT.InitFromPackedBuf(PLAIN, 0)
    tail = b""
    for buffer in tree.buffers:
        if buffer.data is not None:
            content = buffer.data.tobytes()
            buffer.data, buffer.offset, buffer.size = None, START + len(tail), len(content)
            tail += content + bytes(-len(content) % 16)
    change(tree)
    return pack(tree).ljust(START, b"\0") + tail


def with_only_new_codes() -> bytes:
    tree = schema.ModelT.InitFromPackedBuf(PLAIN, 0)
    for code in tree.operatorCodes:
        code.builtinCode = max(code.builtinCode, code.deprecatedBuiltinCode)
        code.deprecatedBuiltinCode = 0
    return pack(tree)


def list_codes(data: bytes) -> list[int]:
    """Read the operators' codes as TVM does."""
    model = tflite.Model.GetRootAs(data)
    return [model.OperatorCodes(n).BuiltinCode() for n in range(model.OperatorCodesLength())]


@pytest.mark.parametrize("make_file", [with_appended_weights, with_only_new_codes])
def test_compilers_get_the_network_that_litert_reads(make_file):
    data = make_file()
    plain, inspected = inspect(PLAIN, "plain"), inspect(data, "other")
    assert inspected.summary.operators == plain.summary.operators
    assert inspected.summary.weight_bytes == plain.summary.weight_bytes
    assert list_codes(inspected.model) == list_codes(PLAIN)
    assert constant_bytes(data) == constant_bytes(PLAIN)
    sample = [np.random.default_rng(0).integers(-128, 128, plain.summary.inputs[0].shape, "int8")]
    for open_runtime, model in ((TfliteReference, data), (open_exact_reference, inspected.model)):
        assert np.array_equal(open_runtime(model).run(sample), open_runtime(PLAIN).run(sample))


def test_an_ordinary_file_keeps_its_bytes():
    assert make_portable(PLAIN) is PLAIN


def test_appended_custom_options_move_into_their_operator():
    def change(tree):
        operator = tree.subgraphs[0].operators[0]
        operator.largeCustomOptionsOffset, operator.largeCustomOptionsSize = 4, 4

    portable = make_portable(with_appended_weights(change))
    operator = schema.ModelT.InitFromPackedBuf(portable, 0).subgraphs[0].operators[0]
    assert (bytes(operator.customOptions), operator.largeCustomOptionsOffset) == (b"TFL3", 0)


def test_a_file_that_ends_within_its_weights_is_refused():
    with pytest.raises(InvalidModel, match=f"truncated TFLite model: it has {START + 1} bytes"):
        inspect(with_appended_weights()[: START + 1], "cut")


def test_buffers_cannot_multiply_the_size_of_a_file():
    def change(tree):
        for buffer in tree.buffers:
            buffer.offset, buffer.size = 16, START - 16

    with pytest.raises(InvalidModel, match="its buffers overlap"):
        inspect(with_appended_weights(change), "overlapping")


def test_an_unread_part_of_a_split_has_the_type_of_the_whole():
    model = Model()
    axis = model.add(T((), "int32", data=np.array(1)))
    source = model.input(T((1, 4), "int8", 0.5))
    parts = (model.add(T((1, 2), "float32")), model.add(T((1, 2), "int8", 0.5)))
    model.operators.append(Op("SPLIT", (axis, source), parts, SplitOptions(2)))
    model.outputs.append(parts[1])
    static = inspect(model.to_bytes(), "m").model
    assert {x.type for x in read_tflite(static).graphs[0].tensors} == {"INT32", "INT8"}
    (half,) = open_exact_reference(static).run([np.array([[1, 2, 3, 4]], "int8")])
    assert half.tolist() == [[3, 4]]
