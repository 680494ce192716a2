"""Graphs whose difficulty is their wiring or their size, not what an operator computes."""

from __future__ import annotations

from collections.abc import Callable

from tests.support.compiler.operators import options
from tests.support.compiler.operators.networks import KIND, conv, filter_of, int32, weights_of
from tests.support.compiler.operators.schema import Model, Op, T

SHAPE = (1, 3, 5, 7)
MAP, BENT = T(SHAPE, *KIND), T(SHAPE, "int8", 1 / 128, 0)
ON_CPU = "L2_NORMALIZATION"  # an operator that keeps its shape, and that no NPU gets
GRAPHS: dict[str, Model] = {}


def graph(outputs: Callable[[Model], list[int]]) -> None:
    GRAPHS[outputs.__name__] = model = Model()
    model.outputs += outputs(model)


def layer(m: Model, x: int | None = None) -> int:
    return conv(m, m.input(MAP) if x is None else x, weights_of((7, 1, 1, 7)), SHAPE)


def add(m: Model, a: int, b: int) -> int:
    return m.op("ADD", [a, b], T(m.tensors[a].shape, "int8", 0.09, 2), options.AddOptions())


def reshape(m: Model, x: int, *shape: int) -> int:
    given = m.tensors[x]
    return m.op("RESHAPE", [x, int32(m, shape)], T(shape, given.dtype, given.scale, given.zero))


def constant(m: Model) -> int:
    return m.add(T(SHAPE, *KIND, weights_of(SHAPE)))


@graph
def no_weights(m):
    return [add(m, m.input(MAP), m.input(MAP))]


@graph
def unused_input(m):
    y = layer(m)
    m.input(MAP)
    return [y]


@graph
def input_as_output(m):
    return [layer(m, layer(m)), m.inputs[0], m.input(MAP)]


@graph
def output_twice(m):
    return [layer(m)] * 2


@graph
def inner_output(m):
    inner = layer(m)
    return [layer(m, m.op(ON_CPU, [layer(m, inner)], BENT)), inner, reshape(m, inner, 105)]


@graph
def constant_output(m):
    return [layer(m), constant(m)]


@graph
def computed_constant(m):
    return [add(m, layer(m), m.op("TANH", [constant(m)], BENT))]


@graph
def reshaped_constant(m):
    return [add(m, reshape(m, layer(m), 105), reshape(m, constant(m), 105))]


@graph
def computed_weights(m):
    flat = m.add(T((35,), "int8", 0.002, 0, weights_of((35,))))
    inputs = [reshape(m, layer(m), 15, 7), reshape(m, flat, 5, 7), -1]
    return [m.op("FULLY_CONNECTED", inputs, T((15, 5), *KIND), options.FullyConnectedOptions())]


@graph
def float_ends(m):
    real = T(SHAPE, "float32")
    return [m.op("DEQUANTIZE", [layer(m, m.op("QUANTIZE", [m.input(real)], MAP))], real)]


@graph
def unsigned_ends(m):
    unsigned = T(SHAPE, "uint8", 0.04, 120)
    return [m.op("QUANTIZE", [layer(m, m.op("QUANTIZE", [m.input(unsigned)], MAP))], unsigned)]


@graph
def reshapes_around_the_core(m):
    bent = m.op(ON_CPU, [reshape(m, m.input(T((105,), *KIND)), *SHAPE)], BENT)
    last = m.op(ON_CPU, [reshape(m, add(m, bent, bent), 105)], T((105,), "int8", 1 / 128, 0))
    return [reshape(m, last, 15, 7)]


@graph
def batch(m):
    return [
        conv(m, m.input(T((3, 4, 5, 2), *KIND)), weights_of((3, 3, 3, 2)), (3, 4, 5, 3)),
        layer(m),
    ]


@graph
def scalars(m):
    one = m.input(T((), *KIND))
    return [add(m, layer(m), one), add(m, one, one)]


@graph
def unused_part(m):
    parts = tuple(m.add(T((1, 1, 5, 7), *KIND)) for _ in range(3))
    m.operators.append(Op("SPLIT", (int32(m, 1), layer(m)), parts, options.SplitOptions(3)))
    return [parts[1]]


