"""Random cases of operators that keep state: variables, SVDF and LSTM."""

from __future__ import annotations

import numpy as np
from hypothesis import strategies as st

from tests.support.compiler.operators.draws import scales, seeds, weights, zero_points
from tests.support.compiler.operators.options import (
    AddOptions,
    CallOnceOptions,
    ConcatenationOptions,
    StridedSliceOptions,
    SVDFOptions,
    UnidirectionalSequenceLSTMOptions,
    VarHandleOptions,
)
from tests.support.compiler.operators.schema import Model, Op, T

KIND = ("int8", 0.05, -7)


def svdf(draw: st.DrawFn, model: Model, max_depth: int = 10, max_memory: int = 6) -> None:
    rng = np.random.default_rng(draw(seeds))
    batch, depth, rank, units, memory = (
        draw(st.integers(1, most)) for most in (2, max_depth, 3, 5, max_memory)
    )
    filters = units * rank
    kind = draw(st.sampled_from(["int8", "int16"]))
    one, mid, out = draw(scales), 2.0 ** draw(st.floats(-12, -6)), draw(scales)
    natural = mid / one / (40 * depth**0.5)
    feature_scale = np.float32(natural * 2.0 ** draw(st.floats(-3, 3)))
    time_scale = np.float32(out / mid / (60 * (rank * memory) ** 0.5))
    if kind == "int16":
        feature_scale, time_scale = feature_scale * np.float32(100), time_scale / np.float32(9e4)
    info = np.iinfo(kind)
    times = rng.integers(info.min // 2, info.max // 2, (filters, memory))
    source = model.input(T((batch, depth), "int8", one, draw(zero_points)))
    inputs = (
        source,
        model.add(T((filters, depth), "int8", feature_scale, 0, weights(rng, (filters, depth)))),
        model.add(T((filters, memory), kind, time_scale, 0, times)),
        model.add(
            T(
                (units,),
                "int32",
                np.float32(np.float32(mid) * time_scale),
                0,
                rng.integers(-2000, 2000, units),
            )
        ),
        model.add(T((batch, filters * memory), kind, mid, 0, variable=True)),
    )
    relu = draw(st.booleans())
    target = T((batch, units), "int8", out, -128 if relu else draw(zero_points))
    model.outputs.append(model.op("SVDF", inputs, target, SVDFOptions(rank, int(relu))))


def lstm(draw: st.DrawFn, model: Model) -> None:
    rng = np.random.default_rng(draw(seeds))
    major = draw(st.booleans())
    batch = draw(st.integers(1, 3))
    steps, depth, size = (draw(st.integers(1, n)) for n in (4, 8, 7))
    one, hidden = 2.0 ** draw(st.floats(-8, -3)), 2.0 ** draw(st.floats(-8.5, -6.5))
    shape = (steps, batch) if major else (batch, steps)
    zero, hidden_zero = draw(zero_points), draw(zero_points)
    cell_scale = 2.0 ** draw(st.integers(-18, -8))
    kernel_scales = [2.0 ** draw(st.floats(-10, -6)) for _ in range(8)]
    numbers = [model.input(T((*shape, depth), "int8", one, zero))]
    for k, scale in enumerate(kernel_scales):
        part = (size, depth if k < 4 else size)
        numbers.append(model.add(T(part, "int8", scale, 0, weights(rng, part))))
    numbers += [-1] * 3
    for k in range(4):
        product = np.float32(np.float32(one) * np.float32(kernel_scales[k]))
        values = rng.integers(-5000, 5000, size)
        numbers.append(model.add(T((size,), "int32", product, 0, values)))
    numbers += [-1] * 2
    numbers.append(model.add(T((batch, size), "int8", hidden, hidden_zero, variable=True)))
    numbers.append(model.add(T((batch, size), "int16", cell_scale, 0, variable=True)))
    numbers += [-1] * 4
    clip = draw(st.sampled_from([0.0, 0.0, 1.0, 10.0]))
    options = UnidirectionalSequenceLSTMOptions(4, clip, 0.0, major)
    target = T((*shape, size), "int8", hidden, hidden_zero)
    model.outputs.append(model.op("UNIDIRECTIONAL_SEQUENCE_LSTM", numbers, target, options))


def variable(draw: st.DrawFn, model: Model) -> None:
    """A first-in-first-out window: read, append the input, drop the oldest, keep."""
    kinds = [("int8", draw(scales), draw(zero_points)), ("int16", draw(scales), 0), ("float32",)]
    kind = draw(st.sampled_from(kinds))
    width, length, new = draw(st.integers(1, 6)), draw(st.integers(1, 5)), draw(st.integers(1, 3))
    source = model.input(T((new, width), *kind))
    handle = _variable(model, "window")
    window = model.op("READ_VARIABLE", (handle,), T((length, width), *kind))
    shape = (length + new, width)
    options = ConcatenationOptions(0, 0)
    whole = model.op("CONCATENATION", (window, source), T(shape, *kind), options)
    bounds = [
        model.add(T((2,), "int32", data=np.array(values, np.int32)))
        for values in ([new, 0], shape, [1, 1])
    ]
    cut = StridedSliceOptions(0, 0, 0, 0, 0, False)
    rest = model.op("STRIDED_SLICE", (whole, *bounds), T((length, width), *kind), cut)
    _assign(model, handle, rest)
    model.outputs += [whole, rest]
    if draw(st.booleans()):
        rng = np.random.default_rng(draw(seeds))
        content = rng.integers(-128, 128, (length, width)).astype(kind[0])
        model.operators.insert(0, Op("CALL_ONCE", (), (), CallOnceOptions(1)))
        model.others.append(initial(content, kind))


CASES = [svdf, lstm, variable]


def _variable(model: Model, name: str) -> int:
    handle = model.add(T((), "resource"))
    model.operators.append(Op("VAR_HANDLE", (), (handle,), VarHandleOptions("", name)))
    return handle


def _assign(model: Model, handle: int, value: int) -> None:
    model.operators.append(Op("ASSIGN_VARIABLE", (handle, value), ()))


def streaming() -> Model:
    """A window over the last four inputs: read, append, drop the oldest, keep."""
    model = Model()
    source = model.input(T((1, 2), *KIND))
    handle = _variable(model, "window")
    window = model.op("READ_VARIABLE", (handle,), T((1, 6), *KIND))
    options = ConcatenationOptions(1, 0)
    whole = model.op("CONCATENATION", (window, source), T((1, 8), *KIND), options)
    bounds = [
        model.add(T((2,), "int32", data=np.array(values, np.int32)))
        for values in ([0, 2], [1, 8], [1, 1])
    ]
    cut = StridedSliceOptions(0, 0, 0, 0, 0, False)
    rest = model.op("STRIDED_SLICE", (whole, *bounds), T((1, 6), *KIND), cut)
    _assign(model, handle, rest)
    model.outputs.append(
        model.op("ADD", (whole, whole), T((1, 8), "int8", 0.1, 3), AddOptions(0, False))
    )
    return model


def initial(content: np.ndarray, kind: tuple = KIND) -> Model:
    """The subgraph that fills the window."""
    model = Model()
    handle = _variable(model, "window")
    _assign(model, handle, model.add(T(content.shape, *kind, data=content)))
    return model
