"""TVM's ONNX importer, with converters of our own where TVM's produce slower code."""

from __future__ import annotations

import functools
import warnings
from typing import Any

import numpy as np
import onnx
import tvm
from tvm import relax
from tvm.ir import GenericConst
from tvm.relax.frontend.onnx.onnx_frontend import ONNXGraphImporter

# These take their inputs two at a time. TVM would stack and reduce them.
_PAIRWISE = {"Max": relax.op.maximum, "Min": relax.op.minimum, "Sum": relax.op.add}


def import_onnx(model: onnx.ModelProto, opset: int) -> tvm.IRModule:
    """Return the Relax module of `model`, initialisers as constants. Raises whatever TVM does."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # about renamed inputs: we use positions, not names
        return _Importer(None, None, keep_params_in_input=False).from_onnx(model.graph, opset)


class _Importer(ONNXGraphImporter):  # type: ignore[misc]
    def _convert_operator(
        self, op_name: str, inputs: Any, attrs: dict[str, Any], opset: int
    ) -> Any:
        """Return one operator in Relax. Inputs that are left out are None."""
        if operation := _PAIRWISE.get(op_name):
            return functools.reduce(lambda a, b: self.bb.normalize(operation(a, b)), inputs)
        bounds = list(inputs)[1:] if op_name == "Clip" else []  # attributes, before opset 11
        if bounds and all(each is None or isinstance(each, GenericConst) for each in bounds):
            return self._clip(*inputs)
        return super()._convert_operator(op_name, inputs, attrs, opset)

    def _clip(self, expr: Any, *bounds: Any) -> Any:
        """Clip by constant bounds. TVM would compile code for this machine to fold each of them."""
        for bound, operation in zip(bounds, (relax.op.maximum, relax.op.minimum), strict=False):
            # NaN means no bound, as in onnxruntime.
            if bound is not None and not np.isnan(value := bound.value.numpy()).any():
                scalar = relax.const(value.item(), str(value.dtype))
                expr = self.bb.normalize(operation(expr, scalar))
        return expr
