"""FULLY_CONNECTED: four output channels share each load of the input."""

from __future__ import annotations

from dataclasses import replace
from math import gcd

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.draft import KernelBuilder, partial_vector_suffix
from tinymlaas.compiler.kernels.common.isa import Family
from tinymlaas.compiler.kernels.common.pack import batch_loop, channel_blocks
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.kernels.product import plain
from tinymlaas.compiler.packers.layouts import pad_taps


def kernel(draft: KernelBuilder, batch: int) -> KernelCode:
    """Return the specialised int8 dense kernel for `batch` input rows, for the
    core's instructions.
    """
    if draft.isa.family is Family.MVE:
        return _helium_kernel(replace(draft, family=Family.MVE), batch)
    if draft.isa.family is Family.DSP:
        return _dsp_kernel(draft, batch)
    # One row at a time, read from the input tensor itself (no step), and written to ``out``.
    product, call = plain.scalar_matmul(draft, 1, None, "out")
    source = render_body("dense/dense_rows_s8.c.j2", draft=draft, batch=batch, call=call, padded=0)
    return draft.code(source, [product], plain.choose_layout(draft))


def _dsp_kernel(draft: KernelBuilder, batch: int) -> KernelCode:
    """Return the int8 dense kernel for Arm's DSP instructions; scratch only pads the input row.

    There is only one column, so expanding it in advance would save nothing. The weights of four
    channels are stored side by side, four taps each, for one load-multiple.
    """
    folded = draft.folded
    uniform = draft.folded.uniform
    weights = pad_taps(folded.weights, 4)
    channels, taps = weights.shape
    # A row whose length is no multiple of four is copied to scratch, and padded there.
    scratch = taps if taps != folded.weights.shape[1] else 0
    unroll = gcd(taps // 4, 4)
    blocks = channel_blocks(channels)
    name = (
        f"tk_dense_{'_and_'.join(map(str, blocks))}_by_{4 * unroll}{'_uniform' if uniform else ''}"
    )
    product = draft.kernel(
        "dense/product_4x1_s8.c.j2", name, unroll=unroll, blocks=blocks.items(), uniform=uniform
    )
    call = (
        f"{product.name}({'row' if scratch else 'in'}, {draft.operands(uniform=uniform)}, "
        f"{taps // 4 // unroll}, {channels}, {draft.ending('out')});"
    )
    source = render_body(
        "dense/dense_rows_s8.c.j2", draft=draft, batch=batch, call=call, padded=scratch
    )
    # A uniform layer stores only biases, since its one scale is passed as arguments.
    layout = {"order": "runs", "run": 4, "params": "bias" if uniform else "rows"}
    return draft.code(source, [product], layout, scratch_bytes=scratch)


def _helium_kernel(draft: KernelBuilder, batch: int) -> KernelCode:
    """Return the int8 dense kernel for Helium, which reads each input row where it lies."""
    folded = draft.folded
    uniform = draft.folded.uniform
    channels, taps = folded.weights.shape
    name = f"tk_mve_dense_s8{partial_vector_suffix(taps)}{'_uniform' if uniform else ''}"
    product = draft.kernel("dense/mve_dense_s8.c.j2", name, taps=taps, uniform=uniform)
    operands = draft.operands(uniform=uniform) + ("" if uniform else f", {channels}")
    # `batch_loop` puts the pointers to a row and to its results in place of the two ``{}``.
    call = f"{product.name}({{}}, {operands}, {taps}, {channels}, {draft.ending('{}')});"
    source = batch_loop(batch, taps, channels, call)
    return draft.code(source, [product], {"params": "bias" if uniform else "columns"})
