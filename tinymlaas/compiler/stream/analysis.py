"""Finds a model's axis of time, and tells the user which of its layers stream."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from tinymlaas.compiler.emit.layer_list import macs_of
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.stream.sliding import Plan
from tinymlaas.compiler.stream.timeline import Obstacle
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.stream import Window
from tinymlaas.contract.tensors import DType, TensorSpec

_LONGEST_NAME = 60


@dataclass(frozen=True)
class Analysis:
    """The `window`, the `share` of the model's products that a hop computes, and `notes`."""

    window: Window
    share: float
    notes: tuple[str, ...]


def analysed(
    program: Program, inputs: Sequence[TensorSpec], free: Sequence[int], hop: int, axis: int | None
) -> Analysis:
    """Slide a window over those of the `free` inputs that are as long in time as the largest.

    Raises:
        UsageError: there is no such axis, or it is shorter than `hop`.
    """
    if not free:
        raise UsageError("--stream: the model has no input")
    main = max((inputs[at] for at in free), key=lambda spec: spec.size)
    shape, name = main.shape, ascii(main.name)[:_LONGEST_NAME]
    about = f"input {name} ({'×'.join(map(str, shape)) or 'scalar'})"
    if not shape or (axis or 0) >= len(shape):
        raise UsageError(f"--stream: {about} has no axis {axis or 0} for time; they count from 0")
    if main.dtype.itemsize > 1 and main.quantization and main.quantization.zero_point:
        raise UsageError(f"--stream: {about} is {DType.INT16} with a zero point other than 0")

    def window(along: int, step: int) -> Window:
        same = [at for at in free if len(inputs[at].shape) == len(shape)]
        same = [at for at in same if inputs[at].shape[along] == shape[along]]
        return Window(inputs=tuple(same), axis=along, length=shape[along], hop=step)

    def slid_along(along: int) -> bool:
        plan = Plan(program, window(along, 1), inputs)
        return plan.windowed or any(b.obstacle.of_windows for b in plan.blocked.values())

    doubt = ""
    if axis is None:
        axes = [along for along, size in enumerate(shape) if size > 1] or [len(shape) - 1]
        axes = [along for along in axes if slid_along(along)] or axes
        doubt = "; --time-axis names another" * (len(axes) > 1)
        axis = _likeliest(program, shape, axes)
    if hop > shape[axis]:
        raise UsageError(
            f"--stream {hop}: the window has only {shape[axis]:,} steps of time (axis {axis} of "
            f"{about}); a hop counts these steps, so frames if the model takes features{doubt}"
        )
    found = window(axis, hop)
    plan = Plan(program, found, inputs)
    whole = [macs_of(step.layer) for step in program.steps]
    part = [macs_of(plan.cuts[n][0]) if n in plan.cuts else macs for n, macs in enumerate(whole)]
    share = sum(part) / sum(whole) if any(whole) else 1.0
    notes = [
        f"the module takes {hop:,} of the window's {shape[axis]:,} steps of time (axis {axis} of "
        f"{about}{doubt}), and a hop computes {share:.0%} of a window's products"
    ]
    if hop < shape[axis]:
        notes += _obstacles(program, plan, hop)
    return Analysis(found, share, tuple(notes))


def _likeliest(program: Program, shape: Sequence[int], axes: Sequence[int]) -> int:
    """Choose among `axes` by what recurrent layers step through, else by how inputs are laid out.

    An image whose channels come last has time first. Otherwise time is usually the longer side.
    """
    recurrent = {getattr(step.layer, "steps", None) for step in program.steps}
    axes = [axis for axis in axes if shape[axis] in recurrent] or axes
    channels_last = len(shape) == 4 and axes[-1] < 3
    return axes[0] if channels_last else max(axes, key=lambda axis: shape[axis])


def _obstacles(program: Program, plan: Plan, hop: int) -> list[str]:
    """Name the first layer that does not stream; one that another model or hop would spare wins."""
    order = sorted(plan.blocked, key=lambda n: (not plan.blocked[n].obstacle.of_windows, n))
    if not order:
        return []
    blocked = plan.blocked[order[0]]
    why = blocked.obstacle.value
    if blocked.obstacle is Obstacle.STRIDE:
        why += f" (it divides {hop * blocked.factor:,})"
    start = "streaming ends" if any(map(plan.saves, plan.cuts)) else "no layer streams: it ends"
    origin = ascii(program.steps[order[0]].origin)[1:-1][:_LONGEST_NAME]
    return [f"{start} at {origin}: {why}; from there on, each hop computes the whole window"]
