"""Runs a float `Graph` in LiteRT, to get its outputs or the value ranges of its tensors."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Graph, Tensor
from tinymlaas.models.graph.to_tflite import write
from tinymlaas.models.library_output import first_line
from tinymlaas.models.tflite import litert
from tinymlaas.models.tflite.detections import DETECTION, zero_unused_detections
from tinymlaas.models.tflite.model import read_tflite

Ranges = dict[Tensor, tuple[float, float]]
MIN_FLOAT32 = float(np.finfo(np.float32).min)
"""The stand-in for minus infinity, as in the padding of a max pool. Ranges ignore it."""
_HUGE = 1e30
"""Values of at least this magnitude are taken as stand-ins for infinity."""


def run_samples(
    graph: Graph, samples: Iterable[Sequence[Array]], *, fast: bool = False
) -> Iterator[list[Array]]:
    """Yield the outputs of `graph` for each sample, which holds one array for each input.

    Raises:
        UnsupportedModel: see `open_graph`.
    """
    with open_graph(graph, fast=fast) as run:
        yield from map(run, samples)


@contextmanager
def open_graph(
    graph: Graph, *, fast: bool = False
) -> Iterator[Callable[[Sequence[Array]], list[Array]]]:
    """Load `graph` into LiteRT, and provide a function that runs it on one sample.

    With `fast`, XNNPACK computes what it can: about three times as fast, with other rounding.

    Raises:
        UnsupportedModel: LiteRT cannot load or run the graph.
    """
    try:
        data = write(graph)
        has_detections = any(operator.name == DETECTION for operator in graph.operators)
        stored = read_tflite(data).graphs[0] if has_detections else None
        interpreter = None
        with suppress(RuntimeError):  # XNNPACK refuses some graphs only after it has taken them
            interpreter = litert.open_interpreter(data, litert.XNNPACK) if fast else None
        interpreter = interpreter or litert.open_interpreter(data, litert.FAST_KERNELS)
        inputs = [details["index"] for details in interpreter.get_input_details()]
        outputs = [details["index"] for details in interpreter.get_output_details()]

        def run(sample: Sequence[Array]) -> list[Array]:
            for index, value in zip(inputs, sample, strict=True):
                interpreter.set_tensor(index, value)
            interpreter.invoke()
            results = [np.asarray(interpreter.get_tensor(index)) for index in outputs]
            return zero_unused_detections(stored, results) if stored else results

        yield run
    except (RuntimeError, ValueError) as error:
        raise UnsupportedModel(
            "the model cannot be quantised, because LiteRT cannot run it: "
            f"{first_line(error)[:300].rstrip('.')}. "
            "Check that the model runs in LiteRT, and export it again"
        ) from error


def find_ranges(graph: Graph, samples: Sequence[Sequence[Array]]) -> Ranges:
    """Return the (minimum, maximum) over `samples` of each float input and computed tensor.

    Every range is widened to include 0.

    Raises:
        UnsupportedModel: LiteRT cannot load or run the graph.
    """
    computed = [x for operator in graph.operators for x in operator.outputs]
    watched = [x for x in (*graph.inputs, *computed) if x.dtype == FLOAT]
    low, high = np.zeros(len(watched)), np.zeros(len(watched))
    for values in run_samples(graph.subgraph(watched), samples if watched else ()):
        sample_ranges = np.array([min_max(value) for value in values])
        low, high = np.minimum(low, sample_ranges[:, 0]), np.maximum(high, sample_ranges[:, 1])
    return dict(zip(watched, zip(low.tolist(), high.tolist(), strict=True), strict=True))


def min_max(value: Array) -> tuple[float, float]:
    """Return the minimum and maximum of `value`, widened to include 0.

    NaNs, infinities and stand-ins for infinity such as `MIN_FLOAT32` are ignored.
    """
    low, high = float(value.min(initial=0)), float(value.max(initial=0))
    if low > -_HUGE and high < _HUGE:
        return low, high
    return min_max(value[np.abs(value) < _HUGE])
