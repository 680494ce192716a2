"""A graph of either format with the value of each tensor, and what grows one at random."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace

import numpy as np

_MAX_MAGNITUDE = 1e12  # squares of such values are still finite
_MIN_SAMPLES = 4
_FLAT_INPUTS = 3
# The formats define what these make of huge numbers and infinity. Lower case, without "_".
_TAKING_INFINITY = frozenset(
    """abs add concat concatenation div expanddims identity log logistic max maximum maxpool2d min
    minimum mul neg pack pad reciprocal relu relu6 reshape rsqrt sigmoid slice split sqrt squeeze
    stridedslice sub tanh transpose""".split()  # noqa: SIM905
)


class NoReference(Exception):
    """The reference does not run this graph, or its result is of no use for a comparison."""


@dataclass(frozen=True)
class Node:
    """An operator over named tensors. The name of one that is left out is empty."""

    op: str
    inputs: tuple[str, ...]
    outputs: tuple[str, ...]
    attributes: dict = field(default_factory=dict)


@dataclass
class Graph:
    """`values` has one array for each sample, of every input and every computed tensor.

    A right kernel may err by the share `rounding`: by default, eight last places of a float32.
    That is a share of the tensor's largest value. With a `channel_axis` it is one of the pixel's
    largest value, and a zero stays exact.
    """

    inputs: list[str] = field(default_factory=list)
    outputs: list[str] = field(default_factory=list)
    nodes: list[Node] = field(default_factory=list)
    constants: dict[str, np.ndarray] = field(default_factory=dict)
    values: dict[str, list[np.ndarray]] = field(default_factory=dict)
    rounding: float = 1e-6
    channel_axis: int | None = None

    def file(self) -> bytes:
        """Return the model's file."""
        raise NotImplementedError

    def reference(self) -> Callable[[Sequence[np.ndarray]], list[np.ndarray]]:
        """Return what runs the file on one sample. Either may raise `NoReference`."""
        raise NotImplementedError

    def rounds(self, node: Node) -> bool:
        """Return whether a right module may be a quantisation step off in the node's results."""
        raise NotImplementedError

    def list_operators(self) -> set[str]:
        return {node.op for node in self.nodes}

    def samples(self) -> list[list[np.ndarray]]:
        return [*map(list, zip(*(self.values[name] for name in self.inputs), strict=True))]

    def alone(self, node: Node) -> Graph:
        """Return the graph of one node."""
        given = [name for name in dict.fromkeys(node.inputs) if name in self.values]
        return replace(self, inputs=given, outputs=list(node.outputs), nodes=[node])

    def part(self, outputs: Sequence[str], cut: Iterable[str] = ()) -> Graph:
        """Return what computes `outputs`, with the tensors `cut` as further inputs."""
        inputs, needed, nodes = [*self.inputs, *cut], set(outputs), []
        for node in reversed(self.nodes):
            if needed.intersection(node.outputs) - set(inputs):
                nodes.insert(0, node)
                needed.update(node.inputs)
        made = {name for node in nodes for name in node.outputs}
        inputs = [name for name in inputs if name in needed - made]
        return replace(self, inputs=inputs, outputs=list(outputs), nodes=nodes)

    def __str__(self) -> str:
        lines = [f"input {self._shown(name)}" for name in self.inputs]
        for node in self.nodes:
            results, operands = (
                ", ".join(map(self._shown, names)) for names in (node.outputs, node.inputs)
            )
            lines.append(f"{results} = {node.op}({operands}) {node.attributes or ''}".rstrip())
        return "\n".join([*lines, f"outputs {self.outputs}"])

    def _shown(self, name: str) -> str:
        if not name:
            return "-"
        array = self.constants[name] if name in self.constants else self.values[name][0]
        if name in self.constants and array.size <= 8:
            return np.array2string(array, precision=4, separator=",").replace("\n", "")
        return f"{name}:{array.dtype}{list(array.shape)}"


