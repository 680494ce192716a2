"""Random TFLite graphs: their file, their references, and how they are quantised."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import numpy as np

from tests.fuzz.graphs.graph import Graph, Grower, Node, NoReference, fitted, symmetric
from tests.support.workers.compilers.tvm.tflite_models import Op, Tensor, build

# What TensorFlow's converter does with the quantisation of a result: it keeps that of the
# operands, fits it to the result, or prescribes it. Other operators stay float.
_KEEPING = """AVERAGE_POOL_2D CONCATENATION DEPTH_TO_SPACE EXPAND_DIMS GATHER MAXIMUM MAX_POOL_2D
    MINIMUM PACK PAD PADV2 REDUCE_MAX REDUCE_MIN RESHAPE RESIZE_BILINEAR RESIZE_NEAREST_NEIGHBOR
    REVERSE_V2 SLICE SPACE_TO_DEPTH SPLIT SPLIT_V SQUEEZE STRIDED_SLICE TILE TRANSPOSE UNPACK"""
_FITTING = """ABS ADD CONV_2D DEPTHWISE_CONV_2D FULLY_CONNECTED HARD_SWISH LEAKY_RELU MEAN MUL PRELU
    RELU RELU6 RELU_N1_TO_1 SQUARED_DIFFERENCE SUB SUM TRANSPOSE_CONV"""
KEEPING, FITTING = frozenset(_KEEPING.split()), frozenset(_FITTING.split())
_PRESCRIBED = {"LOGISTIC": (1 / 256, -128), "SOFTMAX": (1 / 256, -128), "TANH": (1 / 128, 0)}
_CHANNELS = {"CONV_2D": 0, "DEPTHWISE_CONV_2D": 3, "FULLY_CONNECTED": 0, "TRANSPOSE_CONV": 0}


@dataclass
class TfliteGraph(Graph):
    """`steps` has the scale, the zero point and the axis of each quantised tensor.

    A node's attribute ``table`` names its options; the others are their fields.
    """

    steps: dict[str, tuple] = field(default_factory=dict)
    types: dict[str, str] = field(default_factory=dict)  # of results that have no values yet
    nameless: bool = False  # only inputs and outputs have names

    def file(self) -> bytes:
        used = (name for node in self.nodes for name in (*node.inputs, *node.outputs) if name)
        numbers = {name: n for n, name in enumerate(dict.fromkeys([*self.inputs, *used]))}

        def numbered(names):
            return [numbers.get(name, -1) for name in names]

        operators = []
        for node in self.nodes:
            fields = dict(node.attributes)
            table = fields.pop("table", "")
            ends = numbered(node.inputs), numbered(node.outputs)
            operators.append(Op(node.op, *ends, table and f"{table}Options", fields))
        tensors = [*map(self._tensor, numbers)]
        if self.nameless:
            for name in numbers.keys() - {*self.inputs, *self.outputs}:
                tensors[numbers[name]] = replace(tensors[numbers[name]], name="")
        return build(tensors, operators, numbered(self.inputs), numbered(self.outputs))

    def _tensor(self, name: str) -> Tensor:
        data = self.constants.get(name)
        like = self.values[name][0] if name in self.values else data
        kind = ((), self.types[name]) if like is None else (like.shape, like.dtype.name)
        return Tensor(*kind, data, *self.steps.get(name, ()))

    def reference(self):
        # The reference kernel of SUM ignores scales, and that of TILE takes no int8.
        lacking = any(n.op in ("SUM", "TILE") and n.outputs[0] in self.steps for n in self.nodes)
        kernels = "BUILTIN_WITHOUT_DEFAULT_DELEGATES" if lacking else "BUILTIN_REF"
        return open_litert(self.file(), kernels)

    def rounds(self, node: Node) -> bool:
        averages = node.op in ("AVERAGE_POOL_2D", "RESIZE_BILINEAR")
        return node.outputs[0] in self.steps and (averages or node.op not in KEEPING)

    def _shown(self, name: str) -> str:
        scale, zero = self.steps.get(name, (None, 0))[:2]
        return super()._shown(name) + (f"@{np.max(scale):.4g},{zero}" if scale is not None else "")


def open_litert(model: bytes, kernels: str):
    """Return what runs a `model` on one sample. Either may raise `NoReference`."""
    from ai_edge_litert.interpreter import Interpreter, OpResolverType

    try:
        lite = Interpreter(
            model_content=model, experimental_op_resolver_type=OpResolverType[kernels]
        )
        lite.allocate_tensors()
    except (RuntimeError, ValueError) as error:
        raise NoReference(str(error)) from None
    inputs = [each["index"] for each in lite.get_input_details()]
    outputs = [each["index"] for each in lite.get_output_details()]

    def run(sample):
        try:
            for number, value in zip(inputs, sample, strict=True):
                lite.set_tensor(number, value)
            lite.invoke()
            return [np.array(lite.get_tensor(number)) for number in outputs]
        except (RuntimeError, ValueError) as error:
            raise NoReference(str(error)) from None

    return run


class TfliteGrower(Grower):
    """Calling it adds an operator on real numbers, as int8 if the graph is and the operator can."""

    def __init__(self, rng: np.random.Generator, *, quantised: bool) -> None:
        super().__init__(TfliteGraph(), rng, quantised=quantised)
        self.float_ends = self.chance(0.25)
        self.graph.nameless = self.chance(0.1)

    def __call__(self, op: str, *inputs, results: int = 1, dtype: str = "float32", **attributes):
        steps = self.graph.steps
        names = [each if isinstance(each, str) else self._fixed(each) for each in inputs]
        outputs = tuple(self.name() for _ in range(results))
        node = Node(op, tuple(names), outputs, attributes)
        if self.quantised and op in {*KEEPING, *FITTING, *_PRESCRIBED} and dtype == "float32":
            first = next((n for n in names if self._is_real(n) and n in self.graph.values), "")
            x = self.narrow(first)
            node = replace(node, inputs=tuple(x if name == first else name for name in names))
            how = steps[x] if op in KEEPING else _PRESCRIBED.get(op) or self._fitted(node)
            steps.update(dict.fromkeys(outputs, how))
            operands, dtype = self._operands(node, x, how if op in KEEPING else None), "int8"
        else:
            operands = [*map(self.wide, names)]
        self.graph.types.update(dict.fromkeys(outputs, dtype))
        self.add(replace(node, inputs=tuple(operands)))
        return outputs[0] if results == 1 else outputs

    def _fixed(self, data) -> str:
        array = np.asarray(data)
        return self.constant(array.astype("f4" if array.dtype.kind == "f" else "i4"))

    def _is_real(self, name: str) -> bool:
        like = self.graph.values[name][0] if name in self.graph.values else None
        like = self.graph.constants.get(name, like)
        return name in self.graph.steps or (like is not None and like.dtype.kind == "f")

    def _fitted(self, node: Node) -> tuple:
        """Return the quantisation for what `node` computes in float32."""
        graph = self.graph
        values = {name: graph.values[name][:2] for name in node.inputs if name in graph.values}
        for name in values.keys() & graph.steps.keys():
            scale, zero = graph.steps[name]
            values[name] = [(each.astype("f4") - zero) * np.float32(scale) for each in values[name]]
        twin = replace(graph, values=values, steps={}, types={node.outputs[0]: "float32"})
        return fitted(self.computed(twin.alone(node))[0])

    def _operands(self, node: Node, x: str, how: tuple | None) -> list[str]:
        """Return the inputs of `node` as integers, all quantised by `how` if that is given."""
        graph, made, scale = self.graph, [], None
        for name in node.inputs:
            data = graph.constants.get(name)
            if not self._is_real(name):
                made.append(name)
            elif data is None:
                made.append(self.narrow(name, how))
            elif node.op not in _CHANNELS:
                made.append(self.constant(_steps(data, *(own := how or fitted([data])))))
                graph.steps[made[-1]] = own
            elif scale is None:
                axis = _CHANNELS[node.op]
                one = node.op == "FULLY_CONNECTED" and self.chance(0.6)
                whole, scale = symmetric(data, None if one else axis)
                made.append(self.constant(whole))
                graph.steps[made[-1]] = scale, 0, axis
            else:
                scale = scale * np.float32(graph.steps[x][0])
                whole = np.clip(np.rint(data / scale), -(2**24), 2**24).astype("i4")
                made.append(self.constant(whole))
                graph.steps[made[-1]] = scale, 0, 0
        return made

    def narrow(self, x: str, how: tuple | None = None) -> str:
        """Return `x` as int8, quantised by `how` if that is given."""
        if not x:
            raise NoReference("no real numbers")
        if x in self.graph.steps and how in (None, self.graph.steps[x]):
            return x
        self.graph.steps[y := self.name()] = how or fitted(self.graph.values[x])
        self.graph.types[y] = "int8"
        self.add(Node("QUANTIZE", (x,), (y,)))
        return y

    def wide(self, x: str) -> str:
        """Return `x` as float32 if it is quantised."""
        if x not in self.graph.steps:
            return x
        self.graph.types[y := self.name()] = "float32"
        self.add(Node("DEQUANTIZE", (x,), (y,)))
        return y

    def entered(self, arrays: list[np.ndarray]) -> str:
        if not self.quantised or self.float_ends:
            return self.given(arrays)
        how = fitted(arrays)
        self.graph.steps[x := self.given([_steps(each, *how) for each in arrays])] = how
        return x

    def left(self, x: str) -> str:
        return self.wide(x) if self.float_ends else x


def _steps(data: np.ndarray, scale: float, zero: int) -> np.ndarray:
    return np.asarray(np.clip(np.rint(data / scale) + zero, -128, 127), "i1")
