"""The reference for streaming modules: runs the whole model on each window, feeding back state.

Nothing here knows how a module streams, so agreeing with it proves that streaming changes nothing.

A *hop* is the new time steps of one call. `Stream.state` pairs each input of state with the output
that feeds it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import numpy as np

from tinymlaas.contract.front_ends.stream import Stream
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.float_limits import FLOAT_MAX, HUGE, has_singular_operators
from tinymlaas.models.reference import Reference


class StreamReference:
    """A reference runtime that takes one hop per call, as a streaming module does."""

    def __init__(
        self, model: Reference, stream: Stream, *, variables: bool, limit: float = np.inf
    ) -> None:
        """Wrap a freshly reset reference `model`, which may have stateful `variables`.

        A state has overflowed once its magnitude reaches the `limit`.
        """
        self._limit = np.float32(limit)
        self._model = model
        self._stream = stream
        self._has_variables = variables
        # Overlapping windows repeat time steps, so the model's variables are reset for each window.
        self._restarts = variables and stream.overlaps
        self._inputs = [_zero_point_tensor(spec) for spec in stream.inputs]
        self.name = model.name
        self.exact = model.exact

    def reset(self) -> None:
        """Reset the model, and clear the sliding window and the state that is fed back."""
        self._model.reset()
        self._inputs = [_zero_point_tensor(spec) for spec in self._stream.inputs]

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Slide the window by one hop of `inputs`, run the whole model, and feed its state back."""
        stream = self._stream
        window = self._stream.window
        for position, new in zip(stream.input_positions, inputs, strict=True):
            slides = window is not None and position in window.inputs
            if window is not None and slides:
                joined = np.concatenate([self._inputs[position], new], window.axis)
                self._inputs[position] = joined.take(
                    range(window.hop, joined.shape[window.axis]), window.axis
                )
            else:
                self._inputs[position] = new
        if self._restarts:
            self._model.reset()
        outputs = self._model.run(self._inputs)
        for state_input, computed in stream.state:
            self._inputs[state_input] = _requantise_state(
                outputs[computed],
                source=stream.outputs[computed],
                target=stream.inputs[state_input],
            )
        kept_tensors = outputs[len(stream.outputs) :]
        public_outputs = [outputs[number] for number in stream.shown]
        if any(self._has_overflowed(*pair) for pair in stream.state):
            self.reset()  # as the module does, which then gives no answer
            public_outputs = [
                np.full_like(x, np.nan if x.dtype.kind == "f" else 0) for x in public_outputs
            ]
        return public_outputs + kept_tensors

    def _has_overflowed(self, state_input: int, computed: int) -> bool:
        """Return whether the state in `state_input` has overflowed; output `computed` feeds it.

        It has if it is past the limit and depends on its own earlier value, which a cache of past
        inputs does not. To find out, the model is run on arbitrary ordinary inputs with two
        different states. The result must differ, and must not be a mere copy of the state.
        """
        state = self._inputs[state_input]
        if self._has_variables or (np.abs(state) < self._limit).all():
            return False
        inputs = [np.full_like(x, 0.7) if x.dtype.kind == "f" else x for x in self._inputs]
        inputs_with_zero_state = [
            x if position in self._stream.input_positions else np.zeros_like(x)
            for position, x in enumerate(inputs)
        ]
        if (np.abs(self._model.run(inputs_with_zero_state)[computed]) >= self._limit).any():
            return False  # it starts at infinity
        results = []
        for probe in (0.25, 0.5):
            inputs[state_input] = np.full_like(state, probe)
            results.append(self._model.run(inputs)[computed].copy())
        return bool(((results[0] != results[1]) & (results[0] != 0.25)).any())


def find_state_limit(summary: ModelSummary) -> float:
    """Return the magnitude of a state that has overflowed. TFLite's floats seldom get infinite."""
    if summary.format is ModelFormat.ONNX:
        return np.inf
    return HUGE if has_singular_operators(summary) else FLOAT_MAX


def split_into_hops(samples: Iterable[Sequence[Array]], stream: Stream) -> Iterator[list[Array]]:
    """Cut consecutive whole-window `samples` into the hops that a streaming module takes."""
    window = stream.window
    for sample in samples:
        for hop in range(window.length // window.hop if window else 1):
            inputs = list(sample)
            for position in window.inputs if window else ():
                assert window is not None  # noqa: S101 - for the type checker
                steps = range(hop * window.hop, (hop + 1) * window.hop)
                inputs[position] = sample[position].take(steps, window.axis)
            yield [inputs[number] for number in stream.input_positions]


def _zero_point_tensor(spec: TensorSpec) -> Array:
    zero = spec.quantization.zero_point if spec.quantization else 0
    return np.full(spec.shape, zero, spec.dtype.value)


def _requantise_state(values: Array, source: TensorSpec, target: TensorSpec) -> Array:
    """Requantise a state tensor from the scale of `source` to that of `target`."""
    old, new = source.quantization, target.quantization
    if old is not None and new is not None and old != new:
        real = (values.astype(np.float64) - old.zero_point) * old.scale
        values = np.clip(np.rint(real / new.scale) + new.zero_point, -128, 127)
    return values.astype(target.dtype.value).reshape(target.shape)
