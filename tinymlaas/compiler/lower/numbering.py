"""Gives the tensors of a graph the numbers by which a program knows its values."""

from __future__ import annotations

from tinymlaas.models.graph import Graph, Tensor


class TensorNumbering:
    """Numbers a graph's tensors: each keeps its index in the file, and new ones get the
    next free.
    """

    def __init__(self, graph: Graph) -> None:
        self.tensors: dict[int, Tensor] = {}
        self._numbers: dict[Tensor, int] = {}
        for x in (tensors := graph.tensors()):
            if x.number is not None and x.number not in self.tensors:
                self.tensors[x.number] = x
                self._numbers[x] = x.number
        self._next = max(self.tensors, default=-1) + 1
        for x in tensors:
            self.of(x)

    def of(self, x: Tensor) -> int:
        """Return the number of tensor `x`, assigning the next free one if `x` is new."""
        if x not in self._numbers:
            self.tensors[self._next], self._numbers[x] = x, self._next
            self._next += 1
        return self._numbers[x]
