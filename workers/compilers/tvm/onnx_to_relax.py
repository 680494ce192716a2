"""TVM's ONNX importer, with converters of our own where TVM's produce slower code."""

from __future__ import annotations

import functools
import warnings
from math import prod
from typing import Any

import numpy as np
import onnx
import tvm
from tvm import relax, topi
from tvm.ir import GenericConst
from tvm.relax.frontend.onnx.onnx_frontend import ONNXGraphImporter

# These take their inputs two at a time. TVM would stack and reduce them.
_PAIRWISE = {"Max": relax.op.maximum, "Min": relax.op.minimum, "Sum": relax.op.add}


def import_onnx(model: onnx.ModelProto, opset: int) -> tvm.IRModule:
    """Import an ONNX model into TVM's Relax, with its initialisers as constants.

    Any exception from TVM is passed on.
    """
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # about renamed inputs: we use positions, not names
        return _Importer(None, None, keep_params_in_input=False).from_onnx(model.graph, opset)


class _Importer(ONNXGraphImporter):  # type: ignore[misc]
    def _convert_operator(
        self, op_name: str, inputs: Any, attrs: dict[str, Any], opset: int
    ) -> Any:
        """Convert one ONNX operator to Relax, in our own way where TVM's is slow or wrong.

        Omitted optional inputs are None.
        """
        if operation := _PAIRWISE.get(op_name):
            return functools.reduce(lambda a, b: self.bb.normalize(operation(a, b)), inputs)
        if op_name == "ReduceMean" and str(inputs[0].ty.dtype) == "int32":  # TVM's is int64
            mean = super()._convert_operator(op_name, inputs, attrs, opset)
            return relax.op.astype(mean, "int32")
        bounds = list(inputs)[1:] if op_name == "Clip" else []  # attributes, before opset 11
        if bounds and all(bound is None or isinstance(bound, GenericConst) for bound in bounds):
            return self._convert_constant_clip(*inputs)
        expr = super()._convert_operator(op_name, inputs, attrs, opset)
        return self._fuse_mean_of_differences(expr) if op_name == "ReduceMean" else expr

    def _operands(self, expr: Any, operation: str) -> Any:
        """Return the operands of a Relax expression if it calls `operation`; otherwise ()."""
        call = self.bb.lookup_binding(expr) if isinstance(expr, relax.Var) else expr
        return call.args if getattr(getattr(call, "op", None), "name", "") == operation else ()

    def _fuse_mean_of_differences(self, mean: Any) -> Any:
        """Fuse a mean of differences, or of squared differences, into a single loop.

        TVM would otherwise store the differences in a temporary tensor.
        """
        # Match mean(a - b), or mean(d * d) with d = a - b. `pair` is then (a, b).
        terms = self._operands(mean, "relax.mean")
        factors: Any = self._operands(terms[0], "relax.multiply") if terms else ()
        squared = bool(factors) and factors[0].same_as(factors[1])
        pair = self._operands((factors if squared else terms)[0], "relax.subtract") if terms else ()
        if not pair or str(pair[0].ty.dtype) != "float32" or not mean.attrs.axis:
            return mean

        def mean_of_differences(a: Any, b: Any) -> Any:
            differences = topi.subtract(a, b)
            axes = [int(axis) for axis in mean.attrs.axis]
            total = topi.sum(
                differences * differences if squared else differences, axes, mean.attrs.keepdims
            )
            return topi.divide(total, float(prod(int(differences.shape[axis]) for axis in axes)))

        return self.bb.emit_te(mean_of_differences, *pair)

    def _convert_constant_clip(self, expr: Any, *bounds: Any) -> Any:
        """Convert an ONNX Clip with constant bounds directly to Relax's maximum and minimum.

        TVM's converter would compile code for this machine just to fold each bound.
        """
        for bound, operation in zip(bounds, (relax.op.maximum, relax.op.minimum), strict=False):
            # NaN means no bound, as in onnxruntime.
            if bound is not None and not np.isnan(value := bound.value.numpy()).any():
                scalar = relax.const(value.item(), str(value.dtype))
                expr = self.bb.normalize(operation(expr, scalar))
        return expr
