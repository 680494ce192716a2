"""Visits the nodes of an ONNX graph in order, to compute, replace or keep each of them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import count
from typing import TYPE_CHECKING, Any

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.onnx.node_evaluation import UNFOLDED_OPERATORS, evaluate
from tinymlaas.models.onnx.node_fields import Node, operator_name
from tinymlaas.models.onnx.operator_sets import OPSET
from tinymlaas.models.onnx.stand_ins import shape_inference_stand_in

if TYPE_CHECKING:
    import onnx

# Adds nodes or constants in place of a node. If it adds nothing, the node is kept.
Rewrite = Callable[["onnx.NodeProto", "Rewriter"], None]

_STANDARD = ("", "ai.onnx")
# Shape inference only needs small constants. Larger ones, such as weights, are not passed to it.
_SHAPE_VALUES = 1024
# The largest constant that is computed here. The device computes larger ones.
_FOLD_BYTES = 1 << 22
MAX_NODES = 20_000
"""The largest graph that unrolled loops may produce."""


class Rewriter:
    """Rebuilds an ONNX graph node by node, folding constants and applying rewrites.

    It holds the new nodes and constants, and the type of every tensor.

    Attributes:
        for_tflite: Whether the graph is to become TFLite's operators, usually to be quantised.
            Some rewrites then choose a form that suits integers.
        index: The index, in the file, of the node that is being added.
        types: The ONNX type of each tensor, by name.
        inlined: Whether `model` had functions. Its nodes are then not numbered as in the file.
        opset: The version of ONNX's standard operators.
        nodes: The nodes of the new graph.
    """

    def __init__(
        self, data: bytes, rewrites: Mapping[str, Rewrite], *, for_tflite: bool = False
    ) -> None:
        """Rebuild the ONNX model in `data`, replacing operators by their `rewrites`.

        Raises:
            UnsupportedModel: the file cannot be read, or an operator, named, cannot be compiled.
        """
        import onnx
        from onnx.inliner import inline_local_functions

        self._rewrites = rewrites
        self.for_tflite = for_tflite
        self.index = 0
        self._arrays: dict[str, Array] = {}
        self.types: dict[str, onnx.TypeProto] = {}
        try:
            model = onnx.load_from_string(data)
            self.inlined = bool(model.functions)
            self.model = model = inline_local_functions(model) if self.inlined else model
            for tensor in model.graph.initializer:
                self.const(onnx.numpy_helper.to_array(tensor), tensor.name)
        except Exception as error:
            text = " ".join(str(error).split())[:200]
            raise UnsupportedModel(
                f"the ONNX model cannot be read: {text}. Export the model again"
            ) from error
        for tensor in model.graph.sparse_initializer:
            raise UnsupportedModel(
                f"sparse weights ({tensor.values.name}) are not supported. Export the model with "
                "dense weights"
            )
        self.inputs = {v.name: v.type for v in model.graph.input if v.name not in self._arrays}
        self.outputs = [value.name for value in model.graph.output]
        for name, kind in self.inputs.items():
            if 0 in (static_shape(kind) or ()):
                raise UnsupportedModel(f"input {name} has no elements. Export the model without it")
        self.types |= self.inputs
        self.opsets = list(model.opset_import)
        # A model with only ONNX-ML operators may import no standard opset.
        if all(opset.domain not in _STANDARD for opset in self.opsets):
            self.opsets.append(onnx.helper.make_opsetid("", OPSET))
        self.opset = max(opset.version for opset in self.opsets if opset.domain in _STANDARD)
        used_names = {*self.types, *(name for node in model.graph.node for name in node.output)}
        self._names = (name for n in count(1) if (name := f"tinymlaas_{n}") not in used_names)
        self.nodes: list[onnx.NodeProto] = []
        self.origins: list[int] = []  # for each of them, the index of the file's node
        for index, node in enumerate(model.graph.node):
            self.index = index
            self.add(node)
            self.origins += [index] * (len(self.nodes) - len(self.origins))

    # Facts for rewrites.

    def constant(self, name: str) -> Array | None:
        """Return the value of the ONNX tensor `name` if it is a constant, otherwise None."""
        return self._arrays.get(name)

    def shape(self, name: str) -> tuple[int, ...]:
        """Return the static shape of `name`.

        Raises:
            UnsupportedModel: it is not known.
        """
        shape = static_shape(self.types.get(name))
        if shape is None:
            raise UnsupportedModel(f"the shape of {name!r} is only known at run time")
        return shape

    def infer_shape(self, node: onnx.NodeProto, output: str = "") -> tuple[int, ...]:
        """Return the static shape of an output of `node`, the first by default.

        Raises:
            UnsupportedModel: it depends on input values.
        """
        shape = static_shape(self._infer_output_types(node).get(output or node.output[0]))
        if shape is None:
            raise UnsupportedModel(
                f"{node.op_type}: the shape of its output depends on input values"
            )
        return shape

    def dtype(self, name: str) -> np.dtype[Any]:
        """Return the element type of `name`."""
        from onnx.helper import tensor_dtype_to_np_dtype

        dtype: np.dtype[Any] = tensor_dtype_to_np_dtype(self.types[name].tensor_type.elem_type)
        return np.dtype(dtype)

    # Actions of rewrites.

    def const(self, value: Array, name: str | None = None) -> str:
        """Add a constant tensor to the new ONNX graph and return its name."""
        from onnx.helper import make_tensor_type_proto, np_dtype_to_tensor_dtype

        name = self.fresh_name() if name is None else name
        self._arrays[name] = value
        self.types[name] = make_tensor_type_proto(
            np_dtype_to_tensor_dtype(value.dtype), value.shape
        )
        return name

    def make_node(
        self, op_type: str, *inputs: str, outputs: Iterable[str] = (), **attrs: Any
    ) -> Node:
        """Create a standard ONNX node without adding it; by default it has one new output."""
        from onnx.helper import make_node

        return make_node(op_type, inputs, list(outputs) or [self.fresh_name()], **attrs)

    def add_op(self, op_type: str, *inputs: str, **attributes: Any) -> str:
        """Add a standard ONNX node to the new graph; return the name of its first output."""
        self.add(node := self.make_node(op_type, *inputs, **attributes))
        return str(node.output[0])

    def cast(self, name: str, dtype: Any, outputs: Iterable[str] = ()) -> str:
        """Add an ONNX Cast of the tensor `name` to NumPy's `dtype`; return the result's name."""
        from onnx.helper import np_dtype_to_tensor_dtype

        return self.add_op(
            "Cast", name, outputs=outputs, to=np_dtype_to_tensor_dtype(np.dtype(dtype))
        )

    def add(self, node: onnx.NodeProto) -> None:
        """Add an ONNX node to the new graph: fold it to a constant, rewrite it, or keep it.

        Raises:
            UnsupportedModel: it cannot be compiled.
        """
        name = operator_name(node)
        if len(self.nodes) > MAX_NODES:
            raise UnsupportedModel(
                f"{name}: unrolled, the graph exceeds {MAX_NODES} nodes. "
                "Export the model with fewer steps"
            )
        try:
            if self._try_fold(node):
                return
            if name not in self._rewrites or not self.try_rewrite(self._rewrites[name], node):
                self.keep_node(node)
        except UnsupportedModel:
            raise
        except Exception as error:
            text = " ".join(str(error).split())[:200]
            raise UnsupportedModel(f"{name}: {type(error).__name__}: {text}") from error

    def try_rewrite(self, rewrite: Rewrite, node: onnx.NodeProto) -> bool:
        """Apply `rewrite` to `node`; return whether it added nodes or results in its place."""
        before = len(self.nodes)
        rewrite(node, self)
        return len(self.nodes) > before or any(name in self._arrays for name in node.output)

    def keep_node(self, node: onnx.NodeProto, like: onnx.NodeProto | None = None) -> None:
        """Add an ONNX node unchanged. Its output types are inferred from `like`, if given.

        Raises:
            UnsupportedModel: its results have no static shape.
        """
        types = self._infer_output_types(like or node)
        self.types.update(types)
        for name in node.output:
            kind = types.get(name)
            if kind is not None and kind.HasField("tensor_type") and static_shape(kind) is None:
                raise UnsupportedModel(
                    f"{node.op_type}: the shape of its output depends on input values"
                )
        self.nodes.append(node)

    def fresh_name(self) -> str:
        """Return a tensor name that the ONNX graph does not use yet."""
        return next(self._names)

    def _try_fold(self, node: onnx.NodeProto) -> bool:
        """Constant-fold `node` if it needs only shapes and constants; return whether it did."""
        if operator_name(node) in ("Shape", "Size"):
            shape = static_shape(self.types.get(node.input[0]))
            if shape is None:
                return False
            # The reference takes the shape from an array. This one needs no memory.
            inputs: list[Array | None] = [np.broadcast_to(np.float32(0), shape)]
        elif node.op_type in UNFOLDED_OPERATORS or any(
            i and i not in self._arrays for i in node.input
        ):
            return False
        else:
            inputs = [self._arrays.get(name) for name in node.input]
        # An element has at least one byte, so what has more of them is not even computed.
        results = evaluate(node, inputs, self.opsets, max_elements=_FOLD_BYTES)
        if results is None or sum(r.nbytes for r in results) > _FOLD_BYTES:
            return False
        for name, value in zip(filter(None, node.output), results, strict=True):
            self.const(value, name)
        return True

    def _infer_output_types(self, node: onnx.NodeProto) -> Mapping[str, onnx.TypeProto]:
        """Return the types of the outputs of `node` that ONNX can infer."""
        from onnx import defs, numpy_helper
        from onnx.shape_inference import infer_node_outputs

        like = shape_inference_stand_in(node)
        try:
            schema = defs.get_schema(like.op_type, self.opset, like.domain)
        except defs.SchemaError:
            return {}
        input_types = {name: self.types[name] for name in node.input if name in self.types}
        if len(input_types) < len({name for name in node.input if name}):
            return {}
        small = {
            name: numpy_helper.from_array(self._arrays[name], name)
            for name in node.input
            if name in self._arrays and self._arrays[name].size <= _SHAPE_VALUES
        }
        try:
            return dict(
                infer_node_outputs(schema, like, input_types, small, opset_imports=self.opsets)
            )
        except Exception as error:
            reason = str(error).strip().splitlines()[0] if str(error) else type(error).__name__
            raise UnsupportedModel(f"{node.op_type}: {reason}") from error

    def submodel(self, inputs: Collection[str], outputs: Sequence[str]) -> onnx.ModelProto:
        """Extract the ONNX submodel that computes the tensors `outputs` from `inputs`."""
        from onnx import TypeProto, helper, numpy_helper

        needed = set(outputs)
        nodes = list[Any]()
        for node in reversed(self.nodes):
            if needed.intersection(node.output):
                nodes.insert(0, node)
                needed |= {*node.input, *outer_refs(node)} - {"", *inputs}
        input_infos, output_infos = (
            [helper.make_value_info(name, self.types.get(name, TypeProto())) for name in side]
            for side in (inputs, outputs)
        )
        tensors = [numpy_helper.from_array(a, n) for n, a in self._arrays.items() if n in needed]
        graph = helper.make_graph(nodes, "graph", input_infos, output_infos, initializer=tensors)
        return helper.make_model(graph, opset_imports=self.opsets, ir_version=self.model.ir_version)


def static_shape(kind: onnx.TypeProto | None) -> tuple[int, ...] | None:
    """Return the shape of a tensor type if every dimension is a number."""
    if kind is None or not kind.tensor_type.HasField("shape"):
        return None
    dims = kind.tensor_type.shape.dim
    if not all(dim.HasField("dim_value") for dim in dims):
        return None
    return tuple(dim.dim_value for dim in dims)


def outer_refs(node: onnx.NodeProto) -> Iterable[str]:
    """Yield the names that the subgraphs of `node` may read from outside."""
    for attribute in node.attribute:
        for inner in attribute.g.node:
            yield from inner.input
            yield from outer_refs(inner)
