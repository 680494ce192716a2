"""Stores the trees as a stream of bits, in which each field is as narrow as the ensemble allows.

Nothing is rounded: thresholds and weights keep their bits. Fields are stored from the lowest bit of
a byte on. In the table below, a *number* is an integer in exponential Golomb code, and a *value* is
a float in the code of `WordDictionary`. A vote is a weight that a leaf adds to an output column.

=========  =========================================================================================
tree       its length as a number; its column if it has only one; 1 if it is a leaf; its root
branch     which children are leaves (2 bits); the feature; the side of NaN, if that varies; 1 for a
           set, if there are any; the threshold as a value, or a set's size and members; the length
           of the left child if neither is a leaf; the children, of which a single leaf is the first
leaf       a weight as a value, if its tree has one column. Otherwise a 1, a column and a weight for
           each vote, and then a 0. Or counts, see `_encode_leaves_by_count`: 1 and the class if the
           leaf has only one, and otherwise 0 and a number for each class
=========  =========================================================================================
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from typing import NamedTuple

import numpy as np

from tinymlaas.compiler.kernels.classical.tree_form import TreeCode, nan_directions, sort_keys
from tinymlaas.compiler.kernels.common.core_traits import CoreTraits
from tinymlaas.compiler.layers.classical import TreesLayer
from tinymlaas.compiler.packers.tree_leaves import to_bits
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.trees import Branch, Ensemble, Tree, VotingLeaf

MAX_FIELD_BITS = 25
"""The most bits that ``nn_take`` can read. It loads four bytes and skips up to seven bits."""
LENGTH_ORDER = 7
"""The order of the exponential Golomb code for subtree lengths, which are rarely below 2**7."""
MAX_SMALL_ARRAY = 32_767  # the largest array in bytes on a core with 16-bit pointers
_PADDING = 4  # bytes that ``nn_take`` may read beyond the last field
# Ranges in which a leaf's number of training samples is searched for. Most leaves have few.
_SAMPLE_COUNTS = ((1, 64), (64, 2048), (2048, 65_536))
# Estimates of the decoder's code size: on most cores, and on those with 16-bit pointers.
_CODE_BYTES = 550
_SMALL_CODE_BYTES = 1500
_DIVISION_BYTES = 600  # code size of the software float division on a core without an FPU


class Bits(NamedTuple):
    """A string of `length` bits. Its first bit is the least significant bit of `value`."""

    value: int
    length: int


def concat(*parts: Bits) -> Bits:
    """Return the concatenation of the bit strings `parts`."""
    value = 0
    length = 0
    for part in parts:
        value = value | part.value << length
        length = length + part.length
    return Bits(value, length)


def exp_golomb_code(value: int, order: int) -> Bits:
    """Return the exponential Golomb code of `value`; see ``nn_take_number``."""
    zeros = ((value >> order) + 1).bit_length() - 1
    if zeros + order > MAX_FIELD_BITS:
        raise UnsupportedModel("one tree takes more than 8 MB: train it with a smaller max_depth")
    # The code is `zeros` zero bits, a one, and then the rest in `zeros + order` bits.
    rest = value - ((1 << zeros) - 1 << order)
    return concat(Bits(1 << zeros, zeros + 1), Bits(rest, zeros + order))


def _index_bits(count: int) -> int:
    """Return how many bits an index into `count` items needs."""
    return max(count - 1, 0).bit_length()


@dataclass(frozen=True)
class WordDictionary:
    """A dictionary code for 32-bit words.

    A word is stored as an index into `entries`, followed by `low` literal bits. The decoder shifts
    those left by `shift` and ORs them into the entry. `codes` maps each word to its bits.

    If there are few distinct words, the entries are the words themselves, and `low` is 0. If most
    differ, the entries have only what they share, such as the sign and the exponent.
    """

    entries: Array
    low: int
    shift: int
    codes: Mapping[int, Bits]

    @property
    def index(self) -> int:
        """The width in bits of an index into `entries`."""
        return _index_bits(len(self.entries))

    @staticmethod
    def from_words(words: Array) -> WordDictionary:
        """Return the dictionary that stores the int32 `words` in the fewest bits, with entries."""
        signed = np.unique(words) if words.size else np.zeros(1, words.dtype)
        distinct = signed.view(np.uint32)
        varying = int(np.bitwise_or.reduce(distinct ^ distinct[0]))
        # The position of the lowest bit in which any two words differ.
        shift = _index_bits(varying & -varying)

        def entries(low: int) -> Array:
            return distinct & ~np.uint32((1 << low) - 1 << shift)

        def cost(low: int) -> int:
            count = len(np.unique(entries(low)))
            return count * 32 + words.size * (_index_bits(count) + low)

        # Try every number of literal bits. The cost is the bits of the entries and of all codes.
        low = min(range(32 - shift + 1), key=cost)
        table, indices = np.unique(entries(low), return_inverse=True)
        codes = {
            word: concat(
                Bits(index, _index_bits(len(table))), Bits(word >> shift & (1 << low) - 1, low)
            )
            for word, index in zip(signed.tolist(), indices.tolist(), strict=True)
        }
        return WordDictionary(table, low, shift, codes)


def _make_encoder(
    values: Sequence[float], words: Array
) -> tuple[WordDictionary, Callable[[float], Bits]]:
    """Return the dictionary for `words`, and a function that encodes one of the floats `values`.

    `words` holds the int32 form of each of `values`, in the same order.
    """
    pool = WordDictionary.from_words(words)
    codes = {repr(v): pool.codes[w] for v, w in zip(values, words.tolist(), strict=True)}
    return pool, lambda value: codes[repr(value)]  # by text, since NaN equals nothing


@dataclass(frozen=True)
class _LeafEncoding:
    """One encoding of the leaves: each leaf's bits, and the decoder's variables and constants."""

    codes: Mapping[VotingLeaf, Bits]
    values: Mapping[str, object]
    arrays: Mapping[str, Array]
    code_bytes: int = 0

    def nbytes(self, ensemble: Ensemble) -> int:
        """Return the bytes of flash that the leaves of `ensemble` take in this encoding."""
        stream = sum(self.codes[leaf].length for leaf in ensemble.leaves) // 8
        return stream + self.code_bytes + sum(array.nbytes for array in self.arrays.values())


def _encode_by_weight(ensemble: Ensemble) -> _LeafEncoding:
    """Encode the leaves by their float weights, using a `WordDictionary` as the dictionary."""
    # Whether each tree votes for only one column, so that a leaf is just a weight.
    single = ensemble.tree_columns is not None
    weights = [weight for leaf in ensemble.leaves for _, weight in ensemble.leaf_votes(leaf)]
    pool, value = _make_encoder(weights, to_bits(weights))

    def code(leaf: VotingLeaf) -> Bits:
        if single:
            return value(ensemble.leaf_votes(leaf)[0][1])
        width = _index_bits(ensemble.columns)
        votes = (
            concat(Bits(1, 1), Bits(column, width), value(weight)) for column, weight in leaf.votes
        )
        return concat(*votes, Bits(0, 1))

    values = {"kind": "weight" if single else "list", "weights": pool}
    codes = {leaf: code(leaf) for leaf in set(ensemble.leaves)}
    return _LeafEncoding(codes, values, {"weights": pool.entries})


def _encode_leaves_by_count(ensemble: Ensemble, traits: CoreTraits) -> _LeafEncoding | None:
    """Encode a random forest's leaves by the number of training samples in each class.

    A forest's leaf weight is ``class count / (samples in the leaf * trees)``. The kernel repeats
    this division and gets the same float. An extra count holds the samples of a class that has no
    weights, such as the first class of a binary classifier. Returns None if any leaf's weights
    cannot be reproduced this way.
    """
    # Counts cannot tell a missing vote from a vote of 0, which such an ensemble must.
    if ensemble.counts_absence:
        return None
    counts = {}
    for leaf in dict.fromkeys(ensemble.leaves):
        if (class_counts := _leaf_counts(leaf, ensemble)) is None:
            return None
        counts[leaf] = class_counts
    classes = ensemble.columns + any(samples[-1] for samples in counts.values())
    trees = _weight_divisor(ensemble)

    def coded(order: int) -> _LeafEncoding:
        count = cache(lambda value: exp_golomb_code(value, order))
        codes = {
            leaf: concat(Bits(1, 1), Bits(samples.index(1), _index_bits(classes)))
            if sum(samples) == 1
            else concat(Bits(0, 1), *map(count, samples[:classes]))
            for leaf, samples in counts.items()
        }
        values = {"kind": "counts", "classes": classes, "class_width": _index_bits(classes)}
        division = _DIVISION_BYTES if traits.soft_float else 0
        return _LeafEncoding(codes, values | {"order": order, "divisor": trees}, {}, division)

    # Take the order of the Golomb code, from 0 to 4, that makes the leaves smallest.
    return min(map(coded, range(5)), key=lambda leaves: leaves.nbytes(ensemble))


def _weight_divisor(ensemble: Ensemble) -> int:
    """Return what a forest's weights were divided by: its trees, unless it averages them later."""
    return 1 if ensemble.aggregate == "average" else len(ensemble.trees)


