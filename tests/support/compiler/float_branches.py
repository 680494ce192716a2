"""Draws ONNX models whose many small branches reach every vector kernel of floats."""

from __future__ import annotations

import numpy as np
import onnx
from onnx import TensorProto, helper, numpy_helper

FEW_CHANNELS = (1, 3, 4, 7, 8, 9, 12, 16, 21, 24, 40)
MANY_CHANNELS = (16, 17, 32, 48, 56, 65, 72, 88, 100, 136)  # for several vectors of AVX-512


class Branches:
    """A model under construction. Each `draw_` method adds a branch with its own input."""

    def __init__(self, seed: int, channels=FEW_CHANNELS) -> None:
        self.channels = channels
        self.rng = np.random.default_rng(seed)
        self.nodes: list[onnx.NodeProto] = []
        self.constants: list[TensorProto] = []
        self.inputs: dict[str, np.ndarray] = {}
        self.outputs: list[str] = []

    def file(self) -> bytes:
        inputs = [_describe(name, data.shape) for name, data in self.inputs.items()]
        outputs = [_describe(name, None) for name in self.outputs]
        graph = helper.make_graph(self.nodes, "branches", inputs, outputs, self.constants)
        model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 20)], ir_version=9)
        return onnx.shape_inference.infer_shapes(model).SerializeToString()

    def pick(self, *choices):
        return choices[self.rng.integers(len(choices))]

    def add_input(self, *shape: int, data=None) -> str:
        name = f"x{len(self.inputs)}"
        self.inputs[name] = np.float32(self.rng.normal(size=shape) if data is None else data)
        return name

    def add_constant(self, data) -> str:
        self.constants.append(numpy_helper.from_array(np.asarray(data), f"c{len(self.constants)}"))
        return self.constants[-1].name

    def add_weights(self, *shape: int, scale: float = 1.0) -> str:
        return self.add_constant(np.float32(self.rng.normal(0, scale, shape)))

    def add_node(self, operator: str, *inputs: str, **attributes) -> str:
        name = f"t{len(self.nodes)}"
        self.nodes.append(helper.make_node(operator, inputs, [name], **attributes))
        return name

    def add_convolution(self, x: str, inputs: int, outputs: int, window, **attributes) -> str:
        depth = inputs // attributes.get("group", 1)
        weights = self.add_weights(outputs, depth, *window, scale=(depth * np.prod(window)) ** -0.5)
        return self.add_node("Conv", x, weights, self.add_weights(outputs), **attributes)

    def finish(self, x: str, channel_shape=None, other: str | None = None) -> None:
        """End a branch with a random activation. `other` is a tensor of the same shape as `x`."""
        match self.pick("none", "relu", "silu", "gelu", "slopes", "sum", "silu and sum"):
            case "relu":
                x = self.add_node("Relu", x)
            case "gelu":
                x = self.add_node("Gelu", x, approximate=self.pick("none", "tanh"))
            case "slopes" if channel_shape:
                x = self.add_node("PRelu", x, self.add_weights(*channel_shape))
            case "sum" if other:
                x = self.add_node("Tanh", self.add_node("Add", x, other))
            case "silu" | "silu and sum" as kind:
                x = self.add_node("Mul", x, self.add_node("Sigmoid", x))
                x = self.add_node("Add", other, x) if other and kind != "silu" else x
        self.outputs.append(x)

    def draw_convolution(self, kind: str = "plain") -> None:
        counts = {"plain": 1, "grouped": self.pick(2, 3), "depthwise": self.pick(*self.channels)}
        groups = counts[kind]
        inputs = groups * (1 if kind == "depthwise" else self.pick(*self.channels))
        outputs = groups * (
            self.pick(1, 1, 2) if kind == "depthwise" else self.pick(*self.channels)
        )
        window = self.pick((1, 1), (3, 3), (3, 3), (1, 5), (5, 2), (4, 1))
        dilations = self.pick((1, 1), (1, 1), (2, 3))
        reach = [(size - 1) * step + 1 for size, step in zip(window, dilations, strict=True)]
        sides = reach + self.rng.integers(0, (9, self.pick(1, 22, 22)))
        x = self.add_input(self.pick(1, 1, 2), inputs, *sides)
        attributes = {
            "group": groups,
            "dilations": dilations,
            "strides": self.pick((1, 1), (1, 1), (2, 2), (1, 3)),
            "pads": self.rng.integers(0, reach * 2).tolist(),
        }
        self.finish(self.add_convolution(x, inputs, outputs, window, **attributes), (outputs, 1, 1))

    def draw_winograd(self, sides=None, channels: int = 0) -> None:
        channels = channels or self.pick(16, 21, 32, 72)
        outputs = self.pick(channels, channels, 30)
        x = self.add_input(self.pick(1, 1, 2), channels, *(sides or self.rng.integers(11, 40, 2)))
        x = self.add_node("Relu", x)
        y = self.add_convolution(x, channels, outputs, (3, 3), pads=[1] * 4)
        self.finish(y, (outputs, 1, 1), x if outputs == channels else None)

    def draw_matmul(self) -> None:
        rows, depth, columns = (self.pick(*self.channels, 50) for _ in range(3))
        operands = []
        for batch, shape in (((2, 1), (rows, depth)), (self.pick((), (3,)), (depth, columns))):
            if self.pick(False, True):
                order = [*range(len(batch)), len(batch) + 1, len(batch)]
                turned = self.add_input(*batch, *shape[::-1])
                operands.append(self.add_node("Transpose", turned, perm=order))
            else:
                operands.append(self.add_input(*batch, *shape))
        self.finish(self.add_node("MatMul", *operands), (columns,))

    def draw_formula(self) -> None:
        shape = [self.pick(1, 2, 3), self.pick(1, 5), self.pick(*self.channels)]
        x = self.add_input(*shape)
        for _ in range(3):
            other = self.add_input(*(self.pick(1, size) for size in shape))
            operands = self.pick((x, other), (other, x), (x, x))
            x = self.add_node(self.pick("Add", "Sub", "Mul", "Max", "Min"), *operands)
            x = self.add_node(self.pick("Tanh", "Abs", "Elu", "Erf", "HardSwish"), x)
        self.outputs.append(x)

    def draw_rows(self) -> None:
        for operator in ("Softmax", "LayerNormalization"):
            size = self.pick(*self.channels[1:], 133, 700)
            gains = [self.add_weights(size) for _ in range(2 * (operator != "Softmax"))]
            self.outputs.append(self.add_node(operator, self.add_input(3, size), *gains, axis=-1))

    def draw_reduction(self) -> None:
        for axis in (1, 2):
            x = self.add_input(2, self.pick(3, 20, 70), self.pick(*self.channels, 300))
            operator = self.pick("ReduceMean", "ReduceSum", "ReduceMax", "ReduceMin")
            self.outputs.append(self.add_node(operator, x, self.add_constant(np.int64([axis]))))

    def draw_pool(self) -> None:
        x = self.add_input(self.pick(1, 2), self.pick(*self.channels), *self.rng.integers(3, 16, 2))
        window = {"kernel_shape": self.pick((2, 2), (3, 3)), "strides": self.pick((1, 1), (2, 2))}
        pads = self.rng.integers(0, 2, 4).tolist()
        operator = self.pick("MaxPool", "AveragePool")
        self.outputs.append(self.add_node(operator, x, pads=pads, **window))
        self.outputs.append(self.add_node("GlobalAveragePool", x))

    def draw_movement(self) -> None:
        x = self.add_input(
            self.pick(*self.channels), 9, self.pick(*self.channels), self.pick(2, 11)
        )
        self.outputs.append(self.add_node("Transpose", x, perm=self.rng.permutation(4).tolist()))
        self.outputs.append(self.add_node("Concat", x, self.add_node("Neg", x), axis=2))

    def draw_recurrent(self) -> None:
        for operator, gates in (("LSTM", 4), ("GRU", 3)):
            units, depth = self.pick(*self.channels), self.pick(*self.channels)
            shapes = ((gates * units, depth), (gates * units, units), (2 * gates * units,))
            arrays = [self.add_weights(1, *shape, scale=0.3) for shape in shapes]
            attributes = {"hidden_size": units, "direction": self.pick("forward", "reverse")}
            if operator == "GRU":
                attributes["linear_before_reset"] = self.pick(0, 1)
            x = self.add_input(self.pick(1, 7), self.pick(1, 3), depth)
            self.outputs.append(self.add_node(operator, x, *arrays, **attributes))


def draw_branches(seed: int, channels=FEW_CHANNELS) -> Branches:
    """Return a model with one or two branches of each kind."""
    branches = Branches(seed, channels)
    for kind in ("plain", "grouped", "depthwise"):
        branches.draw_convolution(kind)
    branches.draw_winograd()
    branches.draw_matmul()
    branches.draw_formula()
    branches.draw_rows()
    branches.draw_reduction()
    branches.draw_pool()
    branches.draw_movement()
    branches.draw_recurrent()
    return branches


def _describe(name: str, shape) -> onnx.ValueInfoProto:
    return helper.make_tensor_value_info(name, TensorProto.FLOAT, shape)
