"""Random ONNX graphs: their file, their references, and how they are quantised."""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np
from onnx import TensorProto, helper, numpy_helper

from tests.fuzz.graphs.graph import Graph, Grower, Node, NoReference, fitted, symmetric
from tinymlaas.models.onnx.ort import ort  # with its telemetry off

_ROUNDING = ("QuantizeLinear", "DynamicQuantizeLinear", "QLinearConv", "QLinearMatMul")


@dataclass
class OnnxGraph(Graph):
    """With `as_nodes`, constants are Constant nodes. An `open_batch` of 1 is declared by name."""

    opset: int = 17
    as_nodes: bool = False
    open_batch: bool = False

    def file(self) -> bytes:
        return self._model().SerializeToString()

    def _model(self):
        read = dict.fromkeys(name for node in self.nodes for name in node.inputs)
        data = [numpy_helper.from_array(self.constants[n], n) for n in read if n in self.constants]
        nodes = [helper.make_node(n.op, n.inputs, n.outputs, **n.attributes) for n in self.nodes]
        for node in nodes:
            if "." in node.op_type:
                node.domain, _, node.op_type = node.op_type.rpartition(".")
        if self.as_nodes:
            nodes[:0] = [helper.make_node("Constant", [], [each.name], value=each) for each in data]
        inputs, outputs = ([*map(self._declared, side)] for side in (self.inputs, self.outputs))
        graph = helper.make_graph(nodes, "g", inputs, outputs, [] if self.as_nodes else data)
        versions = {"": self.opset} | {node.domain: 1 for node in nodes if node.domain}
        opsets = [helper.make_opsetid(*each) for each in versions.items()]
        return helper.make_model(graph, opset_imports=opsets, ir_version=10)

    def _declared(self, name: str):
        if name not in self.values:
            return helper.make_empty_tensor_value_info(name)
        like = self.values[name][0]
        shape = list(like.shape)
        if self.open_batch and shape[:1] == [1] and len(shape) > 1:
            shape[0] = "batch"
        return helper.make_tensor_value_info(
            name, helper.np_dtype_to_tensor_dtype(like.dtype), shape
        )

    def reference(self):
        options = ort.SessionOptions()
        options.graph_optimization_level = ort.GraphOptimizationLevel.ORT_DISABLE_ALL
        options.intra_op_num_threads, options.log_severity_level = 1, 4
        session = _tried(ort.InferenceSession, self.file(), options, ["CPUExecutionProvider"])
        return lambda sample: _tried(session.run, None, dict(zip(self.inputs, sample, strict=True)))

    def arbiter(self, sample):
        """Return what ONNX's own implementation computes, in double precision."""
        from onnx.reference import ReferenceEvaluator
        from onnx.reference.op_run import OpRun

        class LRN(OpRun):
            """By its definition: ONNX's own takes the batch size for the number of channels."""

            def _run(self, x, alpha, beta, bias, size):
                near = [
                    x[:, max(c - (size - 1) // 2, 0) : c + size // 2 + 1] for c in range(x.shape[1])
                ]
                sums = np.stack([(each**2).sum(axis=1) for each in near], axis=1)
                return ((x / (bias + alpha / size * sums) ** beta).astype(x.dtype),)

        class GlobalMaxPool(OpRun):
            """ONNX's own is right only for images."""

            def _run(self, x):
                return (x.max(axis=tuple(range(2, x.ndim)), keepdims=True),)

        def wide(array):
            return array.astype("f8") if array.dtype.kind == "f" else array

        double = replace(
            self,
            constants={name: wide(array) for name, array in self.constants.items()},
            values={name: [wide(arrays[0])] for name, arrays in self.values.items()},
            nodes=[
                replace(node, attributes={"to": TensorProto.DOUBLE})
                if node.attributes.get("to") == TensorProto.FLOAT
                else node
                for node in self.nodes
            ],
        )
        for graph, given in ((double, [*map(wide, sample)]), (self, sample)):
            try:
                with np.errstate(all="ignore"):
                    feeds = dict(zip(self.inputs, given, strict=True))
                    return ReferenceEvaluator(graph._model(), new_ops=[LRN, GlobalMaxPool]).run(
                        None, feeds
                    )
            except Exception:  # some of its operators take no doubles
                continue
        return None

    def rounds(self, node: Node) -> bool:
        return node.op in _ROUNDING and (node.op, node.inputs[0] in self.inputs) != (
            "QuantizeLinear",
            True,
        )


def _tried(function, *arguments):
    try:
        return function(*arguments)
    except Exception as error:  # onnxruntime's have no common base
        raise NoReference(str(error)) from None


class OnnxGrower(Grower):
    """Calling it adds a node. An array or a number among its inputs becomes a constant."""

    def __init__(self, rng: np.random.Generator, *, quantised: bool) -> None:
        super().__init__(OnnxGraph(), rng, quantised=quantised)
        self.graph.opset = self.opset = self.pick(11 + 2 * quantised, 13, 15, 17, 18, 19, 21, 22)
        self.graph.as_nodes = self.chance(0.15)
        self.unsigned, self.per_channel = self.chance(0.4), self.chance(0.6)
        self.gaps = self.pick(0, 0, 0.2)  # the share of tensors that stay float
        self._integers: dict[str, tuple[str, str, str]] = {}  # the inputs of DequantizeLinear

    def __call__(self, op: str, *inputs, results: int = 1, **attributes):
        names = tuple(each if isinstance(each, str) else self._fixed(each) for each in inputs)
        outputs = tuple(self.name() for _ in range(results))
        given = {key: value for key, value in attributes.items() if value is not None}
        self.add(Node(op, names, outputs, given))
        return outputs[0] if results == 1 else outputs

    def _fixed(self, data) -> str:
        array = np.asarray(data)
        return self.constant(array.astype("f4") if array.dtype.kind == "f" else array)

    def real(self, op: str, *inputs, **attributes) -> str:
        """Add a node whose result is quantised if the graph is."""
        return self.stepped(self(op, *inputs, **attributes))

    def moved(self, op: str, x: str, *inputs, **attributes) -> str:
        """Add a node whose result mostly keeps the quantisation of `x`."""
        like = self._integers.get(x) if self.chance(0.8) else None
        return self.stepped(self(op, x, *inputs, **attributes), like and like[1:])

    def since(self, opset: int, op: str, x: str, **given):
        """Add a node whose first attribute is an input from `opset` on."""
        if self.opset < opset:
            return self(op, x, **given)
        first = given.pop(next(iter(given)))
        return self(op, x, *([] if first is None else [first]), **given)

    def quantisation(self, arrays) -> tuple[str, str]:
        scale, zero = fitted(arrays)
        return self._fixed(scale), self._fixed(self._narrow(zero))

    def _narrow(self, steps) -> np.ndarray:
        return np.asarray(steps + 128 * self.unsigned).astype("u1" if self.unsigned else "i1")

    def stepped(self, x: str, how: tuple[str, str] | None = None) -> str:
        if not self.quantised or self.chance(self.gaps):
            return x
        how = how or self.quantisation(self.graph.values[x])
        return self.dequantised(self("QuantizeLinear", x, *how), *how)

    def dequantised(self, *integers: str) -> str:
        self._integers[x := self("DequantizeLinear", *integers)] = integers
        return x

    def integers(self, x: str) -> tuple[str, str, str]:
        """Return the integers that `x` is dequantised from, their scale and their zero point."""
        if x not in self._integers:
            raise NoReference("not quantised")
        return self._integers[x]

    def operand(self, data):
        """Return a constant as quantisers leave the operand of an Add; a tensor as it is."""
        if isinstance(data, str) or not self.quantised or self.chance(0.3):
            return data
        scale, zero = fitted([data])
        steps = self._narrow(np.clip(np.rint(data / scale) + zero, -128, 127))
        return self("DequantizeLinear", steps, scale, self._narrow(zero))

    def weighted(self, x: str, data: np.ndarray, axis: int, channels: int) -> list:
        """Return weights, whose output channels lie along `axis`, and mostly a bias."""
        bias = [self.weights(channels)] if channels and self.chance(0.8) else []
        if x not in self._integers:
            return [data, *bias]
        along = axis if self.per_channel and data.shape[axis] == (channels or -1) else None
        steps, scale = symmetric(data, along)
        made = [self("DequantizeLinear", steps, scale, np.zeros_like(scale, "i1"), axis=along)]
        scale = scale * self.graph.constants[self._integers[x][1]]
        for each in bias:
            whole = np.clip(np.rint(each / scale), -(2**24), 2**24).astype("i4")
            made.append(self("DequantizeLinear", whole, scale, axis=0))
        return made

    def entered(self, arrays: list[np.ndarray]) -> str:
        if not self.quantised or self.chance(0.7):
            return self.stepped(self.given(arrays))
        scale, zero = fitted(arrays)
        steps = [self._narrow(np.clip(np.rint(x / scale) + zero, -128, 127)) for x in arrays]
        return self.dequantised(self.given(steps), *self.quantisation(arrays))

    def left(self, x: str) -> str:
        return self._integers[x][0] if x in self._integers and self.chance(0.3) else x
