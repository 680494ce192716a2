"""Places a program's tensors in the memory of a GPU. All offsets and sizes are in words.

The memory begins with the inputs, the state and the outputs, as the arena has them. A runner copies
those bytes and launches the kernels; it needs to know nothing else.

WebGPU cannot write a single byte. So an 8-bit tensor is *packed* only if the kernels that write it
hold four neighbours in one thread. Any other tensor takes a word for each element.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import prod
from typing import Any

import numpy as np

from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.memory.planner import Buffer, plan
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.tensors import DType
from tinymlaas.workers.compilers.gpu.groups import Group
from tinymlaas.workers.compilers.gpu.kernels.table import WRITERS
from tinymlaas.workers.compilers.gpu.language.expressions import VECTOR_WORDS, WORD_BYTES
from tinymlaas.workers.compilers.gpu.language.tensors import count_words


def allows_vectors(group: Group) -> bool:
    """Return whether each thread of the group's kernel can compute four neighbouring elements."""
    if not group.results:
        return False
    row_length = group.size
    if group.leader and (find_length := WRITERS[type(group.leader.layer)].row_length):
        row_length = find_length(group.leader.layer)
    return row_length % VECTOR_WORDS == 0


class MemoryPlan:
    """Where each stored tensor lies. A result that only its own kernel reads is not stored.

    Attributes:
        starts: The first word of each stored tensor, by its number.
        input_starts: Where the caller puts each input.
        output_starts: Where the caller finds each output. It may have to be copied there.
        input_words: The size of the inputs.
        first_state: The words of the state before the first inference.
        output_words: The size of the outputs.
        words: The size of the whole memory.
    """

    def __init__(
        self,
        program: Program,
        groups: Sequence[Group],
        outputs: Sequence[int],
        debug_tensors: set[int],
    ) -> None:
        """Plan for the `groups`. The `debug_tensors` are read as soon as they are complete."""
        self._values = program.values
        self._packed = {*program.inputs, *self._list_packed(groups)}
        self.starts: dict[int, int] = {}
        self.words = 0
        self.input_starts = [self._append_tensor(number) for number in program.inputs]
        self.input_words = self.words
        self.first_state = self._append_state(groups)
        outputs_start = self.words
        written = {number for group in groups for number in group.outputs}
        self.output_starts = [
            self._append_tensor(number)
            if number in written and number not in self.starts and self._is_dense(number)
            else self.append(self._values[number].nbytes)
            for number in outputs
        ]
        self.output_words = self.words - outputs_start
        self._place_inner_tensors(groups, outputs, debug_tensors)
        self._check_overlaps(groups, program.inputs, outputs)

    def find_stored_type(self, number: int) -> np.dtype[Any]:
        """Return the type as which a tensor lies in the memory."""
        dtype = self._values[number].dtype
        return np.dtype(dtype.value if number in self._packed or dtype is DType.FLOAT32 else "i4")

    def append(self, size_in_bytes: int) -> int:
        """Add room at the end of the memory, and return its start."""
        start = self.words
        self.words += count_words(size_in_bytes)
        return start

    def _count_bytes(self, number: int) -> int:
        return prod(self._values[number].shape) * self.find_stored_type(number).itemsize

    def _is_dense(self, number: int) -> bool:
        return self._count_bytes(number) == self._values[number].nbytes

    def _append_tensor(self, number: int) -> int:
        self.starts[number] = self.append(self._count_bytes(number))
        return self.starts[number]

    def _append_state(self, groups: Sequence[Group]) -> bytes:
        content = b""
        for number in dict.fromkeys(number for group in groups for number in group.outputs):
            if (initial := self._values[number].initial) is not None:
                self._append_tensor(number)
                content += initial.astype(self.find_stored_type(number)).tobytes()
                content = content.ljust(WORD_BYTES * count_words(len(content)), b"\0")
        return content

    def _list_packed(self, groups: Sequence[Group]) -> set[int]:
        packed = set()
        unpacked = set[int]()
        for group in groups:
            if allows_vectors(group):
                packed.update(group.outputs)
                unpacked.update(x.target for x in group.copies if not x.index_map.keeps_words)
            else:
                unpacked.update(group.outputs)
        return {number for number in packed - unpacked if self._values[number].dtype.itemsize == 1}

    def _place_inner_tensors(
        self, groups: Sequence[Group], outputs: Sequence[int], debug_tensors: set[int]
    ) -> None:
        first_uses: dict[int, int] = {}
        last_uses: dict[int, int] = {}
        for position, group in enumerate(groups):
            for number in group.outputs:
                first_uses.setdefault(number, position)
                # A leader with several outputs stores them all.
                if number in debug_tensors or not group.results:
                    last_uses[number] = position
            last_uses |= dict.fromkeys(group.inputs, position)
        last_uses |= dict.fromkeys(outputs, len(groups))
        numbers = [n for n in first_uses if n in last_uses and n not in self.starts]
        placement = plan(
            [
                Buffer(count_words(self._count_bytes(n)), first_uses[n], last_uses[n], VECTOR_WORDS)
                for n in numbers
            ]
        )
        for number, offset in zip(numbers, placement.offsets, strict=True):
            self.starts[number] = self.words + offset
        self.words += placement.size

    def _check_overlaps(
        self, groups: Sequence[Group], inputs: Sequence[int], outputs: Sequence[int]
    ) -> None:
        """Play an inference, to show that no tensor is needed after it has been overwritten.

        Raises:
            Failure: the plan is wrong.
        """
        spans = {
            n: (start, start + count_words(self._count_bytes(n)))
            for n, start in self.starts.items()
        }
        intact_tensors = set(inputs)
        damaged_tensors = set[int]()
        for group in groups:
            for number in spans.keys() & group.outputs:
                start, end = spans[number]
                damaged_tensors.update(
                    other
                    for other in intact_tensors - {number}
                    if spans[other][0] < end and start < spans[other][1]
                )
                intact_tensors = (intact_tensors | {number}) - damaged_tensors
            if damaged_tensors & {*group.inputs, *group.outputs, *outputs}:
                raise Failure(
                    f"{group.steps[0].origin}: the GPU's memory plan loses a tensor. "
                    "Please report this bug"
                )
