"""Computes the network's inputs from a recording, as a module's preprocessing would.

The module may compute features, slide a window and feed state back. The file is cut into calls
exactly as `tinymlaas run` cuts it, so the module can later be run on the same calls.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from tinymlaas.contract.front_ends.features import AnyFrontEnd, FrontEnd
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import Stream, window_of
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.data.samples import MAX_OUT_BYTES, LoadResult, read_calls
from tinymlaas.data.user_files.excerpts import Excerpt
from tinymlaas.models.arrays import Array, Run, take_rows
from tinymlaas.models.quantising import real_values

_MAX_WINDOWS = 20_000
_MAX_RAW_BYTES = 1 << 27
_MAX_RAW_ERROR = 0.1  # the median difference of features, in their standard deviations


@dataclass(frozen=True)
class RawSignals:
    """The sensor's `signals` behind some samples, by the samples' positions.

    `front_end` computes a whole input of the network from one of them.
    """

    front_end: FrontEnd
    signals: Mapping[int, Array]

    def compute_features(self, signal: Array) -> Array:
        """Return the network's real input for a signal like those in `signals`."""
        from tinymlaas.models.features.extraction import Extractor

        return real_values(Extractor(self.front_end)([signal[None]])[0], self.front_end.feeds)

    def take(self, rows: Array) -> RawSignals | None:
        """Return the signals of the samples at `rows`, by their new positions; None if none has."""
        kept_signals = {
            position: self.signals[row]
            for position, row in enumerate(rows.tolist())
            if row in self.signals
        }
        return replace(self, signals=kept_signals) if kept_signals else None


@dataclass(frozen=True)
class CollectedInputs:
    """The network's float inputs and labels (`loaded`) at selected `calls` of a module.

    Each stretch of a recording is in `overlap` of these samples.
    """

    loaded: LoadResult
    calls: Array
    overlap: int = 1
    raw: RawSignals | None = None


def history_in_calls(stream: Stream | None, front_end: AnyFrontEnd | None) -> int | None:
    """Return how many recent calls affect a streaming module's output; None if all do."""
    if stream and stream.state:
        return None
    # A filter has a state, and TensorFlow Lite Micro's front end a running estimate of the noise.
    features = front_end.features if front_end and front_end.continuous else None
    if features and (features.kind == "micro" or features.filter_sos):
        return None
    window = window_of(stream, front_end)
    if window is None:
        return 1
    # Pre-emphasis reads one sample from before the window.
    return window.hops if front_end is None else window.hops + 1