class Grower:
    """Adds random operators to a graph, and runs each in the reference as it is added.

    So shapes, types and ranges for quantisation come from the reference, and an operator that it
    refuses is taken back. A *move* is a method that takes a tensor of real numbers and returns one.
    """

    def __init__(self, graph: Graph, rng: np.random.Generator, *, quantised: bool) -> None:
        self.graph, self.rng, self.quantised = graph, rng, quantised
        self.reals: list[str] = []  # what a move may read
        self.extras: list[str] = []  # tensors of other types that may be outputs
        # (mean, deviation) of each sample. Quantisation is fitted to the first two.
        self.magnitudes = [(0, 1), (0, 1), (0, 0), (0, 0.1), (0, 4), (1, 0.5)]
        if not quantised:
            self.magnitudes[3:] = [(0, 1e-3), (0, 30), (0, 1e3), (1e4, 3)]
        self.most_elements = 800
        self.unguarded = False
        self._count = 0
        self._pattern = self.pick("t{}", "t{}", "{}", "/block.{}/Out:0")

    def allow_singularities(self) -> None:
        """Add flat and unscaled samples, and keep those that make a tensor infinite."""
        self.unguarded = True
        self.magnitudes += [(0, 0)] * _FLAT_INPUTS

    def pick(self, *items):
        return items[self.rng.integers(len(items))]

    def chance(self, share: float) -> bool:
        return self.rng.random() < share

    def between(self, least: int, most: int) -> int:
        return int(self.rng.integers(least, most + 1))

    def weights(self, *shape: int) -> np.ndarray:
        """Return random weights, at times with channels that are all zero, as pruning leaves."""
        data = self.rng.normal(0, max(np.prod(shape[1:]), 2) ** -0.5, shape)
        if len(shape) > 1 and self.chance(0.15):
            data[self.rng.random(shape[0]) < 0.4] = 0
        return np.asarray(data, "f4")

    def banded_weights(self, channels: int, depth: int) -> np.ndarray:
        """Return weights of which each channel has a short run, as a filter bank has."""
        middles = np.linspace(0, depth - 1, channels)[:: self.pick(1, -1), None]
        reaches = self.rng.uniform(0, self.pick(1.5, 4), (channels, 1))
        return self.weights(channels, depth) * (abs(np.arange(depth) - middles) <= reaches)

    def image(self) -> list[int]:
        """Return batch, height, width and channels; at times large enough for the fast kernels."""
        if self.quantised and self.chance(0.12):
            self.most_elements = 12_000
            return [1, self.between(8, 17), self.between(8, 17), self.pick(8, 16, 24, 32)]
        batch, depth = self.pick(1, 1, 1, 2), self.pick(1, 2, 3, 4, 8)
        return [batch, self.between(1, 7), self.between(2, 7), depth]

    def name(self) -> str:
        self._count += 1
        return self._pattern.format(self._count)

    def constant(self, data) -> str:
        self.graph.constants[name := self.name()] = data
        return name

    def shape(self, x: str) -> tuple[int, ...]:
        return self.graph.values[x][0].shape

    def axis(self, x: str) -> int:
        """Return an axis, counted from either end."""
        return self.between(-len(self.shape(x)), len(self.shape(x)) - 1)

    def axes(self, x: str) -> list[int]:
        rank = len(self.shape(x))
        chosen = self.rng.permutation(rank)[: self.between(1, min(rank, 2))]
        return [int(axis) - rank * self.chance(0.3) for axis in chosen]

    def factors(self, x: str, rank: int) -> list[int]:
        """Return a shape of that `rank` with as many elements as `x`, mostly a batch of one."""
        left, shape = int(np.prod(self.shape(x))), [1] * rank
        first = int(rank > 1 and self.chance(0.8))
        for prime in range(2, left + 1):
            while left % prime == 0:
                shape[self.between(first, rank - 1)] *= prime
                left //= prime
        return shape

    def twin(self, x: str) -> str:
        """Return a tensor of the same shape: often an earlier one, at times `x` itself."""
        others = [y for y in self.reals if self.shape(y) == self.shape(x) and y != x]
        if others and self.chance(0.8):
            return self.pick(*others)
        few = len(self.graph.inputs) < 3
        return self.input(self.shape(x)) if few and self.chance(0.5) else x

    def partner(self, x: str):
        """Return a tensor or constant that broadcasts with `x`."""
        shape = self.shape(x)
        if self.chance(0.4):
            return self.twin(x)
        fitting = [y for y in self.reals if _broadcasts(self.shape(y), shape)]
        if fitting and self.chance(0.3):
            return self.pick(*fitting)
        tail = [self.pick(size, size, 1) for size in shape[self.between(0, len(shape)) :]]
        return self.weights(*tail) if tail else np.float32(self.pick(0, 1, -1, 0.5, 2, -3.7))

    def input(self, shape: Sequence[int]) -> str:
        """Add an input of real numbers."""
        arrays = [self.rng.normal(*each, shape).astype("f4") for each in self.magnitudes]
        arrays[1] = np.asarray(np.rint(arrays[1] * 2) / 2)  # equal values and halves
        if self.unguarded:
            arrays[-_FLAT_INPUTS:] = draw_flat_inputs(self.rng, shape)
        self.reals.append(self.entered(arrays))
        return self.reals[-1]

    def entered(self, arrays: list[np.ndarray]) -> str:
        """Add an input with these values; return the tensor that moves read for it."""
        return self.given(arrays)

    def given(self, arrays: list[np.ndarray]) -> str:
        self.graph.inputs.append(name := self.name())
        self.graph.values[name] = arrays
        return name

    def indices(self, shape: Sequence[int], least: int, end: int, dtype: str) -> str:
        """Add an input of indices."""
        return self.given([self.rng.integers(least, end, shape, dtype) for _ in self.magnitudes])

    def computed(self, graph: Graph) -> list[list[np.ndarray]]:
        """Return the values of each output of `graph`."""
        if not graph.inputs:
            return [[each] * len(self.magnitudes) for each in graph.reference()([])]
        results = [*map(list, zip(*map(graph.reference(), graph.samples()), strict=True))]
        if not all(0 < arrays[0].size <= self.most_elements for arrays in results):
            raise NoReference("too large, or empty")
        return results

    def add(self, node: Node) -> None:
        results = self.computed(self.graph.alone(node))
        self.graph.values.update(zip(node.outputs, results, strict=True))
        self.graph.nodes.append(node)

    def grow(self, moves: Sequence[Callable[..., str]], count: int) -> None:
        """Make `count` moves, then choose the outputs."""
        graph = self.graph
        for _ in range(count * 4):
            lists = (graph.nodes, graph.inputs, self.reals, self.extras)
            lengths = [*map(len, lists)]
            x = self.reals[-1] if self.chance(0.75) else self.pick(*self.reals)
            try:
                made = self.pick(*moves)(self, x)
                if len(self._finite()) < _MIN_SAMPLES or not 0 < len(self.shape(made)) < 6:
                    raise NoReference("too few finite results, or a rank that moves do not take")
            except NoReference:
                for each, length in zip(lists, lengths, strict=True):
                    del each[length:]
                continue
            self.reals.append(made)
            if not (count := count - 1):
                break
        self._choose_outputs()
        finite = self._finite()
        graph.values = {name: [each[n] for n in finite] for name, each in graph.values.items()}

    def left(self, x: str) -> str:
        """Return the output that stands for the tensor `x`."""
        return x

    def _choose_outputs(self) -> None:
        graph = self.graph
        read = {name for node in graph.nodes for name in node.inputs}
        ends = [x for x in self.reals[:-1] if x not in read and self.chance(0.85)]
        ends += [x for x in self.reals[:-1] if self.chance(0.08)]
        outputs = [*map(self.left, dict.fromkeys([self.reals[-1], *ends]))]
        outputs += [x for x in self.extras if self.chance(0.5)]
        outputs += [x for x in graph.inputs if self.chance(0.04)]
        graph.outputs = [*dict.fromkeys(map(str, self.rng.permutation(outputs)))]

    def _finite(self) -> list[int]:
        """Return the samples for which no tensor overflows or is not a number."""
        if self.unguarded:
            return [n for n in range(len(self.magnitudes)) if self._is_defined(n)]
        names = [name for node in self.graph.nodes for name in node.outputs]
        reals = [each for each in map(self.graph.values.get, names) if each[0].dtype.kind == "f"]
        samples = range(len(self.magnitudes))
        return [n for n in samples if all(np.abs(each[n]).max() < _MAX_MAGNITUDE for each in reals)]

    def _is_defined(self, sample: int) -> bool:
        values = self.graph.values
        for node in self.graph.nodes:
            results = (values[name][sample] for name in node.outputs)
            operands = [values[name][sample] for name in node.inputs if name in values]
            if any(np.isnan(each).any() for each in results):
                return False
            if not all(is_defined(node.op, each) for each in operands):
                return False
        return True