@graph
def unused_part_of_unequal_ones(m):
    parts = tuple(m.add(T((1, n, 5, 7), *KIND)) for n in (1, 2))
    m.operators.append(Op("SPLIT_V", (layer(m), int32(m, [1, 2]), int32(m, 1)), parts))
    return [add(m, parts[0], parts[0])]


@graph
def dead_branch(m):
    x = layer(m)
    m.op(ON_CPU, [x], BENT)
    return [layer(m, x)]


@graph
def late_inputs(m):
    late = m.input(MAP)
    return [add(m, m.op(ON_CPU, [layer(m, layer(m))], BENT), m.op(ON_CPU, [late], BENT))]


@graph
def long_stride(m):
    x = m.input(T((1, 1, 400, 1), *KIND))
    return [layer(m), conv(m, x, weights_of((4, 1, 80, 1)), (1, 1, 25, 4), stride=16)]


@graph
def wide_dilation(m):
    inputs = [m.input(T((1, 1, 70, 4), *KIND)), *filter_of(m, weights_of((4, 1, 3, 4)), 0)]
    return [
        layer(m),
        m.op("CONV_2D", inputs, T((1, 1, 70, 4), *KIND), options.Conv2DOptions(0, 1, 1, 16, 1)),
    ]


@graph
def large_mean(m):
    inputs = [m.input(T((1, 70, 70, 3), *KIND)), int32(m, [1, 2])]
    return [layer(m), m.op("MEAN", inputs, T((1, 3), "int8", 0.01, 3), options.ReducerOptions())]


@graph
def large_pool(m):
    x, window = m.input(T((1, 20, 20, 3), *KIND)), options.Pool2DOptions(1, 10, 10, 10, 10)
    return [
        layer(m),
        *(
            m.op(f"{kind}_POOL_2D", [x], T((1, 2, 2, 3), *KIND), window)
            for kind in ("MAX", "AVERAGE")
        ),
    ]


@graph
def long_rows(m):
    inputs = [
        m.input(T((1, 70_000), *KIND)),
        m.add(T((3, 70_000), "int8", 2e-5, 0, weights_of((3, 70_000)))),
        -1,
    ]
    return [
        layer(m),
        m.op("FULLY_CONNECTED", inputs, T((1, 3), *KIND), options.FullyConnectedOptions()),
    ]


def dequantise(m: Model, x: int) -> int:
    return m.op("DEQUANTIZE", [x], T(m.tensors[x].shape, "float32"))


@graph
def hidden_tensor(m):
    """The NPU runs between two operators of the core, and only a later NPU operator needs that."""
    first = layer(m)
    hidden = layer(m, m.op(ON_CPU, [first], BENT))
    return [add(m, m.op("LOG_SOFTMAX", [first], T(SHAPE, "int8", 1 / 16, 127)), hidden)]


@graph
def shared_concatenation(m):
    """One part is ready before an operator of the core, and the other after it."""
    x = m.input(MAP)
    parts = [layer(m, x), layer(m, m.op(ON_CPU, [layer(m, x)], BENT))]
    joined = T((*SHAPE[:3], 14), *KIND)
    return [m.op("CONCATENATION", parts, joined, options.ConcatenationOptions(3, 0))]


@graph
def core_reads_before_a_reshape(m):
    """Vela removes the reshape, and gives the core's operators its result."""
    x = layer(m)
    rows = m.op(ON_CPU, [reshape(m, x, 21, 5)], T((21, 5), "int8", 1 / 128, 0))
    return [dequantise(m, x), m.op(ON_CPU, [x], BENT), rows]


@graph
def boolean_output(m):
    floats = [dequantise(m, layer(m)) for _ in range(2)]
    return [m.op("LESS", floats, T(SHAPE, "bool"))]


@graph
def reshape_to_a_scalar(m):
    return [layer(m), reshape(m, dequantise(m, m.input(T((1, 1), *KIND))))]
