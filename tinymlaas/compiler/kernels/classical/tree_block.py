"""Writes the kernel of the trees in an updatable module. See `packers.trees` for their form."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.classical.capacity import pack_with_capacity
from tinymlaas.compiler.kernels.classical.tree_table import adds_in_integers
from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.layers.classical import TreesLayer
from tinymlaas.compiler.packers import trees
from tinymlaas.compiler.packers.tree_leaves import MAX_ROW

# A key is a feature converted to an integer in advance, and kept in scratch. That pays only if at
# least two branches read it, so there is room for at most one key per this many bytes of trees.
_BYTES_PER_KEY = 48
_TOGETHER = 32  # trees whose leaves are found before their votes are added; each takes a pointer
# Estimates of the code size: for one score, and what several scores add to that.
_CODE_BYTES = 900
_MORE_BYTES = 900
_ROUNDED = (
    "a forest's votes may be rounded to 16 bits, so a probability is off by up to 2.5e-05, and a "
    "class that close to the best may win; --option specialise=off keeps them exact"
)


def kernel(layer: TreesLayer, prefix: str, context: KernelContext) -> KernelCode:
    """Return a tree ensemble's kernel, whose C depends on the capacity but not on the trees."""
    ensemble = layer.ensemble
    several = layer.ensemble.columns > 1
    rounds = context.traits.rounds_votes and context.traits.tiled and layer.labelled and several
    rounds &= not ensemble.counts_absence

    def count_keys(capacity: int) -> int:
        return layer.features * min(2, capacity // (_BYTES_PER_KEY * layer.features))

    def parameters(capacity: int) -> dict[str, object]:
        form = {"soft_float": context.traits.soft_float, "rounds": rounds}
        return {"scores": trees.describe_scores(ensemble), "key_room": count_keys(capacity), **form}

    stored = pack_with_capacity(
        prefix, trees.pack_trees, layer, context.switches.capacity, "trees", context, parameters
    )
    feature_bits, child_bits = trees.link_fields(layer.features)
    body = render_body(
        "classical/tree_block.c.j2",
        name=prefix,
        layer=layer,
        ensemble=ensemble,
        traits=context.traits,
        key_room=count_keys(stored.capacity),
        rounds=rounds,
        has_rows=ensemble.columns <= MAX_ROW,
        in_integers=adds_in_integers(ensemble, context.traits),
        feature_bits=feature_bits,
        child_bits=child_bits,
        together=_TOGETHER,
        FACTS=trees.FACTS,
        LeafForm=trees.LeafForm,
        WIDE_CHILD_BITS=trees.WIDE_CHILD_BITS,
    )
    return KernelCode(
        prefix,
        body,
        tuple(replace(array, paired=array.name.endswith("_trees")) for array in stored.constants),
        scratch_bytes=4 * count_keys(stored.capacity),
        alignment=8 if layer.labelled else 4,
        library=("nn_tree_block.h",),
        code_bytes=_CODE_BYTES + several * _MORE_BYTES,
        notes=(stored.note, *[_ROUNDED] * rounds),
    )
