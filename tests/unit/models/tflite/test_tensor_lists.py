"""Tensor lists in a loop that sums rows. The operands are those of TensorFlow's list_ops.cc."""

import numpy as np
import pytest
from ai_edge_litert import schema_py_generated as schema

from tests.support.compiler.operators.running import compiled
from tests.support.models.builders import FLOAT, INT32
from tests.support.models.tflite.writer import TfliteBuilder, pack
from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.summary import inspect
from tinymlaas.models.tflite.loop_shapes import run_on_zeros

LIST = schema.TensorType.VARIANT
STEPS = 5


def running_sums(length=STEPS, last="Stack", *, computed=False, backwards=False, loops=1) -> bytes:
    main, condition, body = TfliteBuilder(), TfliteBuilder(), TfliteBuilder()
    condition.buffers = body.buffers = main.buffers
    condition.codes = body.codes = main.codes
    flex = []

    def integers(build, value):
        return build.tensor("integers", np.shape(value), INT32, np.array(value, "i4"))

    def variables(build):
        rows = ((STEPS, 1, 3), FLOAT) if backwards else ((), LIST)
        kinds = (((), INT32), rows, ((), LIST), ((1, 3), FLOAT))
        return [build.tensor(f"variable {n}", *each) for n, each in enumerate(kinds)]

    def add(build, name, inputs, shape=(), dtype=LIST):
        result = build.tensor(name, shape, dtype)
        options = f"{name.title()}Options" if name in ("ADD", "SUB") else None
        build.operator(name if name.isupper() else "ADD", inputs, [result], options)
        if not name.isupper():
            flex.append((build.operators[-1], name))
        return result

    step = variables(condition)[0]
    more = add(condition, "LESS", [step, integers(condition, STEPS)], (), schema.TensorType.BOOL)

    step, rows, sums, total = variables(body)
    if backwards:  # as the converter writes x[-1 - step]
        begin = add(body, "SUB", [integers(body, [-1]), step], (1,), INT32)
        end = add(body, "ADD", [begin, integers(body, 1)], (1,), INT32)
        row = body.tensor("row", (1, 3))
        operands = [rows, begin, end, integers(body, [1])]
        body.operator("STRIDED_SLICE", operands, [row], "StridedSliceOptions", shrinkAxisMask=1)
    else:
        row = add(body, "GetItem", [rows, step, integers(body, -1)], (1, 3), FLOAT)
    total = add(body, "ADD", [total, row], (1, 3), FLOAT)
    sums = add(body, "SetItem", [sums, step, total])
    results = [add(body, "ADD", [step, integers(body, 1)], (), INT32), rows, sums, total]

    x = main.tensor("x", (STEPS, 1, 3), signature=[STEPS, -1, 3])
    first = main.tensor("first", (1, 3), signature=[-1, 3])
    unknown = integers(main, -1)
    rows = x if backwards else add(main, "FromTensor", [x, unknown])
    count = integers(main, length)
    if computed:
        count = add(main, "ADD", [count, integers(main, 0)], (), INT32)
    sums = add(main, "Reserve", [unknown, count])
    initial = [integers(main, 0), rows, sums, first]
    for number in range(loops):
        ends = variables(main)
        called = {"condSubgraphIndex": 2 * number + 1, "bodySubgraphIndex": 2 * number + 2}
        main.operator("WHILE", initial, ends, "WhileOptions", **called)
    y = add(main, last, [ends[2], unknown], (1, 1, 3), FLOAT)

    tree = main.tree([x, first], [y])
    for _ in range(loops):
        tree.subgraphs += condition.tree(range(4), [more]).subgraphs
        tree.subgraphs += body.tree(range(4), results).subgraphs
    for operator, name in flex:
        code = schema.OperatorCodeT()
        code.builtinCode = code.deprecatedBuiltinCode = schema.BuiltinOperator.CUSTOM
        code.customCode = f"FlexTensorList{name}"
        operator.opcodeIndex = len(tree.operatorCodes)
        tree.operatorCodes.append(code)
    return pack(tree)


@pytest.mark.parametrize("batch", [1, 2])
def test_lists_become_tensors_and_a_note_says_so(batch, tmp_path):
    found = inspect(running_sums(), "sums", {"x": (STEPS, batch, 3), "first": (batch, 3)})
    x = np.arange(STEPS * batch * 3, dtype="f4").reshape(STEPS, batch, 3)
    (got,) = compiled(found.model, tmp_path).run([x, x[1]])
    np.testing.assert_array_equal(got, x[1] + x.cumsum(axis=0))
    assert any(map(Code.TENSOR_LISTS_REPLACED.matches, found.notes))
    assert b"Flex" not in found.model


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"length": -1}, "must hold 1 to.*unroll=True"),
        ({"length": 1 << 21}, "must hold 1 to 4,194,304 numbers.*unroll=True"),
        ({"length": 0}, "are written beyond their end.*the full size"),
        ({"length": 1}, "are written beyond their end.*the full size"),
        ({"length": STEPS - 1}, "are written beyond their end.*the full size"),
        ({"last": "PopBack"}, "are not simply read or filled.*unroll=True"),
    ],
)
def test_other_lists_are_refused_with_the_cause(change, why):
    with pytest.raises(UnsupportedModel, match=why):
        inspect(running_sums(**change), "sums", {"x": (STEPS, 1, 3)})


@pytest.mark.parametrize("computed", [False, True])
def test_overlong_list_is_refused_without_being_allocated(computed, monkeypatch):
    sizes = []

    def run_and_measure(data, inputs):
        trial = run_on_zeros(data, inputs)
        sizes.extend(each["shape"].prod() for each in trial.get_tensor_details())
        return trial

    monkeypatch.setattr("tinymlaas.models.tflite.tensor_lists.run_on_zeros", run_and_measure)
    with pytest.raises(UnsupportedModel, match="must hold 1 to"):
        inspect(running_sums(1 << 23, computed=computed), "sums", {"x": (STEPS, 1, 3)})
    assert max(sizes) == STEPS * 3


def test_loop_may_index_a_tensor_with_its_counter(tmp_path):
    found = inspect(running_sums(backwards=True), "sums", {"x": (STEPS, 1, 3)})
    x = np.arange(STEPS * 3, dtype="f4").reshape(STEPS, 1, 3)
    (got,) = compiled(found.model, tmp_path).run([x, x[1]])
    np.testing.assert_array_equal(got, x[1] + x[::-1].cumsum(axis=0))


def test_lists_that_are_too_large_together_are_refused():
    with pytest.raises(UnsupportedModel, match="at most 8,388,608 numbers together"):
        inspect(running_sums((1 << 22) // 3, loops=3), "sums", {"x": (STEPS, 1, 3)})