def _leaf_counts(leaf: VotingLeaf, ensemble: Ensemble) -> list[int] | None:
    """Return the smallest sample counts that reproduce the weights of `leaf`, or None.

    The list has a count for each column, followed by the number of samples in no column.
    """
    weights = np.array([weight for _, weight in leaf.votes])
    trees = _weight_divisor(ensemble)
    if not ((weights > 0) & (weights <= 1)).all():
        return None
    for span in _SAMPLE_COUNTS:
        # Keep the sample totals for which some count, divided in float32, gives each weight.
        totals = np.arange(*span)
        for weight in weights:
            divisors = (totals * trees).astype(np.float32)
            totals = totals[np.rint(weight * divisors).astype(np.float32) / divisors == weight]
        if totals.size:
            counts = [0] * ensemble.columns
            total = int(totals[0])
            for column, weight in leaf.votes:
                counts[column] = round(weight * total * trees)
            # A float32 holds every integer below 2^24 exactly.
            exact = total * trees < 1 << 24
            return [*counts, total - sum(counts)] if exact and sum(counts) <= total else None
    return None


def build_packed_ensemble(layer: TreesLayer, traits: CoreTraits) -> TreeCode:
    """Return the ensemble encoded as a bit stream.

    Raises:
        UnsupportedModel: one tree is too large for the stream's length field (8 MB).
    """
    ensemble = layer.ensemble
    # The sides to which branches send NaN. If both occur, each branch stores its own.
    sides = nan_directions(layer.ensemble)
    leaf_encodings = filter(
        None, (_encode_by_weight(ensemble), _encode_leaves_by_count(ensemble, traits))
    )
    leaves = min(leaf_encodings, key=lambda encoding: encoding.nbytes(ensemble))
    compared = [value for branch in ensemble.branches for value in _compared_values(branch)]
    thresholds, value = _make_encoder(compared, sort_keys(compared))
    has_sets = any(branch.members is not None for branch in ensemble.branches)
    feature_width = _index_bits(
        1 + max((branch.feature for branch in ensemble.branches), default=0)
    )
    own_columns = ensemble.tree_columns if leaves.values["kind"] == "weight" else None

    def subtree(node: Tree) -> Bits:
        if isinstance(node, VotingLeaf):
            return leaves.codes[node]
        # Bit 0 says that the left child is a leaf, and bit 1 that the right one is.
        shape = isinstance(node.left, VotingLeaf) | isinstance(node.right, VotingLeaf) << 1
        parts = [Bits(shape, 2), Bits(node.feature, feature_width)]
        if len(sides) > 1:
            parts.append(Bits(node.missing_left, 1))
        if has_sets:
            parts.append(Bits(node.members is not None, 1))
        if node.members is not None:
            parts.append(exp_golomb_code(len(node.members), 1))
        parts += map(value, _compared_values(node))
        left, right = subtree(node.left), subtree(node.right)
        if not shape:
            parts.append(exp_golomb_code(left.length, LENGTH_ORDER))
        # If only the right child is a leaf, it comes first.
        return concat(*parts, *((right, left) if shape == 2 else (left, right)))

    def whole(index: int, tree: Tree) -> Bits:
        """Encode tree `index` with its header: its length, its column, and if it is a leaf."""
        column = (
            Bits(own_columns[index], _index_bits(ensemble.columns)) if own_columns else Bits(0, 0)
        )
        bits = concat(column, Bits(isinstance(tree, VotingLeaf), 1), subtree(tree))
        return concat(exp_golomb_code(bits.length, LENGTH_ORDER), bits)

    parts = _into_streams(
        (whole(*numbered_tree) for numbered_tree in enumerate(ensemble.trees)), small=traits.small
    )
    streams = {f"stream{index}": _bits_to_byte_array(part) for index, part in enumerate(parts)}
    values = {
        **leaves.values,
        "thresholds": thresholds,
        "sides": sides,
        "has_sets": has_sets,
        "feature_width": feature_width,
        "column_width": _index_bits(ensemble.columns),
        "tree_counts": [len(part) for part in parts],
        # The most bits that one read takes; a wider field is read in pieces.
        "widest": MAX_FIELD_BITS,
        "length_order": LENGTH_ORDER,
    }
    arrays = {"thresholds": thresholds.entries, **leaves.arrays, **streams}
    code_bytes = leaves.code_bytes + (_SMALL_CODE_BYTES if traits.small else _CODE_BYTES)
    # The 0 says that this form needs no scratch.
    return TreeCode("classical/packed_trees.c.j2", values, arrays, 0, code_bytes)


def _compared_values(branch: Branch) -> Sequence[float]:
    return (branch.threshold,) if branch.members is None else branch.members


def _into_streams(trees: Iterable[Bits], *, small: bool) -> list[list[Bits]]:
    """Group the encoded trees into streams, each of which becomes one C array.

    There is one stream unless the core is `small`: 16-bit pointers limit an array to 32,767 bytes.
    """
    parts = [list[Bits]()]
    length = 0
    for tree in trees:
        if small and length and length + tree.length > 8 * (MAX_SMALL_ARRAY - _PADDING):
            parts.append([])
            length = 0
        parts[-1].append(tree)
        length += tree.length
    return parts


def _bits_to_byte_array(trees: Sequence[Bits]) -> Array:
    while len(trees) > 1:  # in pairs, so that no bit is copied more than log n times
        trees = [concat(*trees[start : start + 2]) for start in range(0, len(trees), 2)]
    value, length = trees[0]
    return np.frombuffer(value.to_bytes(length // 8 + _PADDING, "little"), np.uint8)
