"""Chooses a detector's window, features and hop, and builds networks that stream cheaply.

The detector slides a window over a continuous signal and reports events. A step is one time step
of its network: a frame of features, or else a reading. The hop is the new steps in each call.
An event's active part is where its signal is not quiet.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from math import log2
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.data.samples import DataSet
from tinymlaas.models.graph import FLOAT, Graph, Tensor, constant
from tinymlaas.models.graph.operators import ACTIVATION, FUSED, VALID
from tinymlaas.prepare.training.front_ends import Keys
from tinymlaas.prepare.training.model_files import add_dense
from tinymlaas.prepare.training.request import Design, TrainingRequest
from tinymlaas.prepare.training.streams.splicing import LASTING_WINDOWS, SplicedEvent

FAMILY = "stream"
LOG_OFFSET = 1e-5
"""Is added to the energy of a mel band before its logarithm is taken."""
# The numbers of channels to try in the convolutions.
_WIDTHS = (8, 20, 48)
_LATER_LAYERS = 3
_HOPS_PER_WINDOW = 24
# A window is this many times as long as a long event.
_WINDOW_PER_EVENT = 1.4
_MIN_STEPS = 16
_MAX_CHOSEN_STEPS = 1024
_MAX_STEPS = 4096
_SOUND_SECONDS = (1.0, 2.0)  # the usual and the longest window
_MOTION_SECONDS = (2.0, 4.0)
_MIN_SOUND_RATE = 2000
_FRAME_SECONDS = 0.032
_FRAME_HOP_SECONDS = 0.02
_BANDS = 32


def readings_per_step(design: Design) -> int:
    """Return by how many sensor readings each feature frame advances; 1 without a front end."""
    return int(design.features["hop"]) if design.features else 1


def steps_per_window(design: Design) -> int:
    """Return the time steps of the network's input: frames of features, or else readings."""
    return design.window // readings_per_step(design)


def readings_per_hop(design: Design) -> int:
    """Return how many readings a call of the module takes."""
    return (design.hop or 1) * readings_per_step(design)


def list_lasting_classes(events: Sequence[SplicedEvent], window: int) -> list[int]:
    """Return the classes whose typical event is much longer than the window."""
    lengths = _group_lengths(events)
    return [
        label for label in sorted(lengths) if np.median(lengths[label]) > LASTING_WINDOWS * window
    ]


def _group_lengths(events: Sequence[SplicedEvent]) -> dict[int, list[int]]:
    lengths = defaultdict[int, list[int]](list)
    for event in events:
        lengths[event.label].append(event.active_length)
    return lengths


