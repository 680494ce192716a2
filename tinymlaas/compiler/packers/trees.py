"""Stores a tree ensemble in a fixed room, so that one kernel evaluates any ensemble that fits.

The trees follow each other in an array of words. A tree's *origin* has the distance in words to the
next one, and the score that a tree of single weights adds to. Its leaves (see `tree_leaves`) lie
before the origin and its branches behind it, so a child is a branch if positive, else a leaf.

A branch is a threshold and a link: from the top, the right child, the left child and the feature.
If children need more bits than that leaves, all branches are *wide*: the feature has a third word.
Thresholds are integer keys that are ordered as the floats are. A set becomes a search by them.

A large ensemble converts each feature to its key beforehand, as ``nn_order`` does: once if all
branches send NaN the same way, else twice. In a small one, the feature's top bit is the way of NaN.

A *vote* is the weight that a leaf adds to a score, and a *column* the index of a score.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from itertools import pairwise

import numpy as np

from tinymlaas.compiler.layers.classical import TreesLayer
from tinymlaas.compiler.packers.capacity import fill_capacity
from tinymlaas.compiler.packers.registry import CannotPack, packer
from tinymlaas.compiler.packers.tree_leaves import (
    LeafCoding,
    choose_leaf_coding,
    code_as_lists,
    has_ordinary_votes,
    to_bits,
)
from tinymlaas.models.arrays import Array
from tinymlaas.models.trees import Branch, Ensemble, Tree, VotingLeaf

FACTS = (
    *("trees", "leaves", "leaf_words", "wide", "keys", "nan_offset"),
    *(
        "factor",
        "total",
        "ordinary_votes",
        "divisor",
        "shift",
        "has_base",
        "never_negative",
        "first",
    ),
)
"""The names of the numbers in the array ``facts``; ``tree_block.c.j2`` shows what they mean."""
# The float32 bit patterns of each sign that are NaN. Adding or subtracting this wraps their keys
# around, so that all NaNs sort below or above all numbers.
NANS_PER_SIGN = 0x7FFFFF
WIDE_CHILD_BITS = 16
# Converting a feature to its key beforehand costs as much as converting it at this many branches.
_VISITS_PER_KEY = 2
_LEAST_KEY = -0x7F800001  # of minus infinity
_MAX_AVERAGED_BITS = 12  # of the count that ``nn_average_votes`` takes


class LeafForm(IntEnum):
    """How a tree's leaves store their votes: as one weight, a list, or a row with every score.

    The votes in a list or a row may be rounded to integers. See `LeafCoding`.
    """

    WEIGHT = 0
    LIST = 1
    ROW = 2
    ROUNDED_LIST = 3
    ROUNDED_ROW = 4


@dataclass(frozen=True, eq=False)
class _Test:
    """A decision tree's branch, which goes left if the input `feature` is at most a threshold.

    `key` is that threshold, mapped to an integer by `order_keys`.
    """

    feature: int
    key: int
    missing_left: bool
    left: _Test | VotingLeaf
    right: _Test | VotingLeaf
    size: int = 1  # of the branch that it stands for


def link_fields(features: int) -> tuple[int, int]:
    """Return (bits for the feature, bits for each child) in a tree branch's 32-bit link word.

    `features` is the number of the model's inputs. For 8 of them, the result is (4, 14).
    """
    feature_bits = 1 + (features - 1).bit_length()
    return feature_bits, (32 - feature_bits) // 2


def describe_scores(ensemble: Ensemble) -> str:
    """Say in words how an ensemble combines its votes, such as "the sum of all votes".

    New trees suit an updatable module's kernel only if this text is the same.
    """
    words = f"the {ensemble.aggregate} of {'the given' if ensemble.counts_absence else 'all'} votes"
    if ensemble.decision:
        words += (
            f" for {ensemble.columns} of 2 classes, decided by score {ensemble.decision.column}"
        )
    return words


@packer("trees/1")
def pack_trees(
    layer: TreesLayer,
    *,
    capacity: int | None,
    scores: str,
    key_room: int,
    soft_float: bool,
    rounds: bool,
) -> dict[str, Array]:
    """Pack a tree ensemble into `capacity` bytes, or into as few as possible if that is None.

    The other arguments describe the kernel. `scores` says how it combines votes (see
    `describe_scores`). It has scratch for `key_room` features converted to integers. With `rounds`,
    it can add votes that are rounded to integers.

    Raises:
        CannotPack: the trees are too large, or combine their votes otherwise than `scores` says.
    """
    ensemble = layer.ensemble
    if describe_scores(ensemble) != scores:
        raise CannotPack(f"it takes {describe_scores(ensemble)}, and the module {scores}")
    trees = [_list_tests(tree, ensemble) for tree in ensemble.trees]
    coding = choose_leaf_coding(layer, soft_float=soft_float, rounds=rounds)
    wide = _count_child_bits(trees, coding) > link_fields(layer.features)[1]
    # Single weights for several scores are used only for sums with narrow branches.
    if coding.kind == "weight" and ensemble.columns > 1 and (wide or ensemble.aggregate != "sum"):
        coding = code_as_lists(ensemble)
        wide = _count_child_bits(trees, coding) > link_fields(layer.features)[1]
    if _count_child_bits(trees, coding) > WIDE_CHILD_BITS:
        raise CannotPack(
            f"a tree has over {(1 << WIDE_CHILD_BITS - 1) - 1:,} branches or votes",
            "train it with a smaller max_depth, or compile it without --updatable",
        )
    nan_sides = {test.missing_left for tree in trees for test in tree}
    keys = layer.features * len(nan_sides)
    # An estimate of the branches that one inference visits, as if the trees were balanced.
    visits = sum(len(tree).bit_length() for tree in trees)
    converts_in_advance = keys <= key_room and keys * _VISITS_PER_KEY <= visits
    writer = _TreeWriter(coding, layer.features, wide, len(nan_sides) if converts_in_advance else 0)
    columns = ensemble.tree_columns or [0] * len(trees)
    words, first_origin = writer.write(trees, columns)
    # For averaging in integers: the ``divisor`` is the number of trees, scaled to 12 bits.
    shift = (len(trees) - 1).bit_length()
    facts = {
        "trees": len(trees),
        "leaves": LeafForm[("rounded_" * bool(coding.rounding) + coding.kind).upper()],
        "leaf_words": writer.leaf_words,
        "wide": wide,
        "keys": writer.keys,
        "nan_offset": NANS_PER_SIGN if True in nan_sides else -NANS_PER_SIGN,
        "factor": coding.rounding.factor if coding.rounding else 0,
        "total": coding.rounding.total * len(trees) if coding.rounding else 0,
        "ordinary_votes": has_ordinary_votes(ensemble),
        "divisor": len(trees) << _MAX_AVERAGED_BITS - shift if shift <= _MAX_AVERAGED_BITS else 0,
        "shift": shift,
        "has_base": any(ensemble.base),
        "never_negative": ensemble.never_negative,
        "first": first_origin,
    }
    decision = ensemble.decision
    # Subtracting from -0 negates.
    decision_numbers = (decision.threshold, decision.complement or -0.0) if decision else (0.0, 0.0)
    return {
        "facts": np.array([facts[name] for name in FACTS], np.int64).astype(np.int32),
        "numbers": np.array([*ensemble.base, *decision_numbers], np.float32),
        **({"labels": np.array(ensemble.labels, np.int64)} if layer.labelled else {}),
        "trees": fill_capacity(words, capacity, "trees", "train fewer or smaller trees"),
    }


def _list_tests(tree: Tree, ensemble: Ensemble) -> list[_Test]:
    """Return a decision tree's distinct branch nodes, depth first, with the larger subtree first.

    A tree that is a single leaf gets one dummy branch.
    """
    # If all branches send NaN to the same side, the branches added here do so too.
    nan_goes_left = ensemble.branches[0].missing_left if ensemble.branches else False
    test_of: dict[Tree, _Test | VotingLeaf] = {}

    def convert(node: Tree) -> _Test | VotingLeaf:
        if isinstance(node, Branch) and node not in test_of:
            test_of[node] = _convert_branch(node, convert(node.left), convert(node.right))
        return node if isinstance(node, VotingLeaf) else test_of[node]

    root = convert(tree)
    if isinstance(root, VotingLeaf):
        return [_Test(0, 0, nan_goes_left, root, root)]
    # The dict serves as a set that keeps its order.
    tests = dict[_Test, None]()
    pending = list[_Test | VotingLeaf]([root])
    while pending:
        if isinstance(node := pending.pop(), _Test) and node not in tests:
            tests[node] = None
            pending += sorted((node.left, node.right), key=lambda child: child.size)
    return list(tests)


def _convert_branch(
    branch: Branch, left: _Test | VotingLeaf, right: _Test | VotingLeaf
) -> _Test | VotingLeaf:
    """Return a branch as one test, or a test for a set as a binary search by such tests.

    `left` and `right` are its converted children.
    """
    if branch.members is None:
        (key,) = order_keys([branch.threshold + 0.0])  # the greater of the two zeros
        return _Test(branch.feature, key, branch.missing_left, left, right, branch.size)
    # The edges divide the keys into ranges that are alternately inside and outside the set.
    keys = order_keys(sorted(member + 0.0 for member in branch.members))
    # A member 0 also covers -0, whose key is -1.
    edges = [edge for key in keys for edge in (key - 1 - (key == 0), key)]
    # `sides` has the child for the even ranges and that for the odd ones. If minus infinity is a
    # member, no range lies below it.
    if not edges or edges[0] < _LEAST_KEY:
        edges = edges[1:] or [_LEAST_KEY - 1]
        sides = (left, right)
    else:
        sides = right, left
    # The index of the range that NaN is sent to.
    of_nan = sides.index(left) if branch.missing_left else len(edges)

    def search(low: int, high: int) -> _Test | VotingLeaf:
        """Return the tests that tell the ranges from `low` to `high` apart."""
        if low == high:
            return sides[low % 2]
        middle = (low + high) // 2
        nan_left = of_nan <= middle if low <= of_nan <= high else branch.missing_left
        below = search(low, middle)
        above = search(middle + 1, high)
        return _Test(branch.feature, edges[middle], nan_left, below, above, branch.size)

    return search(0, len(edges))


def order_keys(values: Iterable[float]) -> list[int]:
    """Map floats to integer keys of the same order, like ``nn_order`` without its final offset."""
    bits = to_bits(values)
    # Inverting the magnitude of a negative float makes the bits sort as integers.
    keys: list[int] = (bits ^ (bits >> 31 & 0x7FFFFFFF)).tolist()
    return keys


def _list_leaves(tree: Sequence[_Test]) -> list[VotingLeaf]:
    children = (child for test in tree for child in (test.left, test.right))
    return list(dict.fromkeys(child for child in children if isinstance(child, VotingLeaf)))


def _count_child_bits(trees: Sequence[Sequence[_Test]], coding: LeafCoding) -> int:
    """Return the bits, with a sign, that the number of any child in any of the `trees` needs."""
    entries = (sum(len(coding.entries[leaf]) for leaf in _list_leaves(tree)) for tree in trees)
    return 1 + max(*map(len, trees), max(entries) - 1).bit_length()


@dataclass(frozen=True)
class _TreeWriter:
    """Encodes decision trees as the 32-bit words that the C kernel reads.

    `keys` is how many integer forms of each input feature the kernel computes in advance.
    """

    coding: LeafCoding
    features: int
    wide: bool
    keys: int

    @property
    def leaf_words(self) -> int:
        """The number of 32-bit words in one entry of a leaf's votes."""
        return len(next(iter(self.coding.entries.values()))[0])

    def write(self, trees: Sequence[Sequence[_Test]], columns: Sequence[int]) -> tuple[Array, int]:
        """Encode all `trees` in one int32 array; also return where the first one's header is.

        `columns` has the index of the score that each tree adds to.
        """
        words = list[int]()
        origins = list[int]()
        for tree, column in zip(trees, columns, strict=True):
            child_numbers = dict[_Test | VotingLeaf, int](
                {test: position for position, test in enumerate(tree, 1)}
            )
            entries = list[Sequence[float]]()
            for leaf in _list_leaves(tree):
                entries += reversed(self.coding.entries[leaf])
                child_numbers[leaf] = -len(entries)
            votes = np.array(entries[::-1], self.coding.dtype).view(np.uint32).ravel().tolist()
            words += [0] * ((len(words) + len(votes)) % 2) + votes  # branches lie at even words
            origins.append(len(words))
            # The tree's origin. Its first word, the distance to the next tree, is set below.
            words += [0, column, *[0] * self.wide]
            for test in tree:
                words += self._write_branch(
                    test, child_numbers[test.left], child_numbers[test.right]
                )
        for origin, following in pairwise(origins):
            words[origin] = following - origin
        return np.array(words, np.int64).astype(np.int32), origins[0]

    def _write_branch(self, test: _Test, left: int, right: int) -> list[int]:
        """Return the words of a branch whose children have the numbers `left` and `right`."""
        feature_bits, child_bits = link_fields(self.features)
        key = test.key
        feature = test.feature
        if self.keys:
            key += NANS_PER_SIGN if test.missing_left else -NANS_PER_SIGN
            feature = 2 * feature + test.missing_left if self.keys == 2 else feature
        else:
            feature |= test.missing_left << feature_bits - 1
        child_bits = WIDE_CHILD_BITS if self.wide else child_bits
        link = (right << child_bits | left % (1 << child_bits)) << 32 - 2 * child_bits
        return [key, link, feature] if self.wide else [key, link | feature]