def collect_inputs(
    file: Excerpt,
    name: str,
    module: ModelSummary,
    classes: Sequence[str],
    run: Run,
    sensor: Sensor | None = None,
    *,
    keep_raw: bool = False,
    is_test: bool = False,
) -> CollectedInputs:
    """Feed a recording through a module's features and window, and collect the network's inputs.

    `run` is only called to feed state back. `keep_raw` also returns the signals from which
    features were computed.

    Raises:
        UsageError: see `read_calls`.
    """
    recorded = read_calls(file, name, module, classes, sensor, is_test=is_test)
    recording = recorded.all_calls
    calls = recorded.calls
    # Keep every `step`-th call, so that the float32 inputs are not too many or too large.
    sample_bytes = sum(4 * spec.size for spec in module.unstreamed().inputs)
    step = -(-len(calls) // max(min(_MAX_WINDOWS, MAX_OUT_BYTES // max(sample_bytes, 1)), 1))
    selection = slice(recorded.first, None, step)
    selected_calls = set(calls[selection].tolist())
    inputs = (
        call_inputs
        for file in recording.by_file()
        for call_inputs in _network_inputs(file, module, run)
    )
    collected = [call_inputs for call, call_inputs in enumerate(inputs) if call in selected_calls]
    loaded = LoadResult(
        [np.stack(input_batch) for input_batch in zip(*collected, strict=True)],
        None if recording.labels is None else recording.labels[selection],
        list(recording.remarks),
        recording.unlabelled,
        output=recording.output,
        groups=take_rows(recording.groups, selection),
        group_names=recording.group_names,
    )
    raw = (
        _cut_raw_signals(recording.samples, calls[selection], module, loaded) if keep_raw else None
    )
    return CollectedInputs(loaded, calls[selection], -(-recorded.overlap // step), raw)


def _cut_raw_signals(
    calls: Sequence[Sequence[Array]], ends: Array, module: ModelSummary, loaded: LoadResult
) -> RawSignals | None:
    """Return the signals of the windows that the calls at `ends` complete.

    None if the features depend on more than their window, as with an estimate of the noise.
    """
    front_end = module.front_end
    if not isinstance(front_end, FrontEnd):
        return None

    def signal_of(call: int) -> Array:
        batch_of_one, *_ = calls[call]
        return np.asarray(batch_of_one[0])

    features, *_ = loaded.inputs
    # The network's input has `frames` frames of features, and one call gives `front_end.frames`.
    frames = features[0].size // front_end.features.definition.width
    if frames != front_end.frames and not front_end.continuous:
        return None
    feeds = front_end.feeds.model_copy(update={"shape": features.shape[1:]})
    length = front_end.samples * frames // front_end.frames
    hops = -(-frames // front_end.frames)
    # A window's signal is the last `length` samples of `hops` calls. Only every `step`-th one is
    # kept, to stay within `_MAX_RAW_BYTES`.
    step = -(-len(ends) * hops * signal_of(0).nbytes // _MAX_RAW_BYTES)
    signals = {
        row: np.concatenate([signal_of(call) for call in range(end + 1 - hops, end + 1)])[-length:]
        for row, end in enumerate(ends.tolist())
        if not row % step and end + 1 >= hops
    }
    raw = RawSignals(front_end.model_copy(update={"frames": frames, "feeds": feeds}), signals)
    # Check on a few signals that they alone reproduce the features of their windows.
    errors = [abs(raw.compute_features(signals[row]) - features[row]) for row in list(signals)[:8]]
    return raw if errors and np.median(errors) <= _MAX_RAW_ERROR * features[:64].std() else None


def _network_inputs(
    calls: Sequence[Sequence[Array]], module: ModelSummary, run: Run
) -> Iterator[list[Array]]:
    """Yield the real inputs of the network at each of the module's `calls`."""
    hops = compute_hops(calls, module)
    if module.stream is None:
        return hops
    played = play_hops(hops, module.stream, run if module.stream.state else lambda _: ())
    return (inputs for inputs, _ in played)


def compute_hops(calls: Sequence[Sequence[Array]], module: ModelSummary) -> Iterator[list[Array]]:
    """Yield the real numbers that each of a module's `calls` brings, after its front end."""
    fed: Iterator[Sequence[Array]] = iter(calls)
    if module.front_end is not None:
        from tinymlaas.models.features.extraction import make_extractor

        fed = map(make_extractor(module.front_end), calls)
    return (list(map(real_values, call_inputs, module.network().inputs)) for call_inputs in fed)


def play_hops(
    hops: Iterable[Sequence[Array]], stream: Stream, run: Run
) -> Iterator[tuple[list[Array], Sequence[Array]]]:
    """Yield the network's inputs and outputs at each hop, with its state fed back."""
    fed_inputs = stream.input_positions
    window = stream.window
    inputs = [
        np.zeros(spec.shape, np.float32 if spec.quantization else spec.dtype.value)
        for spec in stream.inputs
    ]
    for hop_inputs in hops:
        for index, values in zip(fed_inputs, hop_inputs, strict=True):
            if window is None or index not in window.inputs:
                inputs[index] = values
            else:
                # Slide the window: append the new hop, and drop the oldest.
                joined = np.concatenate([inputs[index], values], window.axis)
                inputs[index] = joined.take(
                    range(window.hop, joined.shape[window.axis]), window.axis
                )
        outputs = run(inputs)
        yield list(inputs), outputs
        for input_index, output_index in stream.state:
            inputs[input_index] = np.reshape(
                outputs[output_index], inputs[input_index].shape
            ).astype(inputs[input_index].dtype)
