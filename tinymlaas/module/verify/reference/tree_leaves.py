"""Makes inputs that reach every leaf of decision trees, and both sides of every threshold.

Each feature has a list of the values that are worth trying, and a set of them is a bit mask.
An input starts with all values allowed and is narrowed tree by tree, towards what has not been
tried yet. So one input serves many trees.

A *box* holds the values that each feature may still take. `narrowed` holds the further limits along
one path of a tree, which are merged into the box if the path is chosen. A leaf or a value is *open*
until an input has reached it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import accumulate

import numpy as np

from tinymlaas.models.arrays import Array
from tinymlaas.models.trees import Branch, Ensemble, Tree, VotingLeaf, nodes
from tinymlaas.module.verify.reference.hints import AffineTensor, PartialInput, Tracer

_MAX_STEPS = 1_250_000  # nodes visited for the leaves, and again for the thresholds
_MAX_BRANCHES = 250_000  # the trees beyond this total size are left out
_MAX_LEAF_PAIRS = 16  # tried below one branch, in search of two that differ
_MARGIN = 2.0**-16  # around the threshold of a scaled feature, which is rounded; relative
_FLOAT = np.finfo(np.float32)
_NAN = 1
"""The bit of NaN in a mask. Bit n + 1 stands for a feature's nth value."""

Box = dict[int, int]
"""The mask of the allowed values of each feature that has been narrowed."""


@dataclass(eq=False, slots=True)
class _Node:
    """A node that some input reaches, and what remains to be tried at it and below it.

    `untried` has the values that its test has yet to get, as positions of bits.
    """

    tree: Tree
    sides: tuple[_Node | None, _Node | None] = (None, None)
    untried: list[int] = field(default_factory=list)
    open_leaves: int = 0
    open_values: int = 0
    parent: _Node | None = None

    def list_path(self) -> list[_Node]:
        """Return this node and all above it."""
        path = [self]
        while (parent := path[-1].parent) is not None:
            path.append(parent)
        return path


def trace_trees(
    tracer: Tracer,
    source: str,
    ensemble: Ensemble,
    max_inputs: int,
    *,
    is_integral: Array,
    nan: bool,
) -> None:
    """Add to the hints the thresholds of `ensemble`, and inputs for its leaves and thresholds.

    There are at most `max_inputs` for leaves. `is_integral` marks the elements of the model's
    inputs that are integers. With `nan`, each branch is also tried with a missing value.
    """
    tensor = tracer.traced.get(source)
    hints = tracer.hints
    if tensor is None or not tensor.shaped:
        hints.all_leaves = False
        return
    # One row of features. Each is `gain` × one element of the model's input + `offset`.
    row = tensor.rearrange(lambda array: array.reshape(-1, array.shape[-1])[0])
    sizes = accumulate(tree.size for tree in ensemble.trees)
    trees = ensemble.trees[: bisect_right(list(sizes), _MAX_BRANCHES)]
    branches = defaultdict[int, list[Branch]](list)
    for node in (
        tree_node for tree in trees for tree_node in nodes(tree) if isinstance(tree_node, Branch)
    ):
        branches[node.feature].append(node)
    values = {
        n: _choose_values(tracer, row, n, feature_branches, is_integral)
        for n, feature_branches in branches.items()
    }
    missing = {n for n in values if nan and not is_integral[row.flat_indices[n]]}
    search = _TreeSearch(trees, values, missing, row)
    hints.leaves += search.reach_leaves(max_inputs - len(hints.leaves))
    hints.all_leaves &= len(trees) == len(ensemble.trees) and search.reached_all_leaves
    hints.all_leaves &= bool(row.traced_mask[list(values)].all())
    hints.borders.append(search.try_thresholds())


def _choose_values(
    tracer: Tracer, row: AffineTensor, feature: int, branches: Sequence[Branch], integer_mask: Array
) -> list[float]:
    """Return the nearest values on both sides of a feature's thresholds, and its sets' members."""
    input_index = row.flat_indices[feature]
    gain = row.gain[feature]
    offset = row.offset[feature]
    # A branch tests either a threshold, or whether the feature is among its set of `members`.
    limits = np.array([branch.threshold for branch in branches if branch.members is None])
    members = np.unique([value for branch in branches for value in branch.members or ()])
    non_members = [members.max() + 1] if members.size else []
    recorded = (np.r_[limits, members] - offset) / gain
    if np.isnan(gain):  # such as an encoded category; `_pick_input` leaves it to chance
        neighbours = _neighbouring_floats(limits)
    elif integer_mask[input_index]:
        below = np.floor((limits - offset) / gain)
        neighbours = np.r_[below, below + 1] * gain + offset
    elif gain == 1 and not offset:
        neighbours = _neighbouring_floats(limits)
        # `InputGenerator.perturb` does not move recorded values, so they stay on their side.
        recorded = np.r_[neighbours, members]
    else:
        margin = _MARGIN * (np.abs(limits) + abs(offset)) + _FLOAT.tiny
        neighbours = np.r_[limits - margin, limits + margin]
    tracer.record_thresholds(np.full(recorded.size, input_index), recorded)
    candidates = np.unique(np.r_[neighbours, members, non_members])
    return candidates[np.abs(candidates) < _FLOAT.max].tolist() or [0.0]


