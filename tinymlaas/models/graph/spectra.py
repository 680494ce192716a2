"""Rewrites TFLite's complex operators as FOURIER and real arithmetic.

A complex tensor becomes a float32 one with a last axis of 2, as in ONNX. ``tf.signal.stft`` is a
GATHER of frames, a MUL by the window, a PAD and an RFFT2D. FOURIER does all four, so the frames
and their indices are never stored.

FOURIER's option ``points`` is the length of the transform. ``taken`` is the number of samples that
are read from each frame, and ``step`` the distance between frames.
"""

from __future__ import annotations

from math import prod

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Graph, Operator, Tensor, indices
from tinymlaas.models.graph.operators import FUSED, WEIGHTED
from tinymlaas.models.tflite.complex_tensors import PARTS, RESHAPES, TRANSFORM

_MAX_FRAMED_VALUES = 1 << 22  # of one signal; recognising its frames takes an index for each


def replace_complex_operators(graph: Graph) -> Graph:
    """Return `graph` without the complex tensors that follow from RFFT2D; itself if it has none."""
    if not any(op.name == TRANSFORM for op in graph.operators):
        return graph
    new = Graph(graph.inputs)
    new.outputs = graph.outputs
    # Maps each complex tensor to the float32 tensor of its (real, imaginary) pairs.
    pairs: dict[Tensor, Tensor] = {}
    for operator in graph.operators:
        new.origin = operator.origin
        source = pairs.get(operator.inputs[0]) if operator.inputs and operator.outputs else None
        if operator.name == TRANSFORM and (lengths := _read_lengths(operator)):
            pairs[operator.outputs[0]] = _add_transform(new, operator.inputs[0], *lengths)
        elif source is not None and operator.name in RESHAPES:
            pairs[operator.outputs[0]] = source
        elif source is not None and operator.name in PARTS:
            _add_magnitude_or_component(new, operator, source)
        else:
            new.append(operator)
    return new


def find_spectrum_operators(graph: Graph) -> set[Operator]:
    """Return the operators around FFTs, which a quantiser leaves in float.

    They begin at the model's inputs or after a layer with weights. They end with the last complex
    tensor, or with a logarithm that follows it, since 8 bits would lose the quiet frequencies.
    """
    in_float: set[Operator] = set()
    spectra: set[Tensor] = set()
    for operator in graph.operators:
        is_complex = any(x.dtype.kind == "c" for x in (*operator.inputs, *operator.outputs))
        reads_spectrum = not spectra.isdisjoint(operator.inputs)
        if is_complex or (reads_spectrum and operator.name == "LOG"):
            in_float.add(operator)
        if is_complex or (reads_spectrum and not _is_trained_layer(operator)):
            spectra.update(operator.outputs)
    # Walk backwards, and add the operators that lead to these, as far as a trained layer.
    read: set[Tensor] = set()
    for operator in reversed(graph.operators):
        if operator in in_float or not (
            read.isdisjoint(operator.outputs) or _is_trained_layer(operator)
        ):
            in_float.add(operator)
            read.update(operator.inputs)
    return in_float


def _is_trained_layer(operator: Operator) -> bool:
    """Return whether `operator` has weights, unless none is negative, as in a mel filter bank."""
    weights = operator.inputs[1].data if operator.name in WEIGHTED else None
    return weights is not None and bool((weights < 0).any())


