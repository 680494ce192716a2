"""Opens LiteRT's interpreter. Every use of it in tinymlaas begins here."""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from typing import Any

from tinymlaas.models.library_output import suppress_output

# Names in LiteRT's `OpResolverType`.
REFERENCE_KERNELS = "BUILTIN_REF"
FAST_KERNELS = "BUILTIN_WITHOUT_DEFAULT_DELEGATES"
XNNPACK = "BUILTIN"


def open_interpreter(
    data: bytes,
    kernels: str,
    input_shapes: Mapping[int, Sequence[int]] | None = None,
    *,
    shapes_only: bool = False,
) -> Any:
    """Return an interpreter on one thread, with its tensors allocated.

    No two tensors share memory. Otherwise LiteRT lets an operator overwrite the result of a
    RESHAPE, although the input of that RESHAPE has the same memory and is still to be read, as in a
    residual block. An interpreter for `shapes_only` needs less memory, and must not be run. `data`
    is the TFLite file, and `kernels` a name in LiteRT's `OpResolverType`.

    Raises:
        RuntimeError, ValueError: LiteRT refuses the model, or the `input_shapes` (by tensor index).
    """
    from ai_edge_litert.interpreter import Interpreter, OpResolverType

    with suppress_output(), warnings.catch_warnings():
        warnings.filterwarnings("ignore", ".*experimental_preserve_all_tensors")
        interpreter = Interpreter(
            model_content=data,
            experimental_op_resolver_type=getattr(OpResolverType, kernels),
            num_threads=1,
            experimental_preserve_all_tensors=not shapes_only,
        )
        for index, shape in (input_shapes or {}).items():
            interpreter.resize_tensor_input(index, shape)
        interpreter.allocate_tensors()
    return interpreter
