"""Compares a module's outputs with the reference's. It shares nothing with the product's check.

No fixed tolerance fits random graphs: a Floor or a division makes much of a rounding error, and
what is left of large numbers after a subtraction has few digits. So where the outputs are not close
at once, the reference runs again node by node with rounding errors added. An element may differ by
a small multiple of what these move it.
"""

from __future__ import annotations

import numpy as np

from tests.fuzz.graphs.graph import Graph, Node, NoReference

_CLOSE = 20  # times `Graph.rounding`, of an output's largest value in that sample
_HUGE = 1e30  # from a division by zero; such a value widens no other's tolerance
_TRIALS = 60
_MARGIN = 2
# These only move, choose or compare values, so they add no error. Lower case, without "_".
_EXACT = frozenset(
    """abs and argmax argmin cast ceil clip concat concatenation depthtospace dropout equal expand
    expanddims flatten floor gather gatherelements gathernd globalmaxpool greater greaterequal
    greaterorequal hardmax identity less lessequal lessorequal max maximum maxpool maxpool2d min
    minimum mirrorpad neg notequal onehot pack pad padv2 reducemax reducemin relu relu6 reshape
    resizenearestneighbor reversev2 round selectv2 sign slice spacetodepth split splitv squeeze
    stridedslice thresholdedrelu tile transpose trilu unpack unsqueeze where zeroslike""".split()  # noqa: SIM905
)
# The references approximate these to an absolute error, also where the result is near zero.
_APPROXIMATED = frozenset(
    """celu cos elu erf gelu gru hardsigmoid log logistic logsoftmax lstm mish reducelogsumexp rnn
    selu sigmoid sin softplus tanh""".split()  # noqa: SIM905
)


def difference(graph: Graph, got: list[list[np.ndarray]]) -> str:
    """Return how `got`, the outputs for each sample, is wrong; nothing if it is right."""
    reference, shaken = graph.reference(), None
    for number, (sample, outputs) in enumerate(zip(graph.samples(), got, strict=True)):
        wanted = reference(sample)
        for name, ours, theirs in zip(graph.outputs, outputs, wanted, strict=True):
            if (ours.shape, ours.dtype) != (theirs.shape, theirs.dtype):
                return f"{name} is {ours.dtype}{ours.shape}, not {theirs.dtype}{theirs.shape}"
        room = [_CLOSE * graph.rounding * _magnitudes(each) for each in wanted]
        if not _beyond(graph, outputs, wanted, room):
            continue
        shaken = shaken or _Shaken(graph)
        for _ in range(_TRIALS):
            moved = map(_distance, shaken.run(sample), wanted)
            room = [np.maximum(r, _MARGIN * m) for r, m in zip(room, moved, strict=True)]
            if not (found := _beyond(graph, outputs, wanted, room)):
                break
        else:
            second = _arbitrated(graph, sample) if hasattr(graph, "arbiter") else None
            alike = second and [*map(np.shape, second)] == [*map(np.shape, wanted)]
            # Each of the two is wrong about some operators, so each output may follow either.
            if not alike or _beyond(graph, outputs, map(_nearer, outputs, wanted, second), room):
                return f"sample {number}: {found}"
    return ""


def _arbitrated(graph: Graph, sample):
    """Return the second opinion; where it cannot run a node, the reference does that one."""
    if whole := graph.arbiter(sample):
        return whole
    values = dict(zip(graph.inputs, sample, strict=True))
    for part in map(graph.alone, graph.nodes):
        given = [values[name] for name in part.inputs]
        first = part.reference()(given)
        for name, one, other in zip(part.outputs, first, part.arbiter(given) or first, strict=True):
            values[name] = np.asarray(other, one.dtype) if np.shape(other) == one.shape else one
    return [values[name] for name in graph.outputs]


def _nearer(ours, one, other):
    return min(one, other, key=lambda each: _distance(ours, each).max(initial=0))


