"""The tensors and flags with which an updatable module's header is compiled."""

from __future__ import annotations

from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec

CODE_ID = bytes(range(32)).hex()
STRICT = ("-Wall", "-Wextra", "-Wpedantic", "-Wconversion", "-Wshadow", "-Werror")


def tensors(*scales: tuple[float, int]) -> list[ArenaTensor]:
    steps = (Quantization(scale=scale, zero_point=zero) for scale, zero in scales)
    specs = (TensorSpec(name="t", shape=(2,), dtype=DType.INT8, quantization=q) for q in steps)
    return [ArenaTensor(spec=spec, offset=2 * at) for at, spec in enumerate(specs)]
