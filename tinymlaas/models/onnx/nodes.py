"""Builds the nodes that replace other operators in an ONNX graph."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np


class Nodes:
    """The new nodes of a graph, in operators of version `opset`."""

    def __init__(self, opset: int, prefix: str = "tinymlaas_written") -> None:
        """Begin with none. The names of new values begin with `prefix`."""
        self._prefix = prefix
        self.opset = opset
        self.kept: list[Any] = []
        self._fresh = 0

    def add(self, operator: str, *inputs: str, output: str = "", **attributes: Any) -> str:
        """Add a node of ONNX's own operators; return the name of its output."""
        from onnx import helper

        fresh = self.fresh()
        name = output or fresh
        self.kept.append(helper.make_node(operator, list(inputs), [name], **attributes))
        return name

    def fresh(self) -> str:
        """Return a new name for a value."""
        self._fresh += 1
        return f"{self._prefix}_{self._fresh}"

    def constant(self, value: Any, dtype: Any = np.float32) -> str:
        """Add a constant, a float by default; return its name."""
        from onnx import numpy_helper

        return self.add("Constant", value=numpy_helper.from_array(np.array(value, dtype)))

    def real(self, node: Any, place: tuple[int, int, int], **attributes: Any) -> str:
        """Dequantise the operand of `node` at `place`; return the name of the real values."""
        return self.add("DequantizeLinear", *present(node, place), **attributes)

    def quantise(self, node: Any, value: str, place: tuple[int, int]) -> None:
        """Quantise `value` by the scale and zero point at `place`; the result is the output of
        `node`.
        """
        self.add("QuantizeLinear", value, *present(node, place), output=node.output[0])


Writer = Callable[[Any, Nodes, dict[str, Any]], bool]
"""Adds nodes that compute the same as a node with these attributes; False if there are none."""


def present(node: Any, places: tuple[int, ...]) -> list[str]:
    """Return the inputs of `node` at `places`, without omitted ones at the end."""
    names = [node.input[place] if place < len(node.input) else "" for place in places]
    while names and not names[-1]:
        names.pop()
    return names
