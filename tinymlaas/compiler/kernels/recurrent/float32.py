"""Writes the kernels of float32 LSTM and GRU layers.

All float products of a layer go through one function, so that its loop fits a small cache of code.
Rows of zeros fill its last block.

A matrix is *rounded* if its weights are int8 and its inputs are rounded to 16 bits; it then has a
product function of its own. The *curves* are the gates' activations, logistic and tanh.

`traits.scalar_arm` is a Cortex-M with an FPU but without vectors of floats. A *block* is the
`width` rows of a matrix that are computed together.
"""

from __future__ import annotations

from functools import partial

from tinymlaas.compiler.kernels.common import curves
from tinymlaas.compiler.kernels.common.code import KernelCode, Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.core_traits import CoreTraits
from tinymlaas.compiler.kernels.common.flushing import FLUSH_LIBRARY, write_flush
from tinymlaas.compiler.kernels.common.pack import round_up, unroll_factor
from tinymlaas.compiler.kernels.common.templates import render_body, render_shared
from tinymlaas.compiler.kernels.common.updatable import unmasked
from tinymlaas.compiler.kernels.int8_weights.product import tiled_arrays, write_product
from tinymlaas.compiler.kernels.product.float32 import (
    MAX_XTENSA_SUMS,
    Matmul,
    as_float16,
    choose_tile,
    fit_xtensa_registers,
    snippets_of,
    split_channels,
    weight_arrays,
)
from tinymlaas.compiler.layers.float32 import RecurrentF32Layer
from tinymlaas.compiler.packers import compact
from tinymlaas.compiler.packers.float32 import count_first_rows, gate_matrices, pack_recurrent
from tinymlaas.compiler.packers.int8_weights import is_rounded, pack_rounded_recurrent

# The most sums that stay in registers: as single floats, and as Helium vectors.
_MAX_ACCUMULATORS = 12
_MAX_VECTORS = 6
_MAX_ARM_ACCUMULATORS = 24  # beside these, Arm's FPU has registers for a few weights at a time
_XTENSA_LANES = 4
_EXPONENTIALS = "nn_exponentials"
_CURVES = ("logistic", "tanh")


def recurrent_f32(layer: RecurrentF32Layer, prefix: str, context: KernelContext) -> KernelCode:
    """Return an LSTM or GRU as a loop over time. Scratch holds the sums of the gates."""
    layer = unmasked(layer)
    # The recurrent weights have a row for each gate of each unit, and `size` is the number of
    # units. `first_rows` of them can be multiplied before any gate is known.
    rows, size = layer.weights[1].shape
    first_rows = count_first_rows(layer)
    # Choose a product for each matrix. If an LSTM's two are joined, none is named "input".
    matrices = gate_matrices(layer, joined=context.traits.scalar_arm)
    rounded = {
        name: write_product(context.traits, weights.shape, layer.steps * layer.batch)
        for name, (weights, _) in matrices.items()
        if is_rounded(layer, name)
    }
    shapes = [x.shape for name, (x, _) in matrices.items() if name not in rounded and x.size]
    stores_float16 = not (
        context.traits.tiled or context.updatable or rounded
    ) and compact.fits_float16(*layer.weights)
    width, product = _choose_matvec(context.traits, shapes, stores_float16) if shapes else (1, None)
    packer_options = {"block": width, "joined": context.traits.scalar_arm}
    if rounded:
        arrays = tiled_arrays(prefix, pack_rounded_recurrent, layer, context, **packer_options)
    else:
        arrays = weight_arrays(prefix, pack_recurrent, layer, context, **packer_options)
    # The products with the input were computed before the loop, so their weights are not needed.
    if layer.takes_products:
        arrays = tuple(array for array in arrays if not array.name.startswith(f"{prefix}_input_"))
    constants = [
        as_float16(array) if stores_float16 and array.name.endswith("_weights") else array
        for array in arrays
    ]
    # Scratch has the gates' sums, and then a buffer for the product with the hidden state. Offsets
    # and sizes are in floats.
    state_sums_offset = rows
    state_sums_size = round_up(first_rows, width)
    if layer.kind == "lstm" and ("input" not in matrices or "gates" in rounded):
        state_sums_size = 0  # the state's product goes straight into the gates' sums
    if context.traits.scalar_arm:
        lanes = _count_arm_lanes(context.traits)
        state_sums_size = max(state_sums_size, round_up(size, lanes))
        if layer.peepholes is not None:
            # The input and forget gates are written `lanes` floats at a time. The second scratch
            # buffer, at `state_sums_offset`, must lie beyond the last of these writes.
            state_sums_offset = max(rows, size + round_up(2 * size, lanes))
    functions = _write_activations(layer, context.traits, is_any_rounded=bool(rounded))
    if product is not None:
        functions["product"] = product
    # `joined` is the offset behind the sums. A joined matrix has its input and state side by side
    # there.
    floats = joined = max(state_sums_offset + state_sums_size, round_up(rows, width))
    if "input" not in matrices:
        floats += matrices["gates"][0].shape[1]
    facts = {
        "first": first_rows,
        "width": width,
        "joined": joined,
        "paired": context.traits.dual_issue,
        "back_at": state_sums_offset,
    }
    scratch_bytes = 4 * floats
    snippets = tuple(functions.values())
    if rounded:
        # The rounded products' own scratch comes last.
        facts["product_scratch"] = round_up(scratch_bytes, 16)
        scratch_bytes = facts["product_scratch"] + max(x.scratch_bytes for x in rounded.values())
        snippets += tuple(
            dict.fromkeys(
                x for rounded_product in rounded.values() for x in rounded_product.snippets
            )
        )
    names = {"exponentials": ""} | {role: snippet.name for role, snippet in functions.items()}
    library = (
        *curves.activation_headers(helium=context.traits.helium),
        *context.traits.library_headers,
    )
    if context.switches.flushes_states:
        library += (FLUSH_LIBRARY,)
    return KernelCode(
        prefix,
        render_body(
            "recurrent/recurrent_f32.c.j2",
            name=prefix,
            layer=layer,
            rounded=rounded,
            flush=write_flush if context.switches.flushes_states else None,
            **facts,
            **names,
        ),
        tuple(constants),
        scratch_bytes=scratch_bytes,
        snippets=snippets,
        library=(*library, compact.HALF_LIBRARY) if stores_float16 else library,
    )