def list_designs(
    request: TrainingRequest, data: DataSet, events: Sequence[SplicedEvent]
) -> list[Design]:
    """Choose a streaming detector's window, hop and features; return a design for each width.

    The narrowest network is first. If the request has a design, only that is returned.

    Raises:
        UsageError: the window, the hop or the design that the user asks for is not possible.
    """
    if (fixed_design := request.design) is not None:
        if fixed_design.family != FAMILY or fixed_design.hop is None:
            raise UsageError(
                "the architecture that --for keeps is no streaming detector of this version of "
                "tinymlaas: train a new module without --for"
            )
        return [fixed_design]
    features = _propose_features(data)
    step = features["hop"] if features else 1
    if request.window:
        steps = request.window // step
    else:
        window_readings = _choose_window(events, data.rate or 1, is_sound=features is not None)
        steps = int(np.clip(window_readings / step, _MIN_STEPS, _MAX_CHOSEN_STEPS))
    if not _MIN_STEPS <= steps <= _MAX_STEPS:
        raise UsageError(
            f"with --stream, --window is {_MIN_STEPS * step:,} to {_MAX_STEPS * step:,} readings. "
            "Give a window in that range"
        )
    hop = request.stream if isinstance(request.stream, int) else max(steps // _HOPS_PER_WINDOW, 1)
    if hop > steps // 2:
        raise UsageError(
            f"--stream {hop} would skip events, since the window has {steps:,} "
            f"{'frames' if features else 'readings'}: give at most {steps // 2:,}, or no number"
        )
    return [
        Design(
            window=steps * step,
            axes=data.recordings[0].readings.shape[1],
            outputs=len(data.classes),
            features=features,
            family=FAMILY,
            size=width,
            int8=True,
            hop=hop,
        )
        for width in _WIDTHS
    ]


def _choose_window(events: Sequence[SplicedEvent], rate: float, *, is_sound: bool) -> float:
    """Return a window length, in readings, that is long enough for nearly every event.

    Classes whose events typically exceed the longest allowed window are ignored.
    """
    usual_length, longest = (
        rate * seconds for seconds in (_SOUND_SECONDS if is_sound else _MOTION_SECONDS)
    )
    brief = [
        class_lengths
        for class_lengths in _group_lengths(events).values()
        if np.median(class_lengths) <= longest
    ]
    covering_length = max(
        (_WINDOW_PER_EVENT * float(np.quantile(class_lengths, 0.9)) for class_lengths in brief),
        default=usual_length,
    )
    # The soft start and end of a word lie outside its active part.
    return min(max(covering_length, usual_length if is_sound else 0), longest)


def _propose_features(data: DataSet) -> Keys | None:
    """Return a log-mel front end for sounds; the network takes other readings as they are."""
    rate = data.rate or 0
    if not data.is_audio or rate < _MIN_SOUND_RATE or data.recordings[0].readings.shape[1] > 1:
        return None
    frame = min(2 ** round(log2(rate * _FRAME_SECONDS)), 1024)
    return {
        "kind": "log-mel",
        "like": "tf.signal",
        "sample_rate": rate,
        "window": frame,
        "fft": frame,
        "hop": min(round(rate * _FRAME_HOP_SECONDS), frame),
        "bands": min(frame // 8, _BANDS),
        "low": 60,
        "high": rate / 2,
        "power": 2,
        "log_offset": LOG_OFFSET,
        "continuous": True,
    }


def build_graph(design: Design, channels: int, random: np.random.Generator) -> Graph:
    """Return an untrained network: convolutions along time, their maxima, and a dense layer.

    Nothing is padded, and the only stride divides the hop. So a hop computes only the newest
    results of each convolution.
    """
    steps = steps_per_window(design)
    graph = Graph([Tensor((1, steps, channels))])

    def add_convolution(x: Tensor, taps: int, stride: int = 1, dilation: int = 1) -> Tensor:
        weights = constant(random.standard_normal((design.size, taps, 1, x.shape[3]), FLOAT))
        bias = constant(np.zeros(design.size))
        length = (x.shape[1] - (taps - 1) * dilation - 1) // stride + 1
        options: dict[str, Any] = {"padding": VALID, FUSED: ACTIVATION["RELU"]}
        options |= {"stride_h": stride, "stride_w": 1}
        options |= {"dilation_h_factor": dilation, "dilation_w_factor": 1}
        return graph.add("CONV_2D", x, weights, bias, shape=(1, length, 1, design.size), **options)

    # The first layer has the largest stride that divides the hop and leaves about `_MIN_STEPS`.
    max_stride = max(steps // _MIN_STEPS, 1)
    stride = max(
        divisor for divisor in range(1, max_stride + 1) if (design.hop or 1) % divisor == 0
    )
    x = graph.reshape(graph.inputs[0], (1, steps, 1, channels))
    # With the remainder among the taps, the last result ends at the newest reading.
    x = add_convolution(x, max(2 * stride + steps % stride, 3), stride)
    # Each of the later layers spans about a fifth of the steps.
    layer_span = x.shape[1] // 5
    taps = min(layer_span + 1, 5)
    for _ in range(_LATER_LAYERS):
        x = add_convolution(x, taps, dilation=layer_span // (taps - 1))
    pool = {"filter_height": x.shape[1], "filter_width": 1, "stride_h": 1, "stride_w": 1}
    x = graph.add("MAX_POOL_2D", x, shape=(1, 1, 1, design.size), padding=VALID, **pool)
    weights = random.standard_normal((design.outputs, design.size), FLOAT)
    logits = add_dense(graph, x, weights, np.zeros(design.outputs))
    graph.outputs = [graph.add("SOFTMAX", logits, beta=1.0)]
    return graph
