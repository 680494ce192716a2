"""Ends a GPU kernel: applies the element-wise steps of its group, and stores what is needed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from tinymlaas.compiler.layers.steps import Value
from tinymlaas.contract.tensors import DType
from tinymlaas.workers.compilers.gpu.groups import Copy, Group
from tinymlaas.workers.compilers.gpu.kernels.elements import FORMULAS, read_operand
from tinymlaas.workers.compilers.gpu.language.expressions import VECTOR_WORDS, Condition, Expr
from tinymlaas.workers.compilers.gpu.language.kernel import GpuKernel
from tinymlaas.workers.compilers.gpu.language.tensors import GpuTensor

# From so many elements on, a quarter of the threads still keeps a large GPU busy.
_MIN_ELEMENTS_FOR_VECTORS = 1 << 16


@dataclass(frozen=True, kw_only=True)
class Epilogue:
    """Takes the elements that a group's leader computes.

    A thread hands over one element at a time, or four neighbours, which are called its *lanes*.

    Attributes:
        kernel: The group's kernel.
        group: Its steps.
        values: The program's tensors, by their numbers.
        tensors: Those that the group reads or stores.
        allows_vectors: Whether the leader can give a thread four neighbours.
    """

    kernel: GpuKernel
    group: Group
    values: Mapping[int, Value]
    tensors: Mapping[int, GpuTensor]
    allows_vectors: bool

    @property
    def dtype(self) -> DType:
        """The type of the leader's elements."""
        return self.values[self.group.results[0]].dtype

    @property
    def needs_vectors(self) -> bool:
        """Whether a thread must have four lanes, since they share a word in some stored tensor."""
        return any(self.tensors[n].is_packed for n in self.group.outputs if n in self.tensors)

    @property
    def usual_lanes(self) -> int:
        """The lanes of a thread in a kernel that has no preference."""
        is_large = self.allows_vectors and self.group.size >= _MIN_ELEMENTS_FOR_VECTORS
        return VECTOR_WORDS if self.needs_vectors or is_large else 1

    @property
    def leader_outputs(self) -> list[GpuTensor]:
        """The outputs of a leader that has several, and stores them itself."""
        return [self.tensors[number] for number in self.group.steps[0].outputs]

    def prefetch(self, index: Expr) -> None:
        """Load what the element-wise steps need for element `index`, before the leader's work."""
        inputs = self.group.inputs
        for step in self.group.followers:
            for position, number in enumerate(step.inputs):
                if number in inputs:
                    read_operand(self.tensors[number], step.layer, position, index)

    def write(
        self, indices: Sequence[Expr], elements: Sequence[Expr | None], guard: Condition
    ) -> None:
        """Finish the leader's `elements` if `guard` holds. Without a leader they are None."""
        with self.kernel.branch(guard):
            lanes = [
                self._apply_followers(index, element)
                for index, element in zip(indices, elements, strict=True)
            ]
            for number in self.group.results:
                if number in self.tensors:
                    self.tensors[number].write(indices, [lane[number] for lane in lanes])
            for copy in self.group.copies:
                if copy.target in self.tensors:
                    self._write_copy(copy, indices, [lane[copy.source] for lane in lanes])

    def _apply_followers(self, index: Expr, first_element: Expr | None) -> dict[int, Expr]:
        """Return element `index` of each of the group's results, by the tensor's number."""
        k = self.kernel
        elements = {} if first_element is None else {self.group.results[0]: k.let(first_element)}
        for step in self.group.followers:
            operands = [
                elements[number]
                if number in elements
                else read_operand(self.tensors[number], step.layer, position, index)
                for position, number in enumerate(step.inputs)
            ]
            element = FORMULAS[type(step.layer)](k, step.layer, *operands)
            (number,) = step.outputs
            is_unsigned = self.values[number].dtype is DType.UINT8
            elements[number] = k.let(element & 255 if is_unsigned else element)
        return elements

    def _write_copy(self, copy: Copy, indices: Sequence[Expr], elements: Sequence[Expr]) -> None:
        k = self.kernel
        lanes = len(indices) if copy.index_map.keeps_words else 1
        for first in range(0, len(indices), lanes):
            target_index, guard = copy.index_map.locate(k, indices[first])
            target_indices = [target_index + lane for lane in range(lanes)]
            with k.branch(guard):
                self.tensors[copy.target].write(target_indices, elements[first : first + lanes])
