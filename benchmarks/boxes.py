"""Measures a detector's `NAME_boxes`: its cycles, bytes and stack.

    python benchmarks/boxes.py [--board mps3-an547]

The outputs are YOLOv8's or YOLO11's for 192×192 pixels and 80 classes, decoded or as raw heads.
They show ten objects, each in ten boxes. Cycles are modelled. The exit status is 1 if the function
for a decoded output takes more than 1,500 bytes.
"""

from __future__ import annotations

import argparse
import io
import sys
from collections.abc import Iterator
from itertools import accumulate

from elftools.elf.constants import SH_FLAGS
from elftools.elf.elffile import ELFFile

from tinymlaas.contract.models.box_layout import BoxLayout, OutputChannels
from tinymlaas.contract.models.box_words import BoxOrder
from tinymlaas.contract.models.graph_facts import GraphFacts
from tinymlaas.contract.models.head_description import Activation, HeadDescription, HeadKind
from tinymlaas.contract.models.head_layouts import fit_heads
from tinymlaas.contract.module.compiler import ArenaPlan, ArenaTensor, Compiled
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.data.evaluate.box_decoder import BoxLimits
from tinymlaas.data.evaluate.box_scenes import make_scene
from tinymlaas.module.toolchain.c_interface import HeaderFacts, generate_header
from tinymlaas.module.verify.box_check import BoxCase, BoxProbe
from tinymlaas.targets import catalog
from tinymlaas.targets.speed import estimate_cycles

_CANDIDATES = 756
_CLASSES = 80
_ROOM = 100
_MAX_BYTES = 1500
_ALL_CHANNELS = OutputChannels(output=0, count=4 + _CLASSES, channel_step=_CANDIDATES)
_LAYOUT = BoxLayout(
    candidates=_CANDIDATES,
    coordinates=_ALL_CHANNELS.part(0, 4),
    scores=_ALL_CHANNELS.part(4, _CLASSES),
    order=BoxOrder.CENTRE_AND_SIZE,
    in_shares=True,
    scale=(192, 192),
)
_TYPES = {DType.INT8: Quantization(scale=1 / 255, zero_point=-128), DType.FLOAT32: None}
_RAW_TYPES = {DType.INT8: Quantization(scale=0.15, zero_point=20), DType.FLOAT32: None}
_HEADS = HeadDescription(kind=HeadKind.YOLOV8, classes=_CLASSES, activation=Activation.SIGMOID)
_LINE = "{:<12} {:>8} {:>6} {:>10} {:>6} {:>6}"


def _count_code_bytes(library: bytes) -> int:
    """Return the flash of the probe's object that holds the decoder and the call of it."""
    objects = (ELFFile(io.BytesIO(b"\x7fELF" + rest)) for rest in library.split(b"\x7fELF")[1:])
    return max(
        sum(
            part["sh_size"]
            for part in file.iter_sections()
            if part["sh_flags"] & SH_FLAGS.SHF_ALLOC
        )
        for file in objects
    )


def _list_cases() -> Iterator[tuple[str, BoxLayout, list[TensorSpec]]]:
    """Yield the name, the layout and the outputs of each detector."""
    for dtype, steps in _TYPES.items():
        shape = (1, 4 + _CLASSES, _CANDIDATES)
        yield dtype, _LAYOUT, [TensorSpec(name="y", shape=shape, dtype=dtype, quantization=steps)]
    for dtype, steps in _RAW_TYPES.items():
        shapes = [(1, side, side, 64 + _CLASSES) for side in (24, 12, 6)]
        specs = [TensorSpec(name="y", shape=x, dtype=dtype, quantization=steps) for x in shapes]
        yield f"raw {dtype}", fit_heads(_HEADS, specs, GraphFacts(image=(192, 192)), ()), specs


def main() -> int:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--board", default="mps3-an547")
    board = catalog.get(parser.parse_args().board)
    target = board.capability_class().model_copy(update={"accelerator": ""})
    print(_LINE.format("output", "objects", "found", "cycles", "bytes", "stack"))
    sizes = []
    for name, layout, specs in _list_cases():
        *offsets, size = accumulate((spec.nbytes for spec in specs), initial=0)
        outputs = tuple(ArenaTensor(spec=x, offset=n) for x, n in zip(specs, offsets, strict=True))
        compiled = Compiled(
            compiler="none",
            version="1",
            entry="run",
            inputs=(),
            outputs=outputs,
            arena=ArenaPlan(size=size),
            weight_bytes=0,
        )
        header = generate_header("yolo", compiled, HeaderFacts(box_layout=layout)).encode()
        probe = BoxProbe.build("yolo", header, outputs, layout.outputs, target, _ROOM)
        sizes.append(_count_code_bytes(probe.library.library))
        for objects in (0, 10):
            scene = make_scene(layout, specs, seed=0, objects=objects, copies=10)
            (boxes,), run = probe.run([BoxCase(scene, BoxLimits(max_boxes=_ROOM))], traced=True)
            cycles = f"{estimate_cycles(run.work.total, board):,}" if run.work else "unknown"
            print(_LINE.format(name, objects, len(boxes), cycles, sizes[-1], run.stack_bytes))
    return int(max(sizes[: len(_TYPES)]) > _MAX_BYTES)


if __name__ == "__main__":
    sys.exit(main())
