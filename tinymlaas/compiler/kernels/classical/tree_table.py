"""Stores the trees as one table of branches, which a short C loop walks.

A branch is a threshold and a link. The threshold is an integer key that is ordered as the floats
are, so nothing is rounded and no FPU is needed. The link has 16, 32 or 64 bits: from the top, the
right child, the left child and the feature. A child that is not negative is a branch of the same
tree; otherwise its complement is a leaf (see `tree_leaves`).

If some branches send NaN left and others right, the feature is doubled, plus 1 if NaN goes left.
A branch that tests for membership in a set has all bits of the feature set. Its threshold is then
an offset into the array of sets, which holds the feature, the number of members, and their keys.

A *vote* is the weight that a leaf adds to one output column. `traits.small` is a core with 16-bit
pointers.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np

from tinymlaas.compiler.kernels.classical.tree_form import TreeCode, nan_directions
from tinymlaas.compiler.kernels.common.core_traits import CoreTraits
from tinymlaas.compiler.layers.classical import TreesLayer
from tinymlaas.compiler.packers.tree_leaves import (
    LeafCoding,
    choose_leaf_coding,
    has_ordinary_votes,
)
from tinymlaas.compiler.packers.trees import NANS_PER_SIGN, order_keys
from tinymlaas.models.arrays import Array
from tinymlaas.models.trees import Branch, Ensemble, Tree, VotingLeaf

_LINK_BITS = (16, 32, 64)
# Estimates of the code size: on most cores, and on those with 16-bit pointers.
_CODE_BYTES = 450
_SMALL_CODE_BYTES = 1300
# Converting a feature to its key beforehand costs as much as converting it at this many branches.
_VISITS_PER_KEY = 2


def build_ensemble_table(layer: TreesLayer, traits: CoreTraits) -> TreeCode:
    """Return the ensemble as a table, with the numbering of leaves that takes the least flash."""
    coding = choose_leaf_coding(layer, soft_float=traits.soft_float, rounds=traits.rounds_votes)
    trees = [_list_branches(tree) for tree in layer.ensemble.trees]
    tables = (_build_table(layer, traits, trees, coding, shared=shared) for shared in (True, False))
    return min(tables, key=lambda table: table.nbytes)


def _build_table(
    layer: TreesLayer,
    traits: CoreTraits,
    trees: Sequence[Sequence[Branch]],
    coding: LeafCoding,
    *,
    shared: bool,
) -> TreeCode:
    """Return the table. If leaves are not `shared` between trees, their numbers need fewer bits.

    `trees` has each tree's branches, and `coding` says how the votes of leaves are stored.
    """
    ensemble = layer.ensemble
    nan_sides = nan_directions(layer.ensemble)
    numbered, votes, counts = _number_leaves(trees, coding, shared=shared)
    has_sets = any(branch.members is not None for tree in trees for branch in tree)
    # With sets, the field needs one more value: all bits set.
    feature_bits = (layer.features * len(nan_sides) - 1 + has_sets).bit_length()
    # A child's field must hold the index of any branch or leaf, and a sign bit.
    max_nodes = max(
        *map(len, trees), *(1 + max(numbers.values()) for numbers in numbered[: len(counts)])
    )
    child_bits = 1 + (max_nodes - 1).bit_length()
    bits = next(width for width in _LINK_BITS if feature_bits + 2 * child_bits <= width)
    # With sets or negative thresholds, each key is moved by an offset that depends on the side to
    # which its branch sends NaN.
    offsets_keys = has_sets or any(branch.threshold < 0 for tree in trees for branch in tree)
    keys = list[int]()
    links = list[int]()
    sets = list[int]()
    # Encode each branch as its key and its link.
    for tree, leaves in zip(trees, numbered, strict=True):
        branch_indices = {branch: index for index, branch in enumerate(tree)}
        thresholds = order_keys(node.threshold + 0.0 for node in tree)  # 0 for both zeros
        for branch, key in zip(tree, thresholds, strict=True):
            feature = (
                2 * branch.feature + branch.missing_left if len(nan_sides) > 1 else branch.feature
            )
            offset = offsets_keys * (NANS_PER_SIGN if branch.missing_left else -NANS_PER_SIGN)
            keys.append(key + offset if branch.members is None else len(sets))
            if branch.members is not None:
                # The two zeros have different keys, so a member 0 is stored as both.
                zeros = (0.0, -0.0) if 0 in branch.members else ()
                members = order_keys((*filter(None, branch.members), *zeros))
                sets += (feature, len(members), *(member + offset for member in members))
                feature = (1 << feature_bits) - 1
            left, right = (
                (~leaves[child] if isinstance(child, VotingLeaf) else branch_indices[child])
                % (1 << child_bits)
                for child in (branch.left, branch.right)
            )
            # The children fill the link's top bits, and the feature its lowest.
            links.append((right << child_bits | left) << (bits - 2 * child_bits) | feature)
    columns = ensemble.tree_columns if coding.kind == "weight" and ensemble.columns > 1 else None
    # For each tree: its number of branches; its number of leaf entries, unless leaves are shared;
    # and its output column, if that is needed.
    tree_headers = np.array(
        [[*map(len, trees)], *([] if shared else [counts]), *filter(None, [columns])]
    )
    arrays = _branch_arrays(keys, links, bits) | {
        "trees": tree_headers.T.astype(np.min_scalar_type(tree_headers.max())),
        "votes": votes,
        **({"sets": np.array(sets, np.int32)} if sets else {}),
    }
    # An estimate of the branches that one inference visits, as if the trees were balanced.
    visits = sum(len(tree).bit_length() for tree in trees)
    # Features are converted to keys in advance, in scratch, only if enough branches read them.
    key_count = layer.features * len(nan_sides)
    key_count = 0 if traits.small or key_count * _VISITS_PER_KEY > visits else key_count
    values = {
        **{"link_bits": bits, "child_bits": child_bits, "feature_bits": feature_bits},
        **{
            "sides": nan_sides,
            "has_sets": has_sets,
            "key_count": key_count,
            "shared_leaves": shared,
        },
        "order": "nn_order" if offsets_keys else "nn_order_positive",
        "adds_in_integers": adds_in_integers(ensemble, traits) and has_ordinary_votes(ensemble),
        **{"coding": coding, "traits": traits, "arrays": arrays},
    }
    # A word for each key, and with rows of votes one for each tree.
    scratch = 4 * (key_count + (len(trees) if coding.kind == "row" else 0))
    code_bytes = _SMALL_CODE_BYTES if traits.small else _CODE_BYTES
    return TreeCode(
        "classical/tree_table.c.j2", values, arrays, scratch, code_bytes, coding.rounding_error
    )


def adds_in_integers(ensemble: Ensemble, traits: CoreTraits) -> bool:
    """Return whether nn_trees.h adds and averages ordinary votes faster than the C library."""
    return traits.soft_float and not (traits.small or ensemble.counts_absence)


def _list_branches(tree: Tree) -> list[Branch]:
    """Return a tree's distinct branches, each before its larger child. A lone leaf gets one."""
    if isinstance(tree, VotingLeaf):
        # A dummy test of feature 0, with the leaf on both sides. Its size and its depth are 1.
        return [
            Branch(
                feature=0,
                threshold=0.0,
                members=None,
                missing_left=False,
                left=tree,
                right=tree,
                size=1,
                depth=1,
            )
        ]
    branches = dict[Branch, None]()
    pending = list[Tree]([tree])
    while pending:
        if isinstance(node := pending.pop(), Branch) and node not in branches:
            branches[node] = None
            pending += sorted((node.left, node.right), key=lambda child: child.size)
    return list(branches)


