"""Writes the kernel of the trees in an updatable module, which can later take retrained trees.

The trees are one array of words, in which a branch is a threshold and a link. The link holds the
numbers of the feature and of both children; `packers.trees` has the details. The *capacity* is the
bytes reserved for that array. A *vote* is the weight that a leaf adds to one of the output scores.
"""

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
    "class that close to the best may win. To keep the votes exact, give --option specialise=off"
)


def kernel(layer: TreesLayer, prefix: str, context: KernelContext) -> KernelCode:
    """Return a tree ensemble's kernel, whose C depends on the capacity but not on the trees."""
    ensemble = layer.ensemble
    has_several_scores = layer.ensemble.columns > 1
    # Votes may be rounded to 16 bits only for a classifier (`labelled`) with several scores, and
    # not for the objective flash (`tiled` is then off). Nor are they rounded if the ensemble treats
    # a missing vote differently from a vote of 0 (`counts_absence`).
    rounds = (
        context.traits.rounds_votes
        and context.traits.tiled
        and layer.labelled
        and has_several_scores
    )
    rounds &= not ensemble.counts_absence

    def count_keys(capacity: int) -> int:
        # A feature has one key if all branches send NaN the same way, and otherwise two.
        return layer.features * min(2, capacity // (_BYTES_PER_KEY * layer.features))

    def parameters(capacity: int) -> dict[str, object]:
        form = {"soft_float": context.traits.soft_float, "rounds": rounds}
        return {"scores": trees.describe_scores(ensemble), "key_room": count_keys(capacity), **form}

    stored = pack_with_capacity(
        prefix=prefix,
        packer=trees.pack_trees,
        layer=layer,
        capacity=context.switches.capacity,
        key="trees",
        context=context,
        parameters=parameters,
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
        # Whether a leaf may be a whole row, with a weight for every score.
        has_rows=ensemble.columns <= MAX_ROW,
        in_integers=adds_in_integers(ensemble, context.traits),
        feature_bits=feature_bits,
        child_bits=child_bits,
        together=_TOGETHER,
        # The names of the numbers that describe the stored trees, such as their count.
        FACTS=trees.FACTS,
        LeafForm=trees.LeafForm,
        WIDE_CHILD_BITS=trees.WIDE_CHILD_BITS,
    )
    return KernelCode(
        prefix,
        body,
        # A branch's two words are loaded together, so the trees are aligned for such pairs.
        tuple(replace(array, paired=array.name.endswith("_trees")) for array in stored.constants),
        # Each key is an int32.
        scratch_bytes=4 * count_keys(stored.capacity),
        # A classifier outputs its class as an int64.
        alignment=8 if layer.labelled else 4,
        library=("nn_tree_block.h",),
        code_bytes=_CODE_BYTES + has_several_scores * _MORE_BYTES,
        notes=(stored.note, *[_ROUNDED] * rounds),
    )