def is_defined(operator: str, operand: np.ndarray) -> bool:
    """Return whether all right kernels of an `operator` agree on this operand."""
    limit = np.inf if operator.lower().replace("_", "") in _TAKING_INFINITY else _MAX_MAGNITUDE
    return bool((np.abs(operand) <= limit).all())


def draw_flat_inputs(rng: np.random.Generator, shape: Sequence[int]) -> list[np.ndarray]:
    """Return a constant input, a nearly constant one, and one with columns in unlike units."""
    level = rng.choice([1, -2, 0.5, 1024])
    noise = rng.normal(size=(2, *shape))
    units = 10 ** rng.uniform(-3, 3, shape[-1:])
    arrays = np.full(shape, level), level * (1 + 1e-4 * noise[0]), noise[1] * units
    return [np.asarray(each, "f4") for each in arrays]


def fitted(arrays: Sequence[np.ndarray]) -> tuple[np.float32, int]:
    """Return the scale and the zero point of int8 for the range of the first two samples."""
    least = min(0.0, *(float(each.min()) for each in arrays[:2]))
    most = max(least + 0.01, 0.0, *(float(each.max()) for each in arrays[:2]))
    if not most - least < _MAX_MAGNITUDE:
        raise NoReference("no range")
    scale = np.float32((most - least) / 255)
    return scale, round(-128 - least / float(scale))


def symmetric(data: np.ndarray, axis: int | None) -> tuple[np.ndarray, np.ndarray]:
    """Return weights as int8 and their scale, or one scale for each place along `axis`."""
    others = tuple(n for n in range(data.ndim) if n != axis)
    scale = np.maximum(np.abs(data).max(others, keepdims=True), 0.01) / 127
    steps = np.asarray(np.rint(data / scale), "i1")
    return steps, np.asarray(scale, "f4").reshape(() if axis is None else -1)


def _broadcasts(one: Sequence[int], other: Sequence[int]) -> bool:
    return all(a == b or 1 in (a, b) for a, b in zip(one[::-1], other[::-1], strict=False))
