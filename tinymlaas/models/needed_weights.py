"""Computes a lower bound on the weight bytes of a TVM module, to skip boards that are too small.

These are the constants that a convolution or matrix product multiplies with values that depend on
an input, if the outputs depend on the result. Compilers leave out whole tensors that nobody needs,
but never parts of one (`native`, which leaves out channels, knows its constants before building).
Constants are not counted if nothing reads them, if they are folded with others, or if they repeat
another one: two with the same bytes in any order (transposed, for example) count once.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

import numpy as np

_COUNTED_BYTES = 1 << 16  # at a time, since numpy first widens each byte to eight
# Operators whose result does not depend on the values that they read, only on shape or type.
_SHAPE_ONLY = frozenset(
    (
        *("Shape", "Size", "EyeLike", "RandomNormalLike", "RandomUniformLike", "CastLike"),
        *("SHAPE", "RANK", "ZEROS_LIKE"),
    )
)
# For each operator, the positions of its weights, each with that of the values they multiply.
_WEIGHT_INPUTS = {
    **dict.fromkeys(("CONV_2D", "DEPTHWISE_CONV_2D", "CONV_3D", "FULLY_CONNECTED"), ((1, 0),)),
    **dict.fromkeys(("Conv", "ConvInteger", "ConvTranspose"), ((1, 0),)),
    "TRANSPOSE_CONV": ((1, 2),),
    "QLinearConv": ((3, 0),),
    **dict.fromkeys(("Gemm", "MatMul", "MatMulInteger", "BATCH_MATMUL"), ((0, 1), (1, 0))),
    "QLinearMatMul": ((0, 3), (3, 0)),
}
# Operators that keep at least all bytes of a constant, so that it can be recognised.
_PASS_THROUGH_OPERATORS = frozenset(
    (
        *("DEQUANTIZE", "RESHAPE", "TRANSPOSE"),
        *("DequantizeLinear", "Flatten", "Identity", "Reshape", "Squeeze", "Transpose"),
        "Unsqueeze",
    )
)


@dataclass(frozen=True)
class OperatorTensors:
    """One operator of a model, and the tensors that it reads (in order) and writes."""

    name: str
    reads: tuple[str, ...]
    writes: tuple[str, ...]


def needed_weight_bytes(
    uses: Sequence[OperatorTensors],
    inputs: Iterable[str],
    outputs: Iterable[str],
    data: Mapping[str, bytes],
) -> int:
    """Return the size of the distinct weights that the model's convolutions and matmuls need.

    `uses` are the operators of the main graph in executable order.
    """
    from_inputs = set(inputs)
    constants = dict(data)
    for use in uses:
        if from_inputs.intersection(use.reads):
            from_inputs.update(use.writes)
        elif use.name in _PASS_THROUGH_OPERATORS and use.reads[0] in constants:
            constants[use.writes[0]] = constants[use.reads[0]]
    needed = set(outputs)
    sizes: dict[tuple[int, bytes], int] = {}
    for use in reversed(uses):
        if not needed.intersection(use.writes) or not _depends_on_input_values(use, constants):
            continue
        needed.update(use.reads)
        for weights, values in _WEIGHT_INPUTS.get(use.name, ()):
            if from_inputs.intersection(use.reads[values : values + 1]):
                # The slices are empty if the operator lacks that input.
                content = b"".join(constants.get(name, b"") for name in use.reads[weights:][:1])
                sizes[_order_independent_key(content)] = len(content)
    return sum(sizes.values())


def _depends_on_input_values(use: OperatorTensors, constants: Mapping[str, bytes]) -> bool:
    """Return whether an operator's result depends on its input values; False for custom ones."""
    if use.name in _SHAPE_ONLY or "." in use.name:
        return False
    # A product with a constant of only zero bytes is 0, whatever the other operand is.
    factors = [constants[name] for name in use.reads if name in constants]
    return use.name not in ("Mul", "MUL") or all(any(factor) for factor in factors)


def _order_independent_key(content: bytes) -> tuple[int, bytes]:
    """Return a key that is equal for arrays with the same bytes in any order."""
    values = np.frombuffer(content, np.uint8)
    counts = np.zeros(256, np.int64)
    for start in range(0, len(values), _COUNTED_BYTES):
        counts += np.bincount(values[start : start + _COUNTED_BYTES], minlength=256)
    return len(content), counts.tobytes()