def _count_arm_lanes(traits: CoreTraits) -> int:
    """Return how many exponentials a Cortex-M without vectors computes at a time."""
    return 4 if traits.dual_issue else 2


def _write_activations(
    layer: RecurrentF32Layer, traits: CoreTraits, *, is_any_rounded: bool
) -> dict[str, Snippet]:
    """Return the C functions of the gates' activations for the core, by their role."""
    if traits.scalar_arm:
        exponentials = render_shared(
            "recurrent/exponentials_f32.c.j2",
            _EXPONENTIALS,
            lanes=_count_arm_lanes(traits),
            assembly=traits.multiply_add,
        )
        return {"exponentials": exponentials}
    if traits.helium and is_any_rounded and _suits_vector_cell(layer):
        return {"whole_cell": render_shared("recurrent/lstm_cell_mve_f32.c.j2", "nn_lstm_cell4")}
    units = layer.weights[1].shape[1]
    if traits.xtensa_fpu and traits.for_speed and units >= _XTENSA_LANES:
        return _write_xtensa_curves()
    return {curve: curves.curve_snippet(curve, helium=traits.helium) for curve in _CURVES}


def _write_xtensa_curves() -> dict[str, Snippet]:
    """Return the gates' functions for Xtensa, each after the plain one for its last elements."""
    functions = {}
    for kind in _CURVES:
        plain = curves.curve_snippet(kind, helium=False)
        functions[f"plain_{kind}"] = plain
        functions[kind] = render_shared(
            "recurrent/curves_xtensa.c.j2", f"{plain.name}_xtensa", kind=kind, plain=plain.name
        )
    return functions


def _suits_vector_cell(layer: RecurrentF32Layer) -> bool:
    """Return whether the layer is an LSTM without peepholes whose units fill whole vectors."""
    return layer.kind == "lstm" and layer.peepholes is None and layer.weights[1].shape[1] % 4 == 0


def _choose_matvec(
    traits: CoreTraits, shapes: list[tuple[int, ...]], half: bool
) -> tuple[int, Snippet]:
    """Return the rows in a block and the C matrix-vector product for matrices of `shapes`.

    With `half`, the weights are float16. ``Matmul(1, width, 1, 0)`` is a tile of one pixel by
    `width` rows, whose loop takes one input in each turn and leaves none over.
    """
    rows = shapes[0][0]
    if traits.xtensa_fpu:
        width = min(range(1, MAX_XTENSA_SUMS + 1), key=partial(_estimate_matvec_cost, shapes))
        tile = fit_xtensa_registers(Matmul(1, width, 1, 0), traits, in_order=False)
        return width, snippets_of(split_channels(tile, width), traits)[0]
    if not traits.vfp:
        width = unroll_factor(rows, choose_tile(traits, 1, 1).channels)
        return width, snippets_of(split_channels(Matmul(1, width, 1, 0, half=half), width), traits)[
            0
        ]
    if traits.scalar_arm:
        width = min(range(1, _MAX_ARM_ACCUMULATORS + 1), key=partial(_estimate_matvec_cost, shapes))
        # Of the FPU's 32 registers, the input and two products take three.
        weights_per_load = min(width, (29 - width) // 2 * 2)
    else:
        lanes, max_registers = (4, _MAX_VECTORS) if traits.helium else (1, _MAX_ACCUMULATORS)
        width = weights_per_load = lanes * unroll_factor(-(-rows // lanes), max_registers)
    # On a dual-issue core the input load is a larger share of an iteration, so unroll by two.
    paired = traits.scalar_arm and traits.dual_issue and all(taps % 2 == 0 for _, taps in shapes)
    values = {"count": width, "together": weights_per_load, "unroll": 1 + paired, "traits": traits}
    name = f"nn_gates_{width}x2" if paired else f"nn_gates_{width}"
    return width, render_shared("recurrent/gates_f32.c.j2", name, **values)


def _estimate_matvec_cost(shapes: list[tuple[int, ...]], width: int) -> int:
    """Estimate the cost of a recurrent layer's matrix products in blocks of `width` rows.

    The overhead of one loop iteration is counted as two more rows.
    """
    return sum(-(-rows // width) * (width + 2) * taps for rows, taps in shapes)
