"""Pins the packers that are new.

    python -m tests.unit.compiler.updatable.pin_packers

It compiles small models for each kind of core. If a layout has a packer that no stored one has, the
model, the layout and the digest of its constants are added to the archive that the tests check.
Nothing in that archive is ever changed.
"""

from __future__ import annotations

import argparse
import json
import sys
import zipfile
from collections.abc import Iterator
from dataclasses import replace
from hashlib import sha256
from itertools import product

import numpy as np

from tests.fuzz.graphs.tflite_graph import TfliteGrower
from tests.support.compiler import camera_front_ends, rounded_networks, signal_front_ends
from tests.support.compiler.float_builds import ALL
from tests.support.compiler.kernels.forests import fit_forest
from tests.support.compiler.operators.schema import Model, T
from tests.support.compiler.stream.networks import keywords
from tests.support.models.tflite import layer_cases
from tests.support.module.exports import kernel_models
from tests.support.random_trees import Ensembles
from tests.unit.compiler.updatable.ensembles import draw_regressor
from tests.unit.compiler.updatable.pinned_packers import ARCHIVE, read_pins
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.weights_layout import WeightsLayout
from tinymlaas.models.summary import inspect
from tinymlaas.targets import catalog
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary
from tinymlaas.workers.compilers.native.compile_model import build

_BOARDS = ("nucleo-l4r5zi", "rpi-pico", "mps3-an547", "esp32-c3-devkitm-1", "esp32-devkitc")
_BOARDS += (
    "esp32-s3-devkitc-1",
    "msp-exp430f5529lp",
    "x86-64",
    "beaglebone-black",
    "ESP32-P4NRW32",
)
# In a loop of many turns, even small layers get fast kernels.
_FAST = Switches(updatable=True, turns=1000)
_SWITCHES = (replace(_FAST, winograd=True), Switches("flash", updatable=True))
_OPERATORS = ("CONV", "DEPTHWISE", "TRANSPOSE_CONV", "FULLY", "BATCH_MATMUL", "UNIDIRECTIONAL")
_OPERATORS += ("SVDF", "ADD", "MUL", "PRELU", "MAX_POOL_2D 2", "TANH", "SOFTMAX", "QUANTIZE")
_MAX_MODEL_BYTES = 48 << 10


def _write_convolution(side: int, window: int, depth: int, channels: int, pad: int) -> bytes:
    """Return a convolution before a PAD, whose large result leaves it room for scratch."""
    n = TfliteGrower(np.random.default_rng(0), quantised=True)
    n.float_ends, n.most_elements = False, 1 << 20
    operands = n.weights(channels, window, window, depth), n.weights(channels)
    x = n(
        "CONV_2D", n.input([1, side, side, depth]), *operands, table="Conv2D", strideH=1, strideW=1
    )
    n.graph.outputs = [n("PAD", x, [[0, 0], [0, pad], [0, pad], [0, 0]])]
    return n.graph.file()


def _list_files(only: str) -> Iterator[bytes]:
    from skl2onnx import to_onnx
    from sklearn.svm import SVC

    cases = [("small", name) for name in layer_cases.WRITERS if name.startswith(_OPERATORS)]
    for shape, name in (*cases, ("large", "CONV_2D 3x3"), ("large", "DEPTHWISE_CONV_2D 3x3")):
        if only not in name:
            continue
        types = (each for each in layer_cases.dtypes_of(name) if each != "uint8")
        yield from (layer_cases.write(name, dtype, shape, 1)[0] for dtype in types)
    if only in "CONV_2D":
        sizes = (4, 3, 16, 8, 60), (2, 1, 1024, 8, 60), (4, 3, 56, 32, 0)
        yield from (_write_convolution(*each) for each in sizes)
    if only in "signals":
        yield kernel_models.signals()
    if only in "dynamic range":
        yield kernel_models.hybrid()
    if only in "int8 weights":
        layers = [("LSTM", 3, 17), ("GRU", 17, 17), ("LSTM", 17, 5)]
        files = [rounded_networks.dense(515, 2), *(rounded_networks.recurrent(*x) for x in layers)]
        yield from map(rounded_networks.with_int8_weights, files)
    if only:
        return
    yield from (make() for make in ALL.values())
    # These have rounded votes; and sets, missing values and all aggregates.
    yield from (fit_forest(4, 4, 3)[0], Ensembles(1, 8).model.SerializeToString())
    yield from (draw_regressor(0, 5, 3), draw_regressor(1, 9, 2, targets=3, dense=True))
    points = np.random.default_rng(0).normal(size=(30, 4)).astype(np.float32)
    machine = SVC().fit(points, np.arange(30) % 3)
    yield to_onnx(machine, points[:1]).SerializeToString()


