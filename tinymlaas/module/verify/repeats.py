"""Checks that a module is deterministic, and reads no uninitialised memory.

After all samples, a few of them run again: after other inferences, after a reset, and in an arena
full of other garbage. Each must give the same bits as before. The arena is the module's working
memory. An *order* is the command that the test harness gets before a sample; 0 means none.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.module.verify.harness_streams import FILL, RESET, Array, HarnessOutput
from tinymlaas.module.verify.run_job import RunFailed

FIRST = 5
"""Only this many first samples are repeated, and measured for instructions and stack."""
_BUG = "this is a bug in the compiler, not in the model. Please report it"
_UNWRITTEN = "it reads memory that nothing wrote"
# What the arena is filled with: a key is the byte to repeat, or the seed of random bytes.
# The first fill, 0xA5, is -3e-16 as a float: as good as zero. A maximum or a ReLU may drop a NaN,
# and a saturating integer hides nothing but another extreme, so no one kind of garbage is enough.
_GARBAGE = {
    0xACE1: "random bytes",
    0xFF: "NaNs (bytes 0xFF)",
    0x7F: "huge numbers (bytes 0x7F)",
}
GARBAGE_ORDERS = tuple(FILL | garbage for garbage in _GARBAGE)
"""The orders that fill the arena with each kind of garbage."""


@dataclass(frozen=True)
class Repeat:
    """A re-run of one `sample` after the harness command `order`, to check determinism.

    `fault` explains what a different output would mean.
    """

    sample: int
    order: int
    fault: str


def plan(samples: int, *, stateful: bool, sequence: bool, brief: bool) -> tuple[Repeat, ...]:
    """Plan which samples to re-run, after resets and arena fills, to check determinism.

    A `brief` plan, for a slow simulator, has one kind of garbage and sequences of two samples.
    In a `sequence`, the state is kept from one sample to the next.
    """
    repeated_count = min(samples, 2 if brief else FIRST)
    if repeated_count == 0:
        return ()
    # With state, a sample gives the same only after the same predecessors. What a reset or init
    # has left behind may take some inferences to reach an output.
    keeps_state = stateful and sequence
    if stateful:
        fault = "after a reset: the reset does not restore its state, or " + _UNWRITTEN
        repeats = _make_repeat_sequence(range(repeated_count if keeps_state else 1), RESET, fault)
    else:
        fault = f"after other inferences: {_UNWRITTEN}, or keeps state without saying so"
        repeats = _make_repeat_sequence([0], 0, fault)
    for turn, garbage in enumerate(list(_GARBAGE)[: 1 if brief else None]):
        fault = f"in an arena that held {_GARBAGE[garbage]} before init: {_UNWRITTEN}"
        # A module that keeps its state repeats samples from its start. Any other takes a different
        # one each turn.
        numbers = (
            range(repeated_count if turn == 0 else 1)
            if keeps_state
            else [(2 - turn) % repeated_count]
        )
        repeats += _make_repeat_sequence(numbers, FILL | garbage, fault)
    return tuple(repeats)


def plan_fills(samples: int) -> list[int]:
    """Return orders that put garbage before the last samples, for a run that repeats none.

    A module without state that reads this garbage then differs from its reference.
    """
    fills = GARBAGE_ORDERS[: max(samples - 1, 0)]
    return [*[0] * (samples - len(fills)), *fills]


def _make_repeat_sequence(numbers: Sequence[int], order: int, fault: str) -> list[Repeat]:
    """Return repeats of the samples `numbers`, of which only the first gets the `order`."""
    return [
        Repeat(number, 0 if position else order, fault) for position, number in enumerate(numbers)
    ]


def check_memory(
    answer: HarnessOutput, tensors: Sequence[ArenaTensor], arena_bytes: int, machine: str
) -> None:
    """Check that the module has kept within its arena, and has its `tensors` at their offsets.

    So writing an input changes an output only where the manifest shows that they overlap.

    Raises:
        RunFailed: it has not.
    """
    for tensor, offset in zip(tensors, answer.offsets, strict=True):
        if offset != tensor.offset:
            raise RunFailed(
                f"on {machine} the module has {tensor.spec.name} at offset {offset:,} of its "
                f"arena, its manifest says {tensor.offset:,}; {_BUG}"
            )
    # For each sample, `trespasses` has the offset of a write beside the arena, or 0.
    if offset := next(filter(None, answer.trespasses), 0):
        raise RunFailed(
            f"on {machine} the module writes outside its arena of {arena_bytes:,} bytes, at "
            f"offset {offset:,}; {_BUG}"
        )


def check_repeats(
    outputs: Sequence[Sequence[Array]],
    repeats: Sequence[Repeat],
    tensors: Sequence[ArenaTensor],
    machine: str,
) -> None:
    """Check that re-running samples gave bit-identical outputs; the re-runs come last.

    Raises:
        RunFailed: a bit differs.
    """
    for repeat, again in zip(repeats, outputs[len(outputs) - len(repeats) :], strict=True):
        for tensor, original, other in zip(tensors, outputs[repeat.sample], again, strict=True):
            if original.tobytes() != other.tobytes():
                raise RunFailed(
                    f"on {machine} the module gives a different {tensor.spec.name} for the same "
                    f"sample {repeat.fault}; {_BUG}"
                )
