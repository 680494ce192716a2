"""Finds the time axis of a model's input, and tells the user which layers can stream.

The input is a *window* of a signal, which slides by one *hop* in each call. A layer streams if it
can compute only the results for the new hop.

A *front end* turns raw samples into *frames* of `request.frame` features each. The `free` inputs
are those that are not state, by position. A plan's `cuts` are the shortened layers that stream.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from tinymlaas.compiler.layers.macs import macs_of
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.stream.sliding import StreamPlan
from tinymlaas.compiler.stream.timeline import Obstacle
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.features import ask_for_layout
from tinymlaas.contract.front_ends.stream import StreamRequest, Window
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.tensors import DType, TensorSpec

_MAX_NAME_CHARS = 60


@dataclass(frozen=True)
class Analysis:
    """How a model streams: its sliding `window`, the `share` of its MACs per hop, and
    user `notes`.
    """

    window: Window
    share: float
    notes: tuple[str, ...]


def analyse_streaming(
    program: Program,
    inputs: Sequence[TensorSpec],
    free: Sequence[int],
    hop: int,
    request: StreamRequest,
) -> Analysis:
    """Choose the time axis and the sliding window for ``--stream``, and report what can stream.

    The window covers those of the `free` inputs that are as long in time as the largest.

    Behind a front end it is the first that counts, and time is the axis of its frames. If all
    frames lie in one flat row, the window's length and hop are counted in features, so the hop is
    `hop` times the features of a frame.

    Raises:
        UsageError: there is no such axis, or it is shorter than `hop`.
    """
    if not free:
        raise UsageError(
            "--stream: the model has no input to slide a window over. Leave out --stream"
        )
    main_input = max((inputs[position] for position in free), key=lambda spec: spec.size)
    main_input = inputs[free[0]] if request.frame else main_input
    axis = request.axis
    shape = main_input.shape
    name = ascii(main_input.name)[:_MAX_NAME_CHARS]
    subject = f"input {name} ({'×'.join(map(str, shape)) or 'scalar'})"
    if not shape or (axis or 0) >= len(shape):
        raise UsageError(
            f"--stream: {subject} has no axis {axis or 0} for time; they count from 0. "
            "Give an axis that it has"
        )
    if (
        main_input.dtype.itemsize > 1
        and main_input.quantization
        and main_input.quantization.zero_point
    ):
        raise UsageError(
            f"--stream: {subject} is {DType.INT16} with a zero point other than 0, "
            "which cannot be streamed. Quantise it again as int8, or leave out --stream"
        )

    stride = _features_per_flat_frame(main_input, request, subject)

    def window(time_axis: int, step: int) -> Window:
        same = [position for position in free if len(inputs[position].shape) == len(shape)]
        same = [
            position for position in same if inputs[position].shape[time_axis] == shape[time_axis]
        ]
        return Window(
            inputs=tuple(same), axis=time_axis, length=shape[time_axis], hop=step * stride
        )

    def slid_along(time_axis: int) -> bool:
        # Whether some layer's own window, such as a convolution's, moves along this axis.
        plan = StreamPlan(program, window(time_axis, 1), inputs)
        return plan.windowed or any(b.obstacle.is_window_mismatch for b in plan.blocked.values())

    # Unless the user names the time axis, prefer one along which some layer's window moves.
    axis_hint = ""
    candidate_axes = (
        _frame_axes(main_input, request, subject, stride) if request.frame else range(len(shape))
    )
    if axis is None:
        axes = [candidate for candidate in candidate_axes if shape[candidate] > 1] or [
            candidate_axes[-1]
        ]
        axes = [candidate for candidate in axes if slid_along(candidate)] or axes
        axis_hint = "; --time-axis names another" if len(axes) > 1 else ""
        axis = _guess_time_axis(program, shape, axes)
    steps = shape[axis] // stride
    if hop > steps:
        raise UsageError(
            f"--stream {hop}: the window has only {steps:,} steps of time (axis {axis} of "
            f"{subject}). The hop is counted in these steps, which are frames if the model takes "
            f"features. Give a hop of at most {steps}{axis_hint}"
        )
    # Plan the stream, and compare the multiply-accumulates of a hop with those of a window.
    chosen_window = window(axis, hop)
    plan = StreamPlan(program, chosen_window, inputs)
    window_macs = [macs_of(step.layer) for step in program.steps]
    hop_macs = [
        macs_of(plan.cuts[n][0]) if n in plan.cuts else macs for n, macs in enumerate(window_macs)
    ]
    share = sum(hop_macs) / sum(window_macs) if any(window_macs) else 1.0
    notes = [
        f"the module takes {hop:,} of the window's {steps:,} steps of time (axis {axis} of "
        f"{subject}{axis_hint})"
    ]
    if hop < steps:
        chosen_axis = axis
        window_in_steps = chosen_window.model_copy(update={"length": steps, "hop": hop})
        notes += _streaming_obstacle_notes(
            program,
            plan,
            window_in_steps,
            lambda step: StreamPlan(program, window(chosen_axis, step), inputs),
        )
    return Analysis(chosen_window, share, tuple(notes))


def macs_per_hop_note(summary: ModelSummary) -> tuple[str, ...]:
    """Return a note for the user on the share of a window's MACs that a streaming module computes.

    It is not a note on the model, because other compilers compute the whole window in each hop.
    """
    if summary.stream is None or summary.stream.macs >= summary.macs:
        return ()
    return (
        f"a hop computes {summary.stream.macs / summary.macs:.0%} of the multiplications of a "
        "whole window",
    )


def _features_per_flat_frame(spec: TensorSpec, request: StreamRequest, about: str) -> int:
    """Return the number of features in a frame if all frames lie in one flat row, or else 1.

    Raises:
        UsageError: the features of a frame are not next to each other in that row.
    """
    frame = request.frame or 1
    if frame in (1, spec.size) or spec.size % frame or spec.size != max(spec.shape):
        return 1
    if request.layout == "bands-first":
        raise UsageError(
            f"features: {about} is flat and bands-first, so the values of one frame lie apart, "
            "and --stream cannot shift them. Export the model with an input of bands × frames, "
            "and flatten that inside it"
        )
    return frame


def _frame_axes(spec: TensorSpec, request: StreamRequest, about: str, stride: int) -> Sequence[int]:
    """Return the input axes whose length equals the number of feature frames, times `stride`.

    Raises:
        UsageError: there is none, or the user has named another.
    """
    frames = f"frames of {request.frame} features"
    length = spec.size * stride / (request.frame or 1)
    axes = [axis for axis, size in enumerate(spec.shape) if size == length]
    if not axes:
        raise UsageError(
            f"features: no axis of {about} counts {frames}, as --stream needs. "
            "Check the features' frames against the model's input"
        )
    if request.axis not in (None, *axes):
        raise UsageError(
            f"features: axis {request.axis} of {about} does not count {frames}: "
            "leave --time-axis out"
        )
    is_square = len(axes) > 1 and length == request.frame != 1
    if is_square and request.layout is None and request.axis is None:
        raise ask_for_layout(about)
    if request.layout is None or spec.size == request.frame:
        return axes
    return axes[:1] if request.layout == "frames-first" else axes[-1:]


def _guess_time_axis(program: Program, shape: Sequence[int], axes: Sequence[int]) -> int:
    """Guess which of `axes` is time: by the length of recurrent layers, or else by the layout.

    An image whose channels come last has time first. Otherwise time is usually the longer side.
    """
    recurrent = {getattr(step.layer, "steps", None) for step in program.steps}
    axes = [axis for axis in axes if shape[axis] in recurrent] or axes
    channels_last = len(shape) == 4 and axes[-1] < 3
    return axes[0] if channels_last else max(axes, key=lambda axis: shape[axis])


def _suggest_hop_sizes(window: Window, planned: Callable[[int], StreamPlan]) -> list[int]:
    """Suggest the nearest smaller and larger hop sizes that every layer's stride divides."""
    # `planned` gives the plan for a hop. A blocked layer's `factor` is by how much the hop must
    # grow for its stride to divide it.
    smallest_hop = 1
    while smallest_hop < window.length:
        blocked = planned(smallest_hop).blocked.values()
        factor = max((blockage.factor for blockage in blocked), default=1)
        if factor == 1:
            below = window.hop // smallest_hop * smallest_hop
            near = (below, below + smallest_hop)
            return [hop for hop in near if 0 < hop < window.length and hop != window.hop]
        smallest_hop *= factor
    return []


def _streaming_obstacle_notes(
    program: Program, plan: StreamPlan, window: Window, planned: Callable[[int], StreamPlan]
) -> list[str]:
    """Return a note that names the first layer that cannot stream, and says why.

    A layer that only padding or a stride blocks is preferred, since the user can change those.
    """
    order = sorted(plan.blocked, key=lambda n: (not plan.blocked[n].obstacle.is_window_mismatch, n))
    if not order:
        return []
    blocked = plan.blocked[order[0]]
    reason = blocked.obstacle.value
    if blocked.obstacle is Obstacle.STRIDE:
        hops = " or ".join(f"{hop:,}" for hop in _suggest_hop_sizes(window, planned))
        divided = f"it divides {window.hop * blocked.factor:,}"
        reason += f" ({f'a hop of {hops} suits all strides' if hops else divided})"
    start = (
        "streaming ends"
        if any(map(plan.saves_work, plan.cuts))
        else "no layer streams: streaming is blocked"
    )
    origin = ascii(program.steps[order[0]].origin)[1:-1][:_MAX_NAME_CHARS]
    return [f"{start} at {origin}: {reason}; from there on, each hop computes the whole window"]