def _number_leaves(
    trees: Sequence[Sequence[Branch]], coding: LeafCoding, *, shared: bool
) -> tuple[list[Mapping[VotingLeaf, int]], Array, list[int]]:
    """Return the numbers of each tree's leaves, all entries, and how many each numbering has."""
    groups = [[branch for tree in trees for branch in tree]] if shared else trees
    numbered = list[Mapping[VotingLeaf, int]]()
    entries = list[Sequence[float]]()
    counts = list[int]()
    for group in groups:
        numbers = dict[VotingLeaf, int]()
        start = len(entries)
        for child in (node for branch in group for node in (branch.left, branch.right)):
            if isinstance(child, VotingLeaf) and child not in numbers:
                numbers[child] = len(entries) - start
                entries += coding.entries[child]
        numbered.append(numbers)
        counts.append(len(entries) - start)
    return numbered * (len(trees) if shared else 1), np.array(entries, coding.dtype), counts


def _branch_arrays(keys: Sequence[int], links: Sequence[int], bits: int) -> dict[str, Array]:
    """Return the C arrays of the branches' keys and of their links, which have `bits` each."""
    thresholds = np.array(keys, np.int32)
    linked = np.array(links, f"u{bits // 8}")
    if bits == 32:  # side by side, they are one read of the flash
        return {"branches": np.stack([thresholds, linked.view(np.int32)], axis=1)}
    return {"branches": thresholds, "links": linked.view(f"i{bits // 8}")}
