"""Small float networks with every kind of layer that is compressed, and samples for them."""

import io

import numpy as np
import onnx
from ai_edge_litert.interpreter import Interpreter, OpResolverType
from onnx import TensorProto, helper, numpy_helper

from tinymlaas.models.graph import Graph, Tensor, constant, indices, to_tflite
from tinymlaas.prepare.compression.network import to_graph

SAME, VALID, RELU, RELU6 = 0, 1, 1, 3


class Builder(Graph):
    def __init__(self, *shape):
        super().__init__([Tensor(shape)])
        self.random = np.random.default_rng(1)

    def weights(self, *shape, fan):
        return constant(self.random.normal(size=shape) * (2 / fan) ** 0.5)

    def conv(self, x, depth, kernel, stride=1, dilation=1, padding=SAME, act=RELU, each=False):
        reach = [(k - 1) * dilation * (padding == VALID) for k in kernel]
        sides = [-(-(n - r) // stride) for n, r in zip(x.shape[1:3], reach, strict=True)]
        shape = (1, *kernel, depth) if each else (depth, *kernel, x.shape[3])
        options = {"depth_multiplier": depth // x.shape[3]} if each else {}
        return self.add(
            "DEPTHWISE_CONV_2D" if each else "CONV_2D",
            x,
            self.weights(*shape, fan=np.prod(shape) / depth),
            self.weights(depth, fan=50),
            shape=(1, *sides, depth),
            padding=padding,
            stride_h=stride,
            stride_w=stride,
            dilation_h_factor=dilation,
            dilation_w_factor=dilation,
            fused_activation_function=act,
            **options,
        )

    def pool(self, name, x, size, stride):
        sides = [-(-n // stride) for n in x.shape[1:3]]
        window = {
            "filter_height": size,
            "filter_width": size,
            "stride_h": stride,
            "stride_w": stride,
        }
        return self.add(name, x, shape=(1, *sides, x.shape[3]), padding=SAME, **window)

    def layer(self, x, depth, act=0):
        count = int(np.prod(x.shape))
        given = self.reshape(x, (1, count)), self.weights(depth, count, fan=count)
        bias = self.weights(depth, fan=50)
        return self.add(
            "FULLY_CONNECTED", *given, bias, shape=(1, depth), fused_activation_function=act
        )


def dense(*layers):
    """Return a TFLite model of pairs of weights (outputs by inputs) and biases, with ReLUs."""
    g = Graph([x := Tensor((1, len(layers[0][0][0])))])
    for at, (weights, bias) in enumerate(layers, 1):
        given = constant(np.array(weights, float)), constant(np.array(bias, float))
        act = RELU if at < len(layers) else 0
        x = g.add("FULLY_CONNECTED", x, *given, shape=(1, len(bias)), fused_activation_function=act)
    g.outputs = [x]
    return to_tflite.write(g, ["x", "y"])


def of_all_kinds():
    g = Builder(1, 11, 9, 3)
    x = g.conv(g.inputs[0], 8, (3, 2))
    x = g.add("ADD", x, g.conv(g.conv(x, 6, (3, 3), dilation=2, act=RELU6), 8, (1, 1), act=0))
    wide = g.conv(
        g.pad(x, [(0, 0), (1, 1), (0, 2), (0, 0)]), 16, (3, 3), 2, padding=VALID, each=True
    )
    other = g.add("HARD_SWISH", g.conv(x, 5, (3, 3), 2, act=0))
    other = g.add("MUL", other, g.weights(5, fan=2))
    x = g.add("CONCATENATION", wide, other, shape=(1, 6, 5, 21), axis=-1)
    x = g.conv(g.conv(x, 21, (3, 3), dilation=2, each=True), 10, (2, 2), padding=VALID)
    mean = g.add("MEAN", x, indices([1, 2]), shape=(1, 10), keep_dims=False)
    gate = g.add("LOGISTIC", g.layer(g.add("TANH", g.layer(mean, 4)), 10))
    x = g.pool("MAX_POOL_2D", g.add("MUL", x, g.reshape(gate, (1, 1, 1, 10))), 2, 2)
    x = g.add("LEAKY_RELU", g.layer(g.pool("AVERAGE_POOL_2D", x, 3, 1), 12), alpha=0.1)
    g.outputs = [g.layer(x, 4)]
    return g


def autoencoder():
    """Has a layer in its middle that is not compressed."""
    g = Builder(1, 8, 8, 1)
    x = g.conv(g.conv(g.inputs[0], 24, (3, 3), 2), 8, (3, 3))
    x = g.add("RESIZE_NEAREST_NEIGHBOR", x, indices([8, 8]), shape=(1, 8, 8, 8))
    g.outputs = [g.conv(g.conv(x, 24, (3, 3)), 1, (3, 3), act=0)]
    return to_tflite.write(g, ["x", "y"])


def waves(count, seed, noise=0.1):
    """Return three channels of one of four frequencies, and which."""
    random = np.random.default_rng(seed)
    labels, phases = random.integers(4, size=count), random.random((count, 3, 1)) * 6.3
    x = np.sin(np.arange(32) * (0.3 + 0.35 * labels)[:, None, None] + phases)
    return (x + noise * random.normal(size=x.shape)).astype(np.float32), labels


def wave_classifier(width=32, *, fitted=True):
    """Return an ONNX model as PyTorch writes it: 1-D, a residual, a concatenation, and logits."""
    from tinymlaas.models.onnx.ort import ort

    random = np.random.default_rng(width)
    shapes = {"a": (width, 3, 5), "b": (width, width, 3), "c": (width, width, 3)}
    values = {n: random.normal(size=s) * (2 / np.prod(s[1:])) ** 0.5 for n, s in shapes.items()}
    values |= {"w": random.normal(size=(4, 2 * width)) / width, "bias": np.zeros(4)}
    node = helper.make_node
    nodes = [
        node("Conv", ["x", "a"], ["a1"], pads=[2, 2], strides=[2]),
        node("Relu", ["a1"], ["a2"]),
        node("Conv", ["a2", "b"], ["b1"], pads=[1, 1]),
        node("Add", ["a2", "b1"], ["b2"]),
        node("Relu", ["b2"], ["b3"]),
        node("Conv", ["b3", "c"], ["c1"], pads=[1, 1]),
        node("Relu", ["c1"], ["c2"]),
        node("Concat", ["b3", "c2"], ["both"], axis=1),
        node("GlobalAveragePool", ["both"], ["mean"]),
        node("Flatten", ["mean"], ["flat"]),
        node("Gemm", ["flat", "w", "bias"], ["y"], transB=1),
    ]

    def written(output, count, batch):
        ends = [("x", (batch, 3, 32)), (output, (batch, count))]
        x, y = (helper.make_tensor_value_info(n, TensorProto.FLOAT, s) for n, s in ends)
        stored = [numpy_helper.from_array(v.astype(np.float32), n) for n, v in values.items()]
        graph = helper.make_graph(nodes, "waves", [x], [y], stored)
        opsets = [helper.make_opsetid("", 17)]
        return helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()

    if fitted:
        x, labels = waves(400, 0)
        (flat,) = ort.InferenceSession(written("flat", 2 * width, 400)).run(None, {"x": x})
        centred, wanted = flat - flat.mean(axis=0), 8 * np.eye(4)[labels]
        ridge = centred.T @ centred + np.eye(2 * width)
        values["w"] = np.linalg.solve(ridge, centred.T @ wanted).T
        values["bias"] = -values["w"] @ flat.mean(axis=0)
    return written("y", 4, 1)


def npz(**arrays):
    file = io.BytesIO()
    np.savez(file, **arrays)
    return file.getvalue()


def by_litert(model, samples):
    """Return the real results of a TFLite file or of a network, by LiteRT's reference kernels."""
    data = model if isinstance(model, bytes) else to_tflite.write(to_graph(model)[0])
    kernels = OpResolverType.BUILTIN_REF
    runner = Interpreter(model_content=data, experimental_op_resolver_type=kernels)
    runner.allocate_tensors()
    (given,), (result,), found = runner.get_input_details(), runner.get_output_details(), []
    (step, zero), (out_step, out_zero) = given["quantization"], result["quantization"]
    for x in samples:
        held = np.clip(np.rint(x / step) + zero, -128, 127) if step else x
        runner.set_tensor(given["index"], held.astype(given["dtype"]).reshape(given["shape"]))
        runner.invoke()
        found.append(
            (runner.get_tensor(result["index"]).astype(float) - out_zero) * (out_step or 1)
        )
    return np.array(found).reshape(len(found), -1)


def renamed(model, old, new):
    file = onnx.load_from_string(model)
    for node in file.graph.node:
        for names in (node.input, node.output):
            names[:] = [new if each == old else each for each in names]
    for value in (*file.graph.input, *file.graph.output):
        value.name = new if value.name == old else value.name
    return file.SerializeToString()


def in_groups(n):
    x = n("Relu", n.conv("x", 66, 4, 1, 1))
    x = n("Relu", n.conv(x, 105, 22, 3, 3, group=3, pads=[1] * 4))
    return n.dense(n("Flatten", n("GlobalAveragePool", x)), 2, 105)


def transposed(n):
    """None of its channels can be pruned."""
    x = n("ConvTranspose", "x", n.weights(4, 128, 6, 6), strides=[2, 2], pads=[2] * 4)
    return n("Flatten", n("GlobalAveragePool", n("Relu", x)))


def shared(n):
    x, weights = n("Tanh", n.dense(n("Flatten", "x"), 144, 16)), n.weights(144, 144)
    for _ in range(2):
        x = n("Tanh", n("Gemm", x, weights))
    return n.dense(x, 2, 144)