def _neighbouring_floats(limits: Array) -> Array:
    """Return the last float32 up to each limit, and the first above it.

    Subnormal numbers are passed over, since some cores read them as 0.
    """
    nearest = limits.astype(np.float32)
    below = np.where(nearest > limits, np.nextafter(nearest, np.float32(-np.inf)), nearest)
    above = np.nextafter(below, np.float32(np.inf))
    below = np.where(np.abs(below) < _FLOAT.tiny, -_FLOAT.tiny * (below < 0), below)
    above = np.where(np.abs(above) < _FLOAT.tiny, _FLOAT.tiny * (above > 0), above)
    return np.asarray(np.concatenate([below, above]) + 0.0, np.float64)


class _TreeSearch:
    """Finds the inputs for one ensemble, and keeps count of what they have not yet tried."""

    def __init__(
        self,
        trees: Sequence[Tree],
        values: dict[int, list[float]],
        missing: set[int],
        row: AffineTensor,
    ) -> None:
        """Try each feature with its sorted `values`, and those that may be `missing` with NaN."""
        self._values = values
        self._row = row
        self._steps = 0  # the nodes visited so far
        self._sets: dict[Branch, int] = {}  # a cache of the masks of the branches that test sets
        # For each feature, the mask of all its values without NaN, and then with NaN if allowed.
        self._numbers = {
            n: (1 << len(candidates) + 1) - 1 - _NAN for n, candidates in values.items()
        }
        self._allowed = {n: mask | _NAN * (n in missing) for n, mask in self._numbers.items()}
        self._roots = [self._build(tree, self._allowed, by_numbers=True) for tree in trees]

    @property
    def reached_all_leaves(self) -> bool:
        """Whether there is an input for every leaf that numbers can reach."""
        return not any(root.open_leaves for root in self._roots)

    def _build(self, tree: Tree, box: Box, *, by_numbers: bool) -> _Node:
        """Return the part of `tree` that inputs in `box` reach, without NaN if `by_numbers`."""
        if isinstance(tree, VotingLeaf):
            return _Node(tree, open_leaves=int(by_numbers))
        feature = tree.feature
        values = self._values[tree.feature]
        allowed = box[feature]
        left = allowed & self._left_mask(tree)
        # Try the values on both sides of a threshold, or a set's members and one value outside it.
        # Bit 0, which is NaN, is added below.
        if tree.members is None:
            bits = [passing := bisect_right(values, tree.threshold), passing + 1]
        else:
            bits = [bisect_right(values, member) for member in tree.members]
            bits.append(max((allowed ^ left).bit_length() - 1, 0))
        node = _Node(tree, untried=[bit for bit in dict.fromkeys((*bits, 0)) if allowed >> bit & 1])
        sides: list[_Node | None] = []
        for child, mask in ((tree.left, left), (tree.right, allowed ^ left)):
            box[feature] = mask
            reached = by_numbers and mask > _NAN
            sides.append(self._build(child, box, by_numbers=reached) if mask else None)
        box[feature] = allowed
        node.sides = sides[0], sides[1]
        for side in filter(None, sides):
            side.parent = node
        node.open_leaves = sum(side.open_leaves for side in sides if side)
        node.open_values = len(node.untried) + sum(side.open_values for side in sides if side)
        return node

    def _left_mask(self, branch: Branch) -> int:
        """Return the mask of the values that `branch` sends to its left child."""
        values = self._values[branch.feature]
        if branch.members is None:  # not stored: the masks of a large forest would fill the memory
            # These are bits 1 to n, for the n values up to the threshold.
            numbers = (2 << bisect_right(values, branch.threshold)) - 2
        elif (numbers := self._sets.get(branch, -1)) < 0:
            finite = (member for member in branch.members if abs(member) < _FLOAT.max)
            numbers = self._sets[branch] = sum(
                2 << bisect_left(values, member) for member in finite
            )
        return numbers | _NAN * branch.missing_left

    def _children(self, node: _Node, narrowed: Box, box: Box) -> list[tuple[_Node, Box]]:
        """Return the children that an input in `box` and `narrowed` reaches, and with what."""
        self._steps += 1
        if isinstance(branch := node.tree, VotingLeaf):
            return []
        allowed = narrowed.get(branch.feature) or box[branch.feature]
        left = allowed & self._left_mask(branch)
        return [
            (side, narrowed if mask == allowed else narrowed | {branch.feature: mask})
            for side, mask in zip(node.sides, (left, allowed ^ left), strict=True)
            if side and mask
        ]

    def reach_leaves(self, max_inputs: int) -> Iterator[PartialInput]:
        """Yield up to `max_inputs` test inputs that together reach all leaves."""
        for _ in range(max_inputs):
            roots = sorted(self._roots, key=lambda root: -root.open_leaves)
            if self.reached_all_leaves or self._steps > _MAX_STEPS:
                return
            box = dict(self._numbers)
            for root in roots:
                self._narrow_to_leaf(box, root)
            # Thresholds that still fit save inputs later, but must not use up the leaves' steps.
            for root in roots if self._steps < _MAX_STEPS // 5 else ():
                while self._narrow_to_threshold(box, root, give_up=False):
                    pass
            yield self._pick_input(box, self._numbers)

    def _narrow_to_leaf(self, box: Box, root: _Node) -> None:
        """Narrow `box` to a leaf below `root` that no input has reached yet, if it allows one."""
        pending = [(root, Box())] if root.open_leaves else []
        while pending:
            node, narrowed = pending.pop()
            if isinstance(branch := node.tree, VotingLeaf):
                for ancestor in node.list_path():
                    ancestor.open_leaves -= 1
                box |= narrowed
                return
            # This is `_children` for the sides with open leaves; a forest spends most time here.
            self._steps += 1
            feature = branch.feature
            allowed = narrowed.get(feature) or box[feature]
            left = allowed & self._left_mask(branch)
            left_side, right_side = node.sides
            if left and left_side and left_side.open_leaves:
                part = narrowed if left == allowed else narrowed | {feature: left}
                pending.append((left_side, part))
            if left != allowed and right_side and right_side.open_leaves:
                part = narrowed | {feature: allowed ^ left} if left else narrowed
                pending.append((right_side, part))

    def try_thresholds(self) -> Iterator[PartialInput]:
        """Yield inputs until each branch has been tried with the values next to its threshold."""
        self._steps = 0
        while self._steps < _MAX_STEPS:
            box = dict(self._allowed)
            has_narrowed = False
            for root in sorted(self._roots, key=lambda root: -root.open_values):
                while self._narrow_to_threshold(box, root, give_up=not has_narrowed):
                    has_narrowed = True
            if not has_narrowed:
                return
            yield self._pick_input(box, self._allowed)

    def _narrow_to_threshold(self, box: Box, root: _Node, *, give_up: bool) -> bool:
        """Narrow `box` to one untried value of a branch, if any fits; return whether one did.

        With `give_up`, nothing else is in the way, so values that do not fit never will.
        """
        pending = [(root, Box())] if root.open_values else []
        while pending:
            node, narrowed = pending.pop()
            for bit in node.untried[:]:
                decisive_box = self._make_branch_matter(node, bit, narrowed, box)
                if decisive_box is not None or give_up:
                    node.untried.remove(bit)
                    for ancestor in node.list_path():
                        ancestor.open_values -= 1
                if decisive_box is not None:
                    box |= decisive_box
                    return True
            children = [
                child for child in self._children(node, narrowed, box) if child[0].open_values
            ]
            children.sort(key=lambda child: child[0].open_values)
            pending += children
        return False

    def _make_branch_matter(self, node: _Node, bit: int, narrowed: Box, box: Box) -> Box | None:
        """Fix a branch's feature at the value `bit`, such that the wrong side gives other votes.

        Most leaves of a forest vote for one class, so the two sides often agree by chance.
        """
        if isinstance(branch := node.tree, VotingLeaf):
            return None
        if not (narrowed.get(branch.feature) or box[branch.feature]) >> bit & 1:
            return None
        fixed = narrowed | {branch.feature: 1 << bit}
        tries = 0
        for left_leaf, first in self._walk(branch.left, fixed, box):
            for right_leaf, both in self._walk(branch.right, first, box):
                if left_leaf != right_leaf:
                    return both
                if (tries := tries + 1) == _MAX_LEAF_PAIRS:
                    return None
        return None

    def _walk(self, tree: Tree, narrowed: Box, box: Box) -> Iterator[tuple[VotingLeaf, Box]]:
        """Yield the leaves of `tree` that an input in `box` and `narrowed` reaches, and with what.

        It reads the trees themselves: a value on the wrong side of a threshold reaches leaves
        that no right run does.
        """
        pending = [(tree, narrowed)]
        while pending:
            self._steps += 1
            tree, narrowed = pending.pop()
            if isinstance(tree, VotingLeaf):
                yield tree, narrowed
                continue
            allowed = narrowed.get(tree.feature) or box[tree.feature]
            left = allowed & self._left_mask(tree)
            sides = [(tree.left, left), (tree.right, allowed ^ left)]
            pending += [
                (side, narrowed if mask == allowed else narrowed | {tree.feature: mask})
                for side, mask in sorted(sides, key=lambda pair: -pair[0].size)
                if mask
            ]

    def _pick_input(self, box: Box, start: Box) -> PartialInput:
        """Return values for the features that `box` has narrowed since `start`."""
        features = [n for n, mask in box.items() if mask != start[n] or len(self._values[n]) == 1]
        traced = self._row.traced_mask
        features = [n for n in features if traced[n]]
        # Take the highest value that is still allowed.
        bits = [box[n].bit_length() - 1 for n in features]
        values = [
            self._values[n][bit - 1] if bit else np.nan
            for n, bit in zip(features, bits, strict=True)
        ]
        selection = self._row.rearrange(lambda array: array[features])
        return selection.flat_indices, selection.inputs_for(np.array(values))
