"""Splits concatenations of many tensors into a tree of small ones.

TVM writes a concatenation as nested conditions, one for each tensor. Neither its own passes nor
ours can process hundreds of them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import tvm
from tvm import relax

_MAX_INPUTS = 16


def split_wide_concatenations(mod: tvm.IRModule) -> tvm.IRModule:
    """Split a Relax module's wide concatenations into trees of ones with at most 16 inputs."""

    @relax.expr_functor.mutator
    class Narrow(relax.expr_functor.PyExprMutator):  # type: ignore[misc]
        def visit_call_(self, call: Any) -> Any:
            call = self.visit_expr_post_order(call)
            if getattr(call.op, "name", "") != "relax.concat":
                return call
            parts = call.args[0]
            if not isinstance(parts, relax.Tuple) or len(parts.fields) <= _MAX_INPUTS:
                return call
            return self.tree(list(parts.fields), call.attrs.axis)

        def tree(self, parts: Sequence[Any], axis: Any) -> Any:
            while len(parts) > _MAX_INPUTS:
                groups = [
                    parts[start : start + _MAX_INPUTS]
                    for start in range(0, len(parts), _MAX_INPUTS)
                ]
                parts = [self.builder_.emit(relax.op.concat(group, axis)) for group in groups]
            return relax.op.concat(parts, axis)

    changed = Narrow(mod)
    for var, function in mod.functions_items():
        if isinstance(function, relax.Function):
            changed.builder_.update_func(var, changed.visit_expr(function))
    return changed.builder_.get()
