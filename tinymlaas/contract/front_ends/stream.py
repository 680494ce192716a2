"""Defines streaming modules: a sliding input window, and state that is fed back between calls.

The *hop* is the number of new time steps that one call takes. A *hit* is an event that a detector
reports.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil
from typing import Annotated, Literal

from pydantic import Field

from tinymlaas.contract.base import WHOLE, Model, omittable
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.features import AnyFrontEnd, GivenFeatures
from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.contract.text import respell

MAX_STATES = 100
MAX_SMOOTHED = 32  # hops, unless firmware says otherwise
MAX_IGNORED = 32  # the C detector takes the ignored classes as a 32-bit mask
_MAX_SCORES = 1024

Hop = Annotated[int, Field(ge=1, le=2**31 - 1)]
Axis = Annotated[int, Field(ge=0, le=7)]
Rate = Annotated[float, Field(gt=0, le=1e9, allow_inf_nan=False)]
_Name = Annotated[str, Field(min_length=1, max_length=200)]
StatePairs = Annotated[dict[_Name, _Name], Field(max_length=MAX_STATES)]
"""For each input that is state, the output with its next value; empty to have them recognised."""


class StreamRequest(Model):
    """The user's settings for a streaming module: time steps per call, time axis, and state.

    With feature extraction, a time step is a `frame` of that many features, perhaps with a
    `layout`.
    """

    hop: Hop | None = omittable(None)
    axis: Axis | None = omittable(None)
    state: StatePairs | None = omittable(None)
    frame: Hop | None = omittable(None)
    layout: Literal["frames-first", "bands-first"] | None = omittable(None)

    @staticmethod
    def of(
        hop: int | None,
        axis: int | None,
        state: dict[str, str] | None,
        features: GivenFeatures | None,
    ) -> StreamRequest | None:
        """Return the settings for these options, or None if they ask for no stream."""
        if hop is None and state is None:
            return None
        # Callers refuse an image, and scaling leaves the time steps as they are.
        signal = None if features is None or features.kind == "image" else features
        if not hop or signal is None or signal.kind == "scale":
            return StreamRequest(hop=hop, axis=axis, state=state)
        frame = signal.definition.width
        layout = signal.layout
        return StreamRequest(hop=hop, axis=axis, state=state, frame=frame, layout=layout)


class Window(Model):
    """The sliding window of a streaming module: its `inputs` hold `length` time steps on `axis`.

    A call of the module takes only the last `hop` of them. If the input is a flat row of a front
    end's frames, both count single features.
    """

    inputs: tuple[int, ...]
    axis: Axis
    length: Hop
    hop: Hop

    @property
    def hops(self) -> int:
        """The number of calls of the streaming module that fill its window."""
        return -(-self.length // self.hop)  # rounded up


class Stream(Model):
    """How a streaming module carries its window and state from one call to the next.

    `inputs` and `outputs` are the model's own. `state` pairs the position of an input with that of
    the output that it is set to after each call; the module exposes neither. Before the first call
    the window and the state hold real zeros. `macs` are the multiply-accumulates of one call. Where
    windows overlap, each is a separate sample to the model, whose variables are reset.
    """

    asked: StreamRequest
    inputs: tuple[TensorSpec, ...]
    outputs: tuple[TensorSpec, ...]
    window: Window | None = None
    state: tuple[tuple[int, int], ...] = ()
    macs: Annotated[int, Field(ge=0)] = 0

    @property
    def overlaps(self) -> bool:
        """Whether consecutive windows of the stream share time steps."""
        return self.window is not None and self.window.hop < self.window.length

    @property
    def input_positions(self) -> list[int]:
        """The positions of the model's inputs that the module exposes: those that are not state."""
        return [
            position for position in range(len(self.inputs)) if position not in dict(self.state)
        ]

    @property
    def shown(self) -> list[int]:
        """The positions of the model's outputs that the module exposes: all but the state."""
        return [
            position
            for position in range(len(self.outputs))
            if position not in dict(self.state).values()
        ]

    def module_input(self, position: int) -> TensorSpec:
        """Return the streaming module's input tensor for the model's input at `position`."""
        spec = self.inputs[position]
        window = self.window
        if window is None or position not in window.inputs:
            return spec
        shape = (*spec.shape[: window.axis], window.hop, *spec.shape[window.axis + 1 :])
        return spec.model_copy(update={"shape": shape})


class StreamTime(Model):
    """The processor load and power of a streaming module called `hops_per_second` times.

    `load` is the share of the processor's time, `milliwatts` the mean power for computing, without
    that of the sleep between hops. Both are None if the time or the board's power is not known.
    """

    hops_per_second: float
    load: float | None = None
    milliwatts: float | None = None


