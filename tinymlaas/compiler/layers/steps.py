"""The lowered model: values in the arena or in flash, and the steps that compute them.

The *arena* is the module's one block of RAM, and *setup* its function that runs once at the start.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from math import prod

from tinymlaas.compiler.layers import Layer, ReshapeLayer
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import TensorSource


@dataclass(frozen=True, eq=False)
class Value:
    """One tensor.

    Attributes:
        name: The tensor's name.
        shape: The length of each axis.
        dtype: The type of its elements.
        data: The content of a constant.
        initial: The first content of a tensor that persists between runs.
        channels: If channels of the model's tensor were dropped, the numbers of those left.
        source: The tensor of the user's file that it corresponds to, if any.
        idle: The byte that a stream's input is taken to have been full of before its first hop.
        resident: Whether it is a constant that setup copies into RAM. It persists, but is no state.
        last: Whether it lies at the end of the arena, where values are in the order of their
            numbers. These are the pointer to an external camera frame, and the frame, which
            firmware may leave out of its arena.
        uniform: Whether its initial content is one repeated byte, however the model was trained.
        takes_missing: Whether it is an input that may hold NaN.
    """

    name: str
    shape: tuple[int, ...]
    dtype: DType
    data: Array | None = None
    initial: Array | None = None
    channels: tuple[int, ...] = ()
    source: TensorSource | None = None
    idle: int | None = None
    resident: bool = False
    last: bool = False
    uniform: bool = False
    takes_missing: bool = False

    @property
    def persistent(self) -> bool:
        """Whether the tensor keeps its content from one inference to the next."""
        return self.initial is not None

    @property
    def has_own_memory(self) -> bool:
        """Whether the memory planner never reuses this tensor's bytes for another tensor."""
        return self.persistent or self.last

    @property
    def depth(self) -> int:
        """The number of channels: the size of the last dimension."""
        return self.shape[-1] if self.shape else 1

    @property
    def nbytes(self) -> int:
        """Bytes of the whole tensor."""
        return prod(self.shape) * self.dtype.itemsize


@dataclass(frozen=True, eq=False)
class Step:
    """One step of a compiled program: a layer, and the numbers of the tensors it reads and writes.

    `origin` names the operator that it came from, for people to read. `operator` is that
    operator's index in the model's file; a step that the compiler added has none.
    """

    layer: Layer
    inputs: tuple[int, ...]
    outputs: tuple[int, ...]
    origin: str
    operator: int | None = None


@dataclass(frozen=True, eq=False)
class Program:
    """Steps in the order they run. `inputs` and `outputs` are the model's own tensors."""

    values: Mapping[int, Value]
    steps: tuple[Step, ...]
    inputs: tuple[int, ...]
    outputs: tuple[int, ...]

    def find_producer(self, number: int) -> Step | None:
        """Return the step that writes value `number`, or None for inputs and constants."""
        return next((step for step in self.steps if number in step.outputs), None)

    def rewrite_steps(self, rule: Callable[[Step], Step | None]) -> Program:
        """Return the program with each step replaced by `rule(step)`, unless that is None."""
        return replace(self, steps=tuple(rule(step) or step for step in self.steps))

    def read_once(self) -> set[int]:
        """Return the temporary tensors that have exactly one reader and are not model outputs."""
        reads = Counter(number for step in self.steps for number in step.inputs)
        once = {n for n, count in reads.items() if count == 1 and not self.values[n].persistent}
        return once - set(self.outputs)

    def with_outputs_copied(self) -> Program:
        """Return the program with a copy step for each output that aliases another tensor.

        These are outputs that are constants, inputs or other outputs.
        """
        reshape_sources = {
            s.outputs[0]: s.inputs[0] for s in self.steps if isinstance(s.layer, ReshapeLayer)
        }
        values = self.values
        used_roots = set(self.inputs)
        aliased_positions = []
        for position, number in enumerate(self.outputs):
            root = number
            while root in reshape_sources and not values[root].persistent:
                root = reshape_sources[root]
            if root in used_roots or values[number].data is not None:
                aliased_positions.append(position)
            used_roots.add(root)
        return self.with_output_copies(aliased_positions)

    def with_output_copies(self, positions: Iterable[int]) -> Program:
        """Return the program with a final copy step for each of the outputs at `positions`."""
        values = dict(self.values)
        steps = list(self.steps)
        outputs = list(self.outputs)
        for copy, position in enumerate(positions, max(values, default=0) + 1):
            number = outputs[position]
            outputs[position] = copy
            values[copy] = replace(values[number], data=None, source=None)
            layer = ReshapeLayer(values[copy].nbytes, apart=True)
            steps.append(Step(layer, (number,), (copy,), "copy"))
        return Program(values, tuple(steps), self.inputs, tuple(outputs))
