"""Modules for every Ethos-U compute what TensorFlow Lite Micro computes, bit for bit."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators import random_int16 as wide
from tests.support.compiler.operators import random_pools_and_sums as sums
from tests.support.compiler.operators import random_single_input_operators as single
from tests.support.compiler.operators import random_state as state
from tests.support.compiler.operators import random_weighted_operators as weighted
from tests.support.compiler.operators.litert_cases import litert
from tests.support.compiler.operators.mlperf_files import MODELS, content, samples
from tests.support.compiler.operators.networks import KIND, conv, filter_of, int32, weights_of
from tests.support.compiler.operators.options import (
    ConcatenationOptions,
    Conv2DOptions,
    DepthwiseConv2DOptions,
    FullyConnectedOptions,
    MulOptions,
    TransposeConvOptions,
)
from tests.support.compiler.operators.random_cases import Case, draw, merged, values
from tests.support.compiler.operators.running import Oracle, assert_equal
from tests.support.compiler.operators.schema import Model, T
from tests.support.optional import needs
from tests.support.workers.compilers.ethos_u.graphs import GRAPHS, dequantise
from tests.support.workers.compilers.ethos_u.running import (
    Module,
    equals_tflm,
    float_ends,
    network,
    origins,
)
from tinymlaas.compiler.kernels.choice.table import fast_kernel
from tinymlaas.compiler.kernels.common.context import KernelContext, ScratchBudget
from tinymlaas.contract.accelerators import ETHOS_U
from tinymlaas.contract.errors import Failure, UnsupportedModel
from tinymlaas.models.graph import from_tflite
from tinymlaas.models.tflite.editing import pack, unpack
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.ethos_u import vela
from tinymlaas.workers.compilers.ethos_u.compile_model import build

needs("ethosu", "ethos-u")


def alone(name: str, *kind: object) -> Model:
    model = Model()
    model.outputs.append(model.op(name, [model.input(T((1, 8), *KIND))], T((1, 8), *kind)))
    return model


@pytest.mark.wide("ethos-u55-128", "ethos-u65-256", "ethos-u85-256")
@pytest.mark.parametrize("accelerator", ETHOS_U)
def test_residual_block_with_softmax_is_one_command_stream(
    accelerator: str, tmp_path: Path
) -> None:
    module = equals_tflm(network(), accelerator, tmp_path)
    assert (module.calls, origins(module)) == (3, ["DRIVER"])


def test_cpu_runs_between_two_command_streams_and_returns_failures(tmp_path: Path) -> None:
    module = equals_tflm(network(mixed=True), "ethos-u55-128", tmp_path)
    assert origins(module) == ["DRIVER", "L2_NORMALIZATION", "DRIVER"]
    module.calls, module.status = 0, -1
    assert (module.call("m_run"), module.calls) == (-2, 1)
    module.status = 0
    assert module.call("m_run") == 0


def test_layers_left_on_the_cpu_use_fast_kernels(capsys: pytest.CaptureFixture[str]) -> None:
    target = catalog.get("corstone-300-u55-128").capability_class()
    live = build(float_ends().to_bytes(), "m", target).built.module.live_steps()
    assert [step.origin.split()[0] for _, step, _ in live] == ["QUANTIZE", "DRIVER", "DEQUANTIZE"]
    _, step, code = live[0]
    fast = fast_kernel(step.layer, code.function, KernelContext(target, budget=ScratchBudget(0, 0)))
    assert code.source() == fast.source()
    assert not capsys.readouterr().out, "Vela warns of each layer that it leaves on the CPU"


@pytest.mark.parametrize("overlap", [False, True])
def test_writing_an_input_changes_an_output_only_if_allowed(overlap: bool, tmp_path: Path) -> None:
    model = alone("HARD_SWISH", *KIND)
    model.outputs.append(model.inputs[0])
    data, sample = model.to_bytes(), values(np.random.default_rng(1), model.tensors[0])
    module = Module(data, "ethos-u55-128", tmp_path, overlap=overlap)
    wanted = Oracle(data).run([sample], 2)
    assert_equal(module.run([sample]), wanted)
    program = module.made.built.program
    module.tensor(program.inputs[0])[...] = ~sample
    assert all(map(np.array_equal, map(module.tensor, program.outputs), wanted)) != overlap


def test_a_streaming_model_keeps_its_state(tmp_path: Path) -> None:
    equals_tflm(state.streaming(), "ethos-u85-128", tmp_path)


def test_a_model_with_nothing_for_the_npu_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UnsupportedModel, match="none of its operators runs on an ethos-u55-32"):
        Module(alone("L2_NORMALIZATION", "int8", 1 / 128, 0).to_bytes(), "ethos-u55-32", tmp_path)


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize(
    "case",
    [*weighted.CASES, *single.CASES, *sums.CASES, *wide.CASES, *state.CASES],
    ids=lambda case: f"{case.__module__.rpartition('_')[2]}-{case.__name__}",
)
@pytest.mark.parametrize("accelerator", ["ethos-u55-64", "ethos-u65-512", "ethos-u85-512"])
def test_random_operators_on_the_npu_match_tflm(
    case: Case, accelerator: str, tmp_path: Path
) -> None:
    model = merged([*draw(case, 25), alone("HARD_SWISH", *KIND)])  # the NPU takes at least that
    equals_tflm(model, accelerator, tmp_path)


@pytest.mark.parametrize(
    "name", ["constant_output", "computed_weights", "long_rows", "reshape_to_a_scalar", "scalars"]
)
def test_operators_that_vela_drops_or_refuses_stay_on_the_cpu(name: str, tmp_path: Path) -> None:
    equals_tflm(GRAPHS[name], "ethos-u85-256", tmp_path)


@pytest.mark.parametrize("accelerator", ["ethos-u55-128", "ethos-u85-256"])
@pytest.mark.parametrize("name", ["core_reads_before_a_reshape", "boolean_output"])
def test_core_gets_the_shapes_and_types_of_the_model(
    name: str, accelerator: str, tmp_path: Path
) -> None:
    equals_tflm(GRAPHS[name], accelerator, tmp_path)


def test_npu_operator_whose_results_are_all_hidden_still_runs(tmp_path: Path) -> None:
    module = equals_tflm(GRAPHS["hidden_tensor"], "ethos-u55-128", tmp_path)
    assert not all(operator.outputs for operator in module.made.optimised.npu_operators)


def test_two_npu_operators_write_one_concatenation(tmp_path: Path) -> None:
    module = equals_tflm(GRAPHS["shared_concatenation"], "ethos-u55-128", tmp_path)
    optimised = module.made.optimised
    assert [optimised.graph.outputs[0] in op.outputs for op in optimised.npu_operators] == [1, 1]


def test_core_may_not_overwrite_an_unfinished_concatenation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_offsets = vela._offsets

    def misplace_normalisation(file: bytes) -> dict[int, int]:
        graph, offsets = from_tflite.read(file), read_offsets(file)
        (normalisation,) = (op for op in graph.operators if op.name != vela.NPU_OPERATOR)
        return offsets | {normalisation.outputs[0].number: offsets[graph.outputs[0].number]}

    monkeypatch.setattr(vela, "_offsets", misplace_normalisation)
    with pytest.raises(
        Failure, match=r"L2_NORMALIZATION \d+ overwrites .*, which DRIVER \d+ needs"
    ):
        Module(GRAPHS["shared_concatenation"].to_bytes(), "ethos-u55-128", tmp_path)


@pytest.mark.parametrize(("least_ram", "copies"), [(False, 0), (True, 1)])
def test_core_writes_an_output_to_its_final_place_unless_ram_is_scarce(
    least_ram: bool, copies: int, tmp_path: Path
) -> None:
    model = Model()
    image = model.input(T((1, 16, 16, 3), *KIND))
    x = conv(model, image, weights_of((16, 3, 3, 3)), (1, 8, 8, 16), stride=2)
    model.outputs.append(dequantise(model, x))
    data, sample = model.to_bytes(), values(np.random.default_rng(1), model.tensors[image])
    module = Module(data, "ethos-u55-128", tmp_path, least_ram=least_ram)
    expected = Oracle(data).run([sample], 1)
    assert_equal(module.run([sample]), expected)
    program = module.made.built.program
    assert [step.origin for step in program.steps].count("copy") == copies
    module.tensor(program.inputs[0])[...] = ~sample
    assert_equal([module.tensor(program.outputs[0])], expected)


@pytest.mark.parametrize(
    ("dtype", "scales", "steps"),
    [
        ("int8", (0.03, 0.07, 0.2345), 1),
        ("int8", (0.03, 0.07, 0.03 * 0.07 * 2**7), 2),
        ("int16", (2**-12, 2**-15, 2**-12), 1),
        ("int16", (3e-4, 7e-4, 0.007123), 2),
    ],
)
def test_mul_leaves_the_npu_only_if_velas_multiplier_changes_a_result(
    dtype: str, scales: tuple[float, ...], steps: int, tmp_path: Path
) -> None:
    model = Model()
    *factors, product = (T((100, 100), dtype, scale) for scale in scales)
    model.outputs.append(model.op("MUL", [*map(model.input, factors)], product, MulOptions(0)))
    module = equals_tflm(merged([model, alone("HARD_SWISH", *KIND)]), "ethos-u55-64", tmp_path)
    assert len(origins(module)) == steps


LAYERS = {  # the shape of the weights, and the options
    "CONV_2D": ((4, 3, 3, 4), Conv2DOptions(0, 1, 1, 1, 1)),
    "DEPTHWISE_CONV_2D": ((1, 3, 3, 4), DepthwiseConv2DOptions(0, 1, 1, 1, 1, 1)),
    "FULLY_CONNECTED": ((4, 4), FullyConnectedOptions(keep_num_dims=True)),
}


def one_layer(name: str, bias: int | None, scale: float = 0.002, zero: int = 0) -> Model:
    """Return a model of one layer `name`, whose weights are the same in every call.

    `bias` is the value of all biases, or None for no bias. `scale` and `zero` quantise the weights;
    the layer is uint8 if `zero` is not 0, and otherwise int8.
    """
    model, (shape, options) = Model(), LAYERS[name]
    dtype = "uint8" if zero else "int8"
    image = T((1, 5, 5, 4), dtype, 0.05, 100)
    inputs = [model.input(image), model.add(T(shape, dtype, scale, zero, weights_of(shape)))]
    if bias is not None:
        inputs.append(model.add(T((4,), "int32", 0.05 * scale, 0, np.full(4, bias))))
    model.outputs.append(model.op(name, inputs, image, options))
    return model


@pytest.mark.parametrize(("name", "bias"), [*((name, -5000) for name in LAYERS), ("CONV_2D", None)])
def test_equal_weights_keep_their_own_biases(name: str, bias: int | None, tmp_path: Path) -> None:
    equals_tflm(merged([one_layer(name, 5000), one_layer(name, bias)]), "ethos-u55-64", tmp_path)


def test_equal_weights_keep_their_own_zero_points(tmp_path: Path) -> None:
    model = merged(
        [one_layer("CONV_2D", 0, 2**-9, zero=120), one_layer("CONV_2D", 0, 2**-10, zero=130)]
    )
    data, rng = model.to_bytes(), np.random.default_rng(1)
    inputs = [values(rng, model.tensors[n]) for n in model.inputs]
    assert_equal(Module(data, "ethos-u55-64", tmp_path).run(inputs), litert(data, inputs))


def test_equal_weights_stay_on_the_npu_with_equal_biases_or_other_scales(tmp_path: Path) -> None:
    model = merged(
        [one_layer("CONV_2D", 5000), one_layer("CONV_2D", 5000), one_layer("CONV_2D", 0, 0.003)]
    )
    assert origins(equals_tflm(model, "ethos-u55-64", tmp_path)) == ["DRIVER"]


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.parametrize("name", GRAPHS)
@pytest.mark.parametrize("accelerator", ["ethos-u55-128", "ethos-u85-128"])
def test_unusual_graphs_on_the_npu_match_tflm(name: str, accelerator: str, tmp_path: Path) -> None:
    equals_tflm(GRAPHS[name], accelerator, tmp_path)


def without_last_layers(data: bytes) -> bytes:
    """Cut pool, dense layer and softmax off, behind which a wrong bit would seldom show."""
    tree = unpack(data)
    graph = tree.subgraphs[0]
    graph.operators = graph.operators[:-4]
    graph.outputs, tree.signatureDefs = graph.operators[-1].outputs, None
    return pack(tree)


@pytest.mark.pairwise(each=1)
@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.parametrize("name", MODELS)
@pytest.mark.parametrize("npu", ["u55-128", "u55-256", "u65-256", "u85-256"])
@pytest.mark.parametrize("form", ["whole", "features, least RAM"])
def test_mlperf_tiny_runs_wholly_on_the_npu(name: str, npu: str, form: str, tmp_path: Path) -> None:
    data = content(name) if form == "whole" else without_last_layers(content(name))
    module, oracle = Module(data, f"ethos-{npu}", tmp_path, least_ram=form != "whole"), Oracle(data)
    program = module.made.built.program
    assert origins(module) == ["DRIVER"]
    for sample in samples(program.values[program.inputs[0]].shape)[
        : None if form == "whole" else 5
    ]:
        assert_equal(module.run([sample]), oracle.run([sample], 1))


@pytest.mark.parametrize("reader", ["PAD", "CONCATENATION"])
@pytest.mark.parametrize("strides", [(2, 1), (2, 2)])
def test_a_transposed_convolution_can_be_a_part_of_a_larger_tensor(
    strides: tuple[int, int], reader: str, tmp_path: Path
) -> None:
    model = Model()
    height, width = 4 * strides[0], 2 * strides[1]
    source = model.input(T((1, 4, 2, 8), *KIND))
    weights, biases = filter_of(model, weights_of((3, 3, 3, 8)), 0)
    shape = (1, height, width, 3)
    operands = (int32(model, list(shape)), weights, source, biases)
    options = TransposeConvOptions(0, *strides[::-1], 0)
    part = model.op("TRANSPOSE_CONV", operands, T(shape, *KIND), options)
    whole = T((1, 2 * height, width, 3), *KIND)
    if reader == "PAD":
        margins = int32(model, [[0, 0], [height, 0], [0, 0], [0, 0]])
        model.outputs.append(model.op(reader, [part, margins], whole))
    else:
        parts = [model.input(T(shape, *KIND)), part]
        model.outputs.append(model.op(reader, parts, whole, ConcatenationOptions(1, 0)))
    assert origins(equals_tflm(model, "ethos-u85-256", tmp_path)) == ["DRIVER", reader]


@pytest.mark.parametrize("is_reshaped", [False, True])
def test_a_padding_before_a_layer_can_be_an_output_too(is_reshaped: bool, tmp_path: Path) -> None:
    model = Model()
    source = model.input(T((1, 7, 6, 4), *KIND))
    margins = int32(model, [[0, 0], [1, 1], [1, 1], [0, 0]])
    padded = model.op("PAD", [source, margins], T((1, 9, 8, 4), *KIND))
    model.outputs.append(conv(model, padded, weights_of((4, 3, 3, 4)), (1, 7, 6, 4), padding=1))
    if is_reshaped:
        padded = model.op("RESHAPE", [padded, int32(model, [72, 4])], T((72, 4), *KIND))
    model.outputs.append(padded)
    assert "DRIVER" in origins(equals_tflm(model, "ethos-u55-128", tmp_path))