def _read_lengths(transform: Operator) -> tuple[int, int] | None:
    """Return the two lengths of an RFFT2D; None unless they are constant and match its tensors."""
    if len(transform.inputs) != 2 or len(transform.outputs) != 1:
        return None
    x, lengths = transform.inputs
    if lengths.data is None or lengths.shape != (2,) or x.dtype != FLOAT or len(x.shape) < 2:
        return None
    height, width = map(int, lengths.data)
    matches = transform.outputs[0].shape == (*x.shape[:-2], height, width // 2 + 1)
    return (height, width) if matches and min(height, width, *x.shape) > 0 else None


def _add_transform(graph: Graph, x: Tensor, height: int, width: int) -> Tensor:
    """Transform the rows of `x`, and then its columns. Each is cut or padded to its length."""
    spectra = _transform_rows(graph, x, width)
    images = prod(x.shape[:-2])
    rows = x.shape[-2]
    bins = width // 2 + 1
    if rows == height == 1:
        return spectra
    swap = (0, 2, 1, 3)
    columns = graph.add(
        "FOURIER",
        graph.transpose(graph.reshape(spectra, (images, rows, bins, 2)), swap),
        shape=(images, bins, height, 2),
        input_shape=(images * bins, rows, 2),
        output_shape=(images * bins, 1, height, 2),
        points=height,
        taken=min(rows, height),
    )
    return graph.transpose(columns, swap)


def _transform_rows(graph: Graph, x: Tensor, points: int) -> Tensor:
    """Add a FOURIER for the rows of `x`, which absorbs any framing, window and padding."""
    frames, window = _skip_window(graph, _skip_padding(graph, x))
    sample_count = min(frames.shape[-1], points)
    count = prod(frames.shape[:-1])
    # Without a framing GATHER, each row is a signal of one frame, so no step is needed.
    signal, rows, step = _skip_framing(graph, frames) or (frames, count, 0)
    shape = (rows, count // rows, points // 2 + 1, 2)
    return graph.add(
        "FOURIER",
        signal,
        shape=shape,
        input_shape=(rows, prod(signal.shape) // rows, 1),
        output_shape=shape,
        points=points,
        taken=sample_count,
        step=step,
        window=None if window is None else window[:sample_count],
    )


def _find_binary_producer(graph: Graph, x: Tensor, name: str) -> Operator | None:
    """Return the operator `name` that computes `x` from two inputs, looking through reshapes."""
    while (reshape := graph.find_producer(x, *RESHAPES)) and reshape.inputs:
        x = reshape.inputs[0]
    producer = graph.find_producer(x, name)
    return (
        producer if producer and len(producer.inputs) == 2 and not producer.option(FUSED) else None
    )


def _skip_padding(graph: Graph, x: Tensor) -> Tensor:
    """Return `x` without the zeros that a PAD has appended to its rows."""
    pad = _find_binary_producer(graph, x, "PAD")
    if pad is None or pad.outputs[0].shape[-1:] != x.shape[-1:]:
        return x
    amounts = pad.inputs[1].data
    return x if amounts is None or amounts.ravel()[:-1].any() else pad.inputs[0]


def _skip_window(graph: Graph, x: Tensor) -> tuple[Tensor, Array | None]:
    """Return `x` before its rows were multiplied by a constant window, and that window."""
    if product := _find_binary_producer(graph, x, "MUL"):
        for frames, window in (product.inputs, product.inputs[::-1]):
            fits = frames.shape[-1:] == window.shape[-1:] == x.shape[-1:]
            if fits and window.data is not None and window.data.size == x.shape[-1]:
                return frames, window.data.ravel()
    return x, None


def _skip_framing(graph: Graph, frames: Tensor) -> tuple[Tensor, int, int] | None:
    """Return the signals that `frames` were cut from, their number, and the step between frames."""
    gather = _find_binary_producer(graph, frames, "GATHER")
    if gather is None or gather.option("batch_dims"):
        return None
    signal = gather.inputs[0]
    axis = gather.option("axis")
    length = frames.shape[-1]
    # Each index of the GATHER selects this many consecutive samples.
    block = prod(signal.shape[axis:][1:])
    positions = _evaluate_positions(graph, gather.inputs[1], _MAX_FRAMED_VALUES // max(block, 1))
    if positions is None or not positions.size or positions.size * block % length:
        return None
    # The GATHER is a framing if frame n has the consecutive samples from n × step on.
    sample_indices = np.add.outer(positions.astype(np.int64) * block, np.arange(block)).reshape(
        -1, length
    )
    step = int(sample_indices[1, 0]) if len(sample_indices) > 1 else 1
    regular = np.add.outer(step * np.arange(len(sample_indices)), np.arange(length))
    if (
        step < 1
        or not np.array_equal(sample_indices, regular)
        or sample_indices.max() >= prod(signal.shape[axis:])
    ):
        return None
    return signal, prod(signal.shape[:axis]), step


def _evaluate_positions(graph: Graph, x: Tensor, limit: int) -> Array | None:
    """Return the constant indices `x`; None if they are computed or more than `limit`.

    In a model that was exported without a fixed batch size, they are a sum of two constants.
    """
    add = _find_binary_producer(graph, x, "ADD")
    starts, offsets = (term.data for term in add.inputs) if add else (x.data, np.array(0))
    if starts is None or offsets is None or np.broadcast(starts, offsets).size > limit:
        return None
    return np.asarray(starts + offsets)


def _add_magnitude_or_component(graph: Graph, operator: Operator, pairs: Tensor) -> None:
    """Compute the output of a COMPLEX_ABS, REAL or IMAG."""
    count = prod(pairs.shape) // 2
    pairs = graph.reshape(pairs, (count, 2))
    if operator.name == "COMPLEX_ABS":
        power = graph.add("SUM", graph.add("SQUARE", pairs), indices([1]), shape=(count,))
        part = graph.add("SQRT", power)
    else:
        column = int(operator.name == "IMAG")
        part = graph.slice(pairs, (range(count), range(column, column + 1)))
    shape = indices(operator.outputs[0].shape)
    graph.append(Operator("RESHAPE", [part, shape], operator.outputs, {}, operator.origin))
