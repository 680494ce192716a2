"""Measures the modelled cycles of single layers with random weights.

    python benchmarks/layers.py [--seed 1]
    python benchmarks/layers.py --elementwise [--cores m4,m55,s3]

It also divides them by the layer's multiply-accumulates (MACs), or by its elements for an operator
such as Tanh. Each layer is a model of its own, compiled by `native` for `latency`. The exit status
is 1 if one gives no module.

With --elementwise, it lists instead the int8 operators that lie between convolutions, beside ADD on
the same core, so that an outlier shows. The exit status is 1 if one differs from TFLM.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import product
from math import prod
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import beside_arm
import cores
import numpy as np
from floats import Network

from tests.support.models.tflite import layer_cases
from tests.support.models.tflite.tflite_graph import Graph

_M4 = "nucleo-l4r5zi"
_M55 = "mps3-an547"
_MSP430 = "msp-exp430fr5994"
_ELEMENTS = 1024
_LINE = "{:<22} {:<18} {:<20} {:>10} {:>8}  {}"
_ELEMENTWISE = (
    "ADD",
    "ADD by channel",
    "ADD to each row",
    "SUB by pixel",
    "MUL",
    "MUL by channel",
    "MUL by pixel",
    "SQUARED_DIFFERENCE",
    "PRELU",
    "LOGISTIC",
    "MEAN of pixels",
    "MEAN of rows",
    "SUM of channels",
)
_ELEMENTWISE_SHAPES = ("large", "odd")

# A writer saves a model from a seed in a folder, and returns its path and its MACs or elements.
Written = tuple[Path, int]
Writer = Callable[[int, Path], Written]


def recurrent(
    kind: str, sizes: tuple[int, int, int], ways: int, seed: int, folder: Path
) -> Written:
    """Save an ONNX model of one float LSTM or GRU with random weights in `folder`.

    `sizes` are the hidden units, input features and time steps. `ways` is 2 if it is bidirectional.
    Return the file's path and the number of multiply-accumulates in one inference.
    """
    (units, inputs, steps) = sizes
    n = Network(seed)
    file = folder / "layer.onnx"
    rows = units * {"LSTM": 4, "GRU": 3}[kind]
    arrays = n.weights(ways, rows, inputs), n.weights(ways, rows, units), n.weights(ways, 2 * rows)
    attributes = {"hidden_size": units, "direction": "bidirectional" if ways == 2 else "forward"}
    if kind == "GRU":
        attributes["linear_before_reset"] = 1
    n.save(n.add(kind, n.input(steps, 1, inputs), *arrays, **attributes), file)
    return file, ways * steps * rows * (inputs + units)


def function(operator: str, seed: int, folder: Path) -> Written:
    """Save an ONNX model of one element-wise operator, such as Tanh, in `folder`.

    Return the file's path and the number of values that the operator computes in one inference.
    """
    n = Network(seed)
    file = folder / "layer.onnx"
    n.save(n.add(operator, n.input(1, _ELEMENTS)), file)
    return file, _ELEMENTS


def int8_lstm(units: int, inputs: int, steps: int, seed: int, folder: Path) -> Written:
    """Save a TFLite model of one int8 LSTM with random weights in `folder`.

    It has `units` hidden units, and reads `inputs` features in each of `steps` time steps.
    Return the file's path and the number of multiply-accumulates in one inference.
    """
    graph = Graph(np.random.default_rng(seed))
    file = folder / "layer.tflite"
    file.write_bytes(graph.file(graph.lstm(graph.input(1, steps, inputs), units)))
    return file, steps * 4 * units * (inputs + units)


def int8_dense(inputs: int, outputs: int, seed: int, folder: Path) -> Written:
    """Save a TFLite model of one int8 dense layer with random weights in `folder`.

    Return the file's path and the number of multiply-accumulates in one inference.
    """
    graph = Graph(np.random.default_rng(seed))
    file = folder / "layer.tflite"
    file.write_bytes(graph.file(graph.dense(graph.input(1, inputs), outputs)))
    return file, inputs * outputs


def cases() -> Iterator[tuple[str, Writer, str, dict[str, str]]]:
    """Yield one tuple for each row of the benchmark's table.

    It holds the layer's name, a function that saves the layer as a model given a seed and a folder,
    the name of the board to compile for, and the compiler's options.
    """
    for board in (_M4, _M55):
        yield "LSTM, 48 units", partial(recurrent, "LSTM", (48, 12, 32), 1), board, {}
        yield "GRU, 4 units, 2 ways", partial(recurrent, "GRU", (4, 8, 33), 2), board, {}
        for units in (48, 16):
            yield f"int8 LSTM, {units} units", partial(int8_lstm, units, 12, 32), board, {}
        for operator in ("Erf", "Sigmoid", "Tanh"):
            yield operator, partial(function, operator), board, {}
    for options in ({}, {"multiplier": "software"}):
        yield "int8 dense, 256 by 64", partial(int8_dense, 256, 64), _MSP430, options


def print_elementwise_table(core_names: Sequence[str], seed: int, folder: Path) -> bool:
    """Print the cycles for each input element; return whether all results are the reference's.

    All layers are in one model, so that each core needs only one build.
    """
    graph = layer_cases.Layers(np.random.default_rng(seed), "int8")
    layers = list(product(_ELEMENTWISE, _ELEMENTWISE_SHAPES))
    written = [layer_cases.WRITERS[n](graph, *layer_cases.SHAPES[shape]) for n, shape in layers]
    file = folder / "elementwise.tflite"
    file.write_bytes(graph.file(*(each.result for each in written)))
    figures = {}
    agree = True
    for core in core_names:
        case = cores.Case(file, core, "latency")
        case.generate(folder)
        row = case.build_and_trace(folder, check=True)
        agree &= bool(row.agrees)
        cycles = {operator: count for operator, count, _ in row.layers}
        for index, (name, shape) in enumerate(layers):
            elements = prod(layer_cases.SHAPES[shape])
            figures[name, core, shape] = cycles[f"{name.split()[0]} {index}"] / elements
    columns = list(product(core_names, _ELEMENTWISE_SHAPES))
    print("| |", " | ".join(f"{core.upper()}, {shape}" for core, shape in columns), "|")
    print("| --- |" + " ---: |" * len(columns))
    for name in _ELEMENTWISE:
        pairs = ((figures[name, *each], figures["ADD", *each]) for each in columns)
        print(f"| {name} |", " | ".join(f"{own:.1f} ({own / add:.1f})" for own, add in pairs), "|")
    return agree


def main() -> int:
    """Compile each layer and print its cycles; return 1 if any did not compile."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--elementwise", action="store_true", help="int8 operators beside ADD")
    parser.add_argument("--cores", default="m4,m55,s3", help="of that table; default: %(default)s")
    asked = parser.parse_args()
    seed = asked.seed
    if asked.elementwise:
        if unknown := set(asked.cores.split(",")) - set(cores.BOARDS):
            parser.error(f"--cores has no {min(unknown)}: choose from {', '.join(cores.BOARDS)}")
        with tempfile.TemporaryDirectory() as scratch:
            agree = print_elementwise_table(asked.cores.split(","), seed, Path(scratch))
        if not agree:
            print("error: a result differs from the reference's", file=sys.stderr)
        return int(not agree)
    failed = False
    print(_LINE.format("layer", "board", "options", "cycles", "a unit", "bit-exact"))
    for name, write, board, options in cases():
        with tempfile.TemporaryDirectory() as scratch:
            file, work = write(seed, Path(scratch))
            found = beside_arm.result_of(file, board, Path(scratch), "native/portable", options)
        failed |= not found.cycles
        given = " ".join(f"{key}={value}" for key, value in options.items())
        each = found.cycles / work
        remark = found.reason or ("yes" if found.bit_exact else "no")
        print(_LINE.format(name, board, given, f"{found.cycles:,}", f"{each:.2f}", remark))
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