class Detector(Model):
    """The settings of an event detector that turns a stream's class scores into hits.

    A class is hit when its mean score over `smooth` hops is the highest and reaches `threshold`.
    There is no hit in the `pause` hops after one. `ignore` has names or numbers of classes.
    """

    threshold: Annotated[float, Field(allow_inf_nan=False)]
    smooth: Annotated[int, Field(ge=1, le=1 << 16)] = 1
    pause: Annotated[int, Field(ge=0)] = 0
    ignore: tuple[str, ...] = ()

    def ignored(self, scores: int, classes: Sequence[str], flag: str = "--ignore") -> list[int]:
        """Return the numbers of the classes in `ignore`, each of which is a name or a number.

        `scores` is the number of the model's scores, and `classes` has their names, if they are
        known. Errors name the option `flag`.

        Raises:
            UsageError: there is no such class.
        """
        number_by_name = {str(n): n for n in range(scores)}
        number_by_name |= {name: n for n, name in enumerate(classes[:scores])}
        ignored_names = [respell(name, classes) for name in self.ignore]
        for name in ignored_names:
            if name not in number_by_name:
                has = ", ".join(map(ascii, classes[:8])) or f"0 to {scores - 1}"
                raise UsageError(
                    f"{flag}: the module has no class {name[:80]!a}; it has {has}. Give one of "
                    "these"
                )
        return [number_by_name[name] for name in ignored_names]

    def mask(self, scores: int, classes: Sequence[str], flag: str = "--ignore") -> int:
        """Return the ignored classes as the bit mask that the header's C detector takes.

        Raises:
            UsageError: there is no such class, or its number is too high for the mask.
        """
        numbers = set(self.ignored(scores, classes, flag))
        if max(numbers, default=0) >= MAX_IGNORED:
            raise UsageError(
                f"{flag}: the firmware's detector can ignore only the first {MAX_IGNORED} "
                f"classes, and not class {max(numbers)}: reorder the model's outputs"
            )
        return sum(1 << number for number in numbers)

    @property
    def text(self) -> str:
        """The event detector's settings, in the syntax of ``--detector``."""
        numbers = f"threshold={self.threshold!r},smooth={self.smooth},pause={self.pause}"
        return ",".join([numbers, *(f"ignore={name}" for name in self.ignore)])


class HeaderDetector(Detector):
    """A detector's settings, within the bounds that a module's C header can hold."""

    threshold: Annotated[float, Field(ge=-1e30, le=1e30)]
    smooth: Annotated[int, Field(ge=1, le=1024), WHOLE] = 1
    pause: Annotated[int, Field(ge=0, le=2**31 - 1), WHOLE] = 0
    ignore: Annotated[tuple[_Name, ...], Field(max_length=MAX_IGNORED)] = ()


class Hit(Model):
    """A class that a `Detector` found after hop number `hop`, from 0, with its mean `score`.

    `seconds` is the end of that hop in the recording, if its rate is known.
    """

    hop: int
    class_number: int
    name: str | None = None
    score: float
    seconds: float | None = None


def window_of(stream: Stream | None, front_end: AnyFrontEnd | None) -> Window | None:
    """Return a module's sliding input window; with feature extraction, in sensor samples."""
    window = stream.window if stream else None
    if front_end is not None and front_end.continuous:
        definition = front_end.features.definition
        frames = front_end.frames
        if window is not None:
            frames = frames * window.length // window.hop
        length = max((frames - 1) * definition.hop + definition.span, front_end.samples)
        return Window(inputs=(0,), axis=1, length=length, hop=front_end.samples)
    if stream is None or window is None or not isinstance(front_end, ScaleFrontEnd | None):
        return None
    # The module has no inputs for the state, so the model's positions are mapped to its own.
    return window.model_copy(
        update={"inputs": tuple(map(stream.input_positions.index, window.inputs))}
    )


def is_continuous(stream: Stream | None, front_end: AnyFrontEnd | None) -> bool:
    """Return whether each call of a module continues the signal of the previous call."""
    return stream is not None or (front_end is not None and front_end.continuous)


def scores_index(outputs: Sequence[TensorSpec]) -> int | None:
    """Return the index of the first output that may hold class scores: one row of real numbers."""
    for number, spec in enumerate(outputs):
        real = spec.dtype is DType.FLOAT32 or (spec.quantization and spec.dtype.itemsize <= 2)
        if real and 0 < spec.size <= _MAX_SCORES and spec.size == max(spec.shape, default=1):
            return number
    return None


def seconds_to_hops(seconds: float, hop_seconds: float) -> int:
    """Return the smallest number of hops, of `hop_seconds` each, that last at least `seconds`.

    A duration that exceeds a whole number of hops only by floating-point error is not rounded up.
    """
    return ceil(seconds / hop_seconds - 1e-9)
