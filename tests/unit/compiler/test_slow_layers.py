"""A large layer that has no fast kernel says why in its row."""

import numpy as np
import pytest

from tests.support.compiler.chain_graphs import Chain
from tests.support.compiler.int8_graphs import P4
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.networks import conv
from tests.support.compiler.operators.options import MulOptions, SoftmaxOptions
from tests.support.compiler.operators.schema import Model, T
from tests.support.optional import optional
from tinymlaas.compiler.emit.layer_list import layer_list
from tinymlaas.compiler.kernels.common.isa import isa_of
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.native.compile_model import build

_NO_VECTOR_KERNEL = "no vector kernel: there is none for this operator with this type and shape"
M4, M55, S3 = "nucleo-l4r5zi", "mps3-an547", "esp32-s3-devkitc-1"
_NO_RAM = "its scratch memory would take too much RAM"


def find_reason(board, shape, channels, *, window=3, lowest=None, **options):
    model, size = Model(), (channels, window, window, shape[3])
    weights = np.random.default_rng(1).integers(-128, 128, size).astype(np.int8)
    weights[:lowest] = -128 if lowest else weights
    source = model.input(T(shape, "int8", 0.05, -7))
    model.outputs.append(conv(model, source, weights, (*shape[:3], channels)))
    built = build(model.to_bytes(), "m_run", catalog.get(board).capability_class(), parse(options))
    (row,) = layer_list(built.module, built.switches, built.chosen_for)
    return row.why_slow


@pytest.mark.parametrize(
    ("shape", "channels", "more", "reason"),
    [
        ((1, 16, 16, 8), 3, {}, "it has fewer than 4 output channels"),
        ((1, 1, 3, 32), 64, {}, "it computes fewer than 4 pixels at a time"),
        ((2, 8, 8, 8), 8, {}, "it has a batch"),
        ((1, 4, 4, 64), 16, {}, _NO_RAM),
        ((1, 8, 8, 8), 8, {"lowest": 4}, "a quarter or more of its weights are -128"),
    ],
)
def test_a_declined_layer_says_why(shape, channels, more, reason):
    assert find_reason(M4, shape, channels, **more) == f"no fast kernel: {reason}"


def test_layers_that_lose_nothing_have_no_reason():
    assert find_reason(M4, (1, 16, 16, 8), 8) == ""
    assert find_reason(M4, (1, 7, 7, 64), 1280, window=1) == ""
    assert find_reason(M4, (1, 4, 4, 4), 3) == ""  # too small to repay a fast kernel
    assert find_reason(M4, (1, 16, 16, 8), 3, objective="flash") == ""
    assert find_reason("arduino-due", (1, 16, 16, 8), 8) == ""  # its core has none


@pytest.mark.skipif(not isa_of(catalog.get(S3).capability_class()).pie, reason="no Xtensa tools")
def test_a_scalar_kernel_on_the_s3_says_why():
    assert find_reason(S3, (1, 16, 16, 8), 8) == ""
    assert find_reason(S3, (2, 8, 8, 8), 8) == "no vector kernel: it has a batch"
    assert find_reason(S3, (1, 16, 16, 8), 8, **{"vector-unit": "off"}) == ""


def find_reason_of(board, operator, shape, dtype, **options):
    """Return the note of a layer whose inputs and result are all of one `shape` and `dtype`."""
    model, tensor = Model(), T(shape, dtype, None if dtype == "float32" else 0.05)
    inputs = [model.input(tensor) for _ in range(2)]
    table = MulOptions(0) if operator == "MUL" else None
    model.outputs.append(model.op(operator, inputs, tensor, table))
    built = build(model.to_bytes(), "m_run", catalog.get(board).capability_class(), parse(options))
    return layer_list(built.module, built.switches, built.chosen_for)[0].why_slow


