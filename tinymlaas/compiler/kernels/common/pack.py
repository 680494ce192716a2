"""Chooses the sizes of blocks and loops, and repeats a kernel for each image of a batch."""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.code import Body, body_of


def round_up(value: int, step: int) -> int:
    """Round `value` up to a multiple of `step`."""
    return -(-value // step) * step


def batch_loop(batch: int, in_size: int, out_size: int, call: str) -> Body:
    """Return a C body that runs `call` once for each image of a batch.

    `call` is a format string with placeholders for the input and the output pointer.
    """
    if batch == 1:
        return body_of([call.format("in", "out")])
    image_call = call.format(f"in + i0 * {in_size}", f"out + i0 * {out_size}")
    return body_of([f"for (int32_t i0 = 0; i0 < {batch}; i0++) {{", f"  {image_call}", "}"])


def channel_blocks(channels: int) -> dict[int, str]:
    """Return C expressions for how many channels are computed by fours, and how many singly."""
    # The keys are the sizes of the blocks, and ``channels`` is a variable of the C kernel.
    if channels % 4 and channels > 4:
        return {4: "channels & ~3", 1: "channels & 3"}
    return {1 if channels % 4 else 4: "channels"}


def copy_unroll_factor(width: int) -> int:
    """Return the number of elements that the loop which copies a row handles at a time."""
    # The largest divisor up to 12, so that no element is left over.
    return max(n for n in range(1, 13) if width % n == 0)


def unroll_factor(steps: int, max_factor: int) -> int:
    """Return the smallest unroll factor that covers `steps` in as few turns as `max_factor`."""
    # Both divisions round up. The inner one counts the turns of the loop.
    return -(-steps // -(-steps // max_factor))
