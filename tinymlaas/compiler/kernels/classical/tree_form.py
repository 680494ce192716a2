"""What the forms of a tree ensemble share: floats as integers, and the tables of the leaves."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

import numpy as np

from tinymlaas.compiler.kernels.product.float32 import Machine
from tinymlaas.models.arrays import Array
from tinymlaas.models.trees import Ensemble, Leaf

_MAX_ROW = 16  # the sums that an FPU can keep in registers
_VOTE_COST = 4  # how many elements of a row are added in the time of one listed vote


@dataclass(frozen=True)
class Form:
    """An ensemble, prepared for one of the templates.

    Attributes:
        template: The name of the template.
        values: What the template needs besides the layer.
        arrays: The constants, by the suffix of their name.
        scratch_bytes: The scratch memory that the walk needs.
        code_bytes: An estimate of the flash that its code takes.
    """

    template: str
    values: Mapping[str, object]
    arrays: Mapping[str, Array]
    scratch_bytes: int
    code_bytes: int

    @property
    def nbytes(self) -> int:
        """An estimate of all the flash that it takes."""
        return self.code_bytes + sum(array.nbytes for array in self.arrays.values())


def bits_of(values: Iterable[float]) -> Array:
    """Return the bits of `values` as signed integers."""
    return np.array(list(values), np.float32).view(np.int32)


def keys_of(values: Iterable[float]) -> Array:
    """Return integers that are ordered as `values` are; see ``nn_key`` in nn_trees.h."""
    bits = bits_of(values)
    return np.where(bits < 0, -(bits & 0x7FFFFFFF), bits)


def missing_sides(ensemble: Ensemble) -> list[bool]:
    """Return the values that `Branch.missing_left` has in the ensemble, at least one."""
    return sorted({branch.missing_left for branch in ensemble.branches}) or [False]


@dataclass(frozen=True)
class LeafTable:
    """The leaves as the inlined form stores them: a walk ends with the integer `words[leaf]`.

    Its meaning depends on the `kind`:

    * ``weight``: each tree votes for one column, and the word has the bits of the weight.
    * ``row``: it is the offset of a row with a weight for every column.
    * ``list``: it is the offset of pairs of a weight's bits and a column. The column is doubled,
      plus 1 if another pair follows.
    """

    kind: str
    words: Mapping[Leaf, int]
    arrays: Mapping[str, Array]

    @staticmethod
    def of(ensemble: Ensemble, machine: Machine) -> LeafTable:
        """Return the table whose votes are quickest to add."""
        # The most frequent leaves get the small offsets, which have the shortest instructions.
        leaves = [leaf for leaf, _ in Counter(ensemble.leaves).most_common()]
        if ensemble.tree_columns is not None:
            weights = bits_of(ensemble.votes_of(leaf)[0][1] for leaf in leaves)
            return LeafTable("weight", dict(zip(leaves, weights.tolist(), strict=True)), {})
        columns, votes = ensemble.columns, sum(len(leaf.votes) for leaf in ensemble.leaves)
        in_registers = columns <= _MAX_ROW and not (machine.soft_float or ensemble.counts_absence)
        if in_registers and _VOTE_COST * votes >= columns * len(ensemble.leaves):
            rows = np.zeros((len(leaves), columns), np.float32)
            for at, leaf in enumerate(leaves):
                for column, weight in leaf.votes:
                    rows[at, column] = weight
            offsets = {leaf: at * columns for at, leaf in enumerate(leaves)}
            return LeafTable("row", offsets, {"votes": rows})
        offsets, listed, links = {}, list[float](), list[int]()
        for leaf in leaves:
            offsets[leaf] = 2 * len(links)
            for column, weight in ensemble.votes_of(leaf):
                listed.append(weight)
                links.append(2 * column + 1)
            links[-1] -= 1
        weights = bits_of(listed)
        pairs = np.stack([weights, np.array(links, weights.dtype)], axis=1)
        return LeafTable("list", offsets, {"votes": pairs})
