"""The matrix product for cores without vectors: blocks of four output channels.

The weights of a block are stored tap by tap, four channels side by side. With `pixels` = 2 a weight
is loaded once for two pixels, which pays where there are enough registers. Channels that do not
fill a block follow as rows.

ARMv6-M loads a signed byte in two instructions, an unsigned one in one. So its weights are stored
as w + 128, and Σ w × x = Σ (w + 128) × x − 128 × Σ x. The last sum is computed once for each pixel.
Columns hold x + 128 for the same reason; the difference that this makes is part of the biases.

A *column* is the inputs of one pixel, in scratch.
"""

from __future__ import annotations

from tinymlaas.compiler.kernels.common.code import Snippet
from tinymlaas.compiler.kernels.common.draft import KernelBuilder
from tinymlaas.compiler.kernels.common.pack import channel_blocks


def choose_layout(draft: KernelBuilder, *, unsigned_input: bool = False) -> dict[str, object]:
    """Return the parameters with which `pack_compact` stores a layer for `scalar_matmul`."""
    return {
        "order": "runs",
        "params": "bias" if draft.folded.uniform else "rows",
        "unsigned_weights": not draft.isa.signed_loads,
        "unsigned_input": unsigned_input,
    }


def scalar_matmul(
    draft: KernelBuilder, pixels: int, step: int | None, to: str
) -> tuple[Snippet, str]:
    """Return the scalar int8 matrix product for a tile of `pixels`, and the C statement calling it.

    It reads columns in scratch that are `step` bytes apart; without a step, the tensor itself.

    `to` is the C pointer to the results.
    """
    (channels, taps) = draft.folded.weights.shape
    uniform = draft.folded.uniform
    unsigned = not draft.isa.signed_loads
    x_type = "uint8_t" if unsigned and step else "int8_t"
    unroll = 4 if pixels == 1 else 2  # taps in a turn of the main loop
    if unsigned:
        unroll = 8 if taps % 8 == 0 or taps >= 32 else 4
    # Maps each size of block, 4 or 1, to the C expression for the channels that are computed so.
    blocks = channel_blocks(channels)
    tail = taps % unroll != 0
    name = (
        f"tk_product_{'_and_'.join(f'{n}x{pixels}' for n in blocks)}_by_{unroll}"
        f"{'_and_1' if tail else ''}{'_uniform' if uniform else ''}"
        f"_{'s8' if x_type == 'int8_t' else 'u8'}"
    )
    loops = {"pixels": pixels, "blocks": blocks.items(), "unroll": unroll, "tail": tail}
    kernel = draft.kernel(
        "product/product_plain_s8.c.j2",
        name,
        X=x_type,
        unsigned_weights=unsigned,
        uniform=uniform,
        **loops,
    )
    source = f"(const {x_type} *)scratch{f', {step}' if pixels > 1 else ''}" if step else "in"
    operands = draft.operands(uniform=uniform)
    return kernel, f"{kernel.name}({source}, {operands}, {taps}, {channels}, {draft.ending(to)});"