def _wide(array) -> np.ndarray:
    return np.asarray(array, "f8")


def _distance(one, other) -> np.ndarray:
    with np.errstate(invalid="ignore"):
        apart = np.nan_to_num(np.abs(_wide(one) - _wide(other)), nan=np.inf, posinf=np.inf)
    return np.where(one == other, 0, apart)


def _magnitudes(array: np.ndarray) -> np.ndarray:
    """Return the largest ordinary magnitude of floats, and for each huge element its own."""
    sizes = np.nan_to_num(np.abs(_wide(array)), posinf=0) * (array.dtype.kind == "f")
    return np.maximum(sizes, sizes[sizes < _HUGE].max(initial=0))


def _beyond(graph: Graph, outputs, wanted, room) -> str:
    for name, ours, theirs, allowed in zip(graph.outputs, outputs, wanted, room, strict=True):
        if (wrong := _distance(ours, theirs) > allowed).any():
            at = int(np.argmax(np.where(wrong, _distance(ours, theirs), 0)))
            return (
                f"{wrong.sum()} of {wrong.size} elements of {name} differ; element {at} is "
                f"{ours.flat[at]}, not {np.asarray(theirs).flat[at]} "
                f"± {np.broadcast_to(allowed, wrong.shape).flat[at]:.2g}"
            )
    return ""


class _Shaken:
    """Runs the reference node by node, each with the errors that a right kernel may have."""

    def __init__(self, graph: Graph) -> None:
        self._graph, self._rng = graph, np.random.default_rng(0)
        self._parts = [(part, part.reference()) for part in map(graph.alone, graph.nodes)]

    def run(self, sample) -> list[np.ndarray]:
        values = dict(zip(self._graph.inputs, sample, strict=True))
        for part, run in self._parts:
            (node,) = part.nodes
            given = [values[name] for name in part.inputs]
            exact = _plain(node) in _EXACT or not given
            try:
                results = run(given if exact else [self._off(each, 0) for each in given])
            except NoReference:
                results = run(given)
            if not exact or self._graph.rounds(node):
                results = [self._result(node, each) for each in results]
            if _plain(node) == "sub" and given and given[0].dtype.kind == "f":
                results = [self._cancel(results[0], given[0])]
            values.update(zip(node.outputs, results, strict=True))
        return [values[name] for name in self._graph.outputs]

    def _cancel(self, difference: np.ndarray, operand: np.ndarray) -> np.ndarray:
        """A difference that is only rounding may be exactly 0, which random errors never give.

        Half of the time it keeps its errors, since the reference's own 0 need not be a module's.
        """
        if self._rng.random() < 0.5:
            return difference
        is_rounding = np.abs(difference) < _CLOSE * self._graph.rounding * np.abs(operand)
        return np.where(is_rounding, np.zeros_like(difference), difference)

    def _result(self, node: Node, array: np.ndarray) -> np.ndarray:
        if array.dtype.kind == "f":
            sizes = _magnitudes(array)
            if (axis := self._graph.channel_axis) is not None:
                sizes = np.abs(array).max(axis, keepdims=True) * (array != 0)
            return self._off(array, sizes + (_plain(node) in _APPROXIMATED))
        if not self._graph.rounds(node):
            return array
        limits, steps = np.iinfo(array.dtype), self._rng.integers(-1, 2, array.shape)
        return np.asarray(np.clip(array + steps, limits.min, limits.max), array.dtype)

    def _off(self, array: np.ndarray, floor) -> np.ndarray:
        if array.dtype.kind != "f":
            return array
        sizes = np.where(np.abs(array) < _HUGE, np.abs(_wide(array)) + floor, 0)
        error = self._graph.rounding * sizes * self._rng.uniform(-1, 1, array.shape)
        return np.asarray(array + error, array.dtype)


def _plain(node: Node) -> str:
    return node.op.lower().replace("_", "")