@pytest.mark.skipif(not isa_of(catalog.get(S3).capability_class()).pie, reason="no Xtensa tools")
def test_any_large_scalar_layer_on_the_s3_says_so():
    assert find_reason_of(S3, "MUL", (1, 600), "int8") == ""
    assert find_reason_of(S3, "MUL", (1, 600), "int16") == ""
    assert find_reason_of(S3, "DIV", (1, 600), "int8") == _NO_VECTOR_KERNEL
    assert find_reason_of(S3, "DIV", (1, 60), "int8") == ""
    assert find_reason_of(S3, "DIV", (1, 600), "int8", **{"vector-unit": "off"}) == ""
    assert find_reason_of(S3, "MUL", (1, 600), "float32").endswith("vector unit has no floats")


def test_any_large_scalar_layer_with_helium_says_so():
    assert find_reason_of(M55, "MUL", (1, 600), "int8") == ""
    assert find_reason(M55, (1, 16, 16, 8), 8) == ""
    assert find_reason_of(M55, "DIV", (1, 600), "int8") == _NO_VECTOR_KERNEL
    assert find_reason_of(M4, "DIV", (1, 600), "int8") == ""


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"weights-block": "on"}, "--updatable"),
        ({"objective": "flash", "small-kernels": "off"}, "small-kernels=off"),
        ({"objective": "ram"}, "objective=ram"),
    ],
)
def test_a_layer_names_the_option_that_keeps_its_vector_kernel_from_it(options, cause):
    chain = Chain(0, "int16", (1, 8, 8, 16))
    model = chain.finish(chain.leaky_relu(chain.input(8), 0.2)).to_bytes()
    built = build(model, "m_run", catalog.get(M55).capability_class(), parse(options))
    (row,) = layer_list(built.module, built.switches, built.chosen_for)
    assert row.why_slow == f"no vector kernel: {cause} leaves it out"
    assert find_reason_of(M55, "DIV", (1, 600), "int8", **options) == _NO_VECTOR_KERNEL


@pytest.mark.skipif(not isa_of(P4).p4_pie, reason=optional("there is no QEMU for RISC-V"))
def test_an_operator_without_any_kernel_for_the_p4_does_not_blame_its_shape():
    model = Model()
    inputs = [model.input(T((1, 600), "int8", 0.05))]
    shares = T((1, 600), "int8", 1 / 256, -128)
    model.outputs.append(model.op("SOFTMAX", inputs, shares, SoftmaxOptions(1.0)))
    built = build(model.to_bytes(), "m_run", P4, parse({}))
    (row,) = layer_list(built.module, built.switches, built.chosen_for)
    assert row.why_slow.endswith("none for this operator and type, whatever its shape")


def test_a_large_scalar_layer_on_linux_says_why():
    board = "raspberry-pi-5"
    assert find_reason(board, (1, 16, 16, 8), 8) == ""
    assert find_reason_of(board, "MUL", (1, 600), "float32") == ""
    assert find_reason_of(board, "DIV", (1, 600), "int8") == _NO_VECTOR_KERNEL
    assert find_reason_of(board, "DIV", (1, 60), "int8") == ""
    assert find_reason_of(board, "DIV", (1, 600), "int8", objective="flash") == ""
    reason = find_reason(board, (2, 8, 8, 8), 8, **{"weights-block": "on"})
    assert reason == "no vector kernel: --updatable leaves it out"


@pytest.mark.parametrize(
    ("board", "is_slow"),
    [(M4, True), (M55, True), ("arduino-due", False), ("raspberry-pi-5", False)],
)
def test_a_float_filter_of_one_sign_is_named_where_it_costs_the_fast_kernel(board, is_slow):
    n = Net(1, 200)
    weights = n.weights(200, 16)
    weights[:, 3] = np.abs(weights[:, 3])
    model = n.model(n("MatMul", "x", weights))
    target = catalog.get(board).capability_class()
    built = build(model, "m_run", target, parse({}), fmt=ModelFormat.ONNX)
    (row,) = layer_list(built.module, built.switches, built.chosen_for)
    assert ("weights of one sign" in row.why_slow) == bool(row.why_slow) == is_slow