def _list_models(only: str) -> Iterator[tuple[bytes, ModelSummary]]:
    for file in _list_files(only):
        found = inspect(file, "model")
        yield found.model, found.summary
    if only not in "front ends":
        return
    found = add_stream_summary(inspect(keywords(), "model"), StreamRequest(hop=2, axis=1))
    yield found.model, found.summary
    ends = (*signal_front_ends.kinds(fpu=True)[:1], *signal_front_ends.kinds(fpu=False)[:5])
    ends += (*signal_front_ends.filters(fpu=False)[:1], *signal_front_ends.scalings())
    for end in (*ends, *camera_front_ends.front_ends(8)[:4]):
        model, steps = Model(), end.feeds.quantization
        kind = T(
            end.feeds.shape, end.feeds.dtype.value, *(steps.model_dump().values() if steps else ())
        )
        model.outputs.append(model.op("RESHAPE", [model.input(kind)], kind))
        found = inspect(model.to_bytes(), "model")
        yield found.model, found.summary.model_copy(update={"front_end": end})


def _list_variants(layout: WeightsLayout) -> set[str]:
    """Return each packer with its words and flags, which choose a form, and its arrays' types."""
    found = set()
    for each in layout.packed:
        chosen = {k: v for k, v in each.parameters.items() if isinstance(v, str | bool)}
        chosen.pop("path", None)
        if each.packer == "dense-int8-weights/1":
            chosen["tile"] = each.parameters["tile"]
        found.add(json.dumps([each.packer, chosen, [a.dtype for a in each.arrays.values()]]))
    return found


def main() -> int:
    """Add the pins, and print the packers that they are for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", help="try only layers with this in their name")
    models = _list_models(parser.parse_args().only)
    known = {variant for pin in read_pins() for variant in _list_variants(pin.layout)}
    targets = [catalog.get(board).capability_class() for board in _BOARDS]
    builds = [*product(targets, [_FAST]), *product(targets[:2], _SWITCHES)]
    with zipfile.ZipFile(ARCHIVE, "a", zipfile.ZIP_DEFLATED) as archive:
        for model, summary in (each for each in models if len(each[0]) <= _MAX_MODEL_BYTES):
            name = f"models/{sha256(model).hexdigest()[:16]}"
            for target, switches in builds:
                try:
                    built = build(
                        model, "m_run", target, switches, fmt=summary.format, summary=summary
                    )
                except UnsupportedModel:
                    continue
                block = built.module.block
                if block is None or not (new := _list_variants(block.layout) - known):
                    continue
                known |= new
                print(*sorted(new), sep="\n")
                pin = {
                    "model": name,
                    "summary": summary.model_dump(mode="json"),
                    "layout": block.layout.model_dump(mode="json"),
                    "sha256": sha256(block.content).hexdigest(),
                }
                if name not in archive.namelist():
                    archive.writestr(name, model)
                archive.writestr(f"pins/{len(archive.namelist())}.json", json.dumps(pin))
    return 0


if __name__ == "__main__":
    sys.exit(main())
