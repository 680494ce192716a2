"""Runs the ``NAME_boxes`` of a module's header in a simulator, and compares it with Python's.

The function is wrapped as a module of its own, whose inputs are the detector's outputs. So it runs
wherever modules do, and without the network.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.models.box_layout import DetectedBox
from tinymlaas.contract.module.compiler import ArenaPlan, ArenaTensor, Compiled
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.evaluate.box_decoder import BoxDecoder, BoxLimits
from tinymlaas.data.evaluate.box_scenes import make_scene
from tinymlaas.models.arrays import Array
from tinymlaas.module.toolchain.c_boxes import BATCH, STACK_BYTES
from tinymlaas.module.toolchain.static_library import Library, build_library
from tinymlaas.module.verify.run import RunFailed, RunResult, run_module

# The C struct ``NAME_box``.
_BOX = np.dtype(
    [(field, "<f4") for field in ("left", "top", "right", "bottom", "score")]
    + [("class_id", "<i4"), ("row", "<i4")]
)
_ALIGNMENT = 16
# The wrapper, called the probe. Its three limits are the lowest score, the highest IoU and the most
# boxes.
_SOURCE = """\
#include "{name}.h"

int32_t {probe}_decode(uint8_t *arena) {{
  const float *const limits = (const float *)(const void *)(arena + {limits}u);
  *(int32_t *)(void *)(arena + {count}u) = {name}_boxes(
      arena + {output}u, limits[0], limits[1], ({name}_box *)(void *)(arena + {boxes}u),
      (int32_t)limits[2]);
  return 0;
}}
"""


class BoxCase(NamedTuple):
    """All `outputs` of one inference, as they are stored, and the `limits` to decode them with."""

    outputs: Sequence[Array]
    limits: BoxLimits


@dataclass(frozen=True)
class BoxProbe:
    """A detector's C function, built as a module.

    Attributes:
        name: The probe's own name.
        target: What it is built for.
        library: Its code.
        compiled: Its inputs and outputs.
        output_numbers: The detector's outputs that are its first inputs.
    """

    name: str
    target: CapabilityClass
    library: Library
    compiled: Compiled
    output_numbers: tuple[int, ...]

    @staticmethod
    def build(
        name: str,
        header: bytes,
        outputs: Sequence[ArenaTensor],
        output_numbers: tuple[int, ...],
        target: CapabilityClass,
        room: int,
        cache: Path | None = None,
    ) -> BoxProbe:
        """Build the probe for the `header` of the module `name`, with `room` for so many boxes."""
        # The outputs keep their distances, by which the function finds all from the first.
        start = min(outputs[number].offset for number in output_numbers) // _ALIGNMENT * _ALIGNMENT
        tensors = [
            ArenaTensor(spec=outputs[number].spec, offset=outputs[number].offset - start)
            for number in output_numbers
        ]
        for spec in (
            TensorSpec(name="limits", shape=(3,), dtype=DType.FLOAT32),
            TensorSpec(name="count", shape=(1,), dtype=DType.INT32),
            TensorSpec(name="boxes", shape=(room * _BOX.itemsize,), dtype=DType.UINT8),
        ):
            tensors.append(ArenaTensor(spec=spec, offset=_find_end(tensors)))
        limits, count, boxes = tensors[-3:]
        probe = f"probe_of_{name}"
        source = _SOURCE.format(
            name=name,
            probe=probe,
            output=tensors[0].offset,
            limits=limits.offset,
            count=count.offset,
            boxes=boxes.offset,
        )
        compiled = Compiled(
            compiler="tinymlaas",
            version="",
            entry=f"{probe}_decode",
            inputs=tuple(tensors[:-2]),
            outputs=(count, boxes),
            arena=ArenaPlan(size=_find_end(tensors), alignment=_ALIGNMENT),
            sources=(f"{probe}_decode.c",),
            weight_bytes=0,
        )
        files = {f"{probe}_decode.c": source.encode(), f"{name}.h": header}
        library = build_library(files, compiled, probe, target, cache=cache)
        return BoxProbe(probe, target, library, compiled, output_numbers)

    def run(
        self, cases: Sequence[BoxCase], cache: Path | None = None, *, traced: bool = False
    ) -> tuple[list[tuple[DetectedBox, ...]], RunResult]:
        """Return the boxes of each case, and the run. If `traced`, it has the first one's cycles.

        Raises:
            CannotSimulate, RunFailed, ToolchainError: see `run_module`.
        """
        samples = [
            [
                *(outputs[number] for number in self.output_numbers),
                np.array([limits.min_score, limits.max_iou, limits.max_boxes], np.float32),
            ]
            for outputs, limits in cases
        ]
        simulation = run_module(
            self.library,
            self.name,
            self.target,
            self.compiled,
            samples,
            cache=cache,
            layers=() if traced else None,
        )
        box_lists = [
            tuple(
                DetectedBox(**dict(zip(_BOX.names or (), row, strict=True)))
                for row in boxes.view(_BOX)[: int(count[0])].tolist()
            )
            for count, boxes in simulation.outputs
        ]
        return box_lists, simulation


def _find_end(tensors: Sequence[ArenaTensor]) -> int:
    """Return the first aligned offset after all `tensors`."""
    end = max(tensor.offset + tensor.spec.nbytes for tensor in tensors)
    return -(-end // _ALIGNMENT) * _ALIGNMENT


def list_test_cases(decoder: BoxDecoder, golden_outputs: Sequence[Array]) -> list[BoxCase]:
    """Return the cases on which a build checks its decoder, of which one is the model's own."""
    layout = decoder.layout
    specs = decoder.specs
    # The decoder sorts `BATCH` candidates in one pass, so the crowd asks for more than that.
    crowd = make_scene(layout, specs, seed=1, objects=BATCH, copies=3, with_nan=True)
    return [
        BoxCase(make_scene(layout, specs, seed=0, objects=6), BoxLimits(max_boxes=4)),
        BoxCase(crowd, BoxLimits(min_score=0.375, max_boxes=BATCH + 8)),
        BoxCase(make_scene(layout, specs, seed=2, objects=0), BoxLimits(min_score=0, max_boxes=4)),
        BoxCase(golden_outputs, BoxLimits(min_score=0.01, max_boxes=4)),
    ]


def check_decoder(
    name: str,
    header: bytes,
    outputs: Sequence[ArenaTensor],
    decoder: BoxDecoder,
    cases: Sequence[BoxCase],
    target: CapabilityClass,
    cache: Path | None = None,
) -> None:
    """Check that the C function in `header` gives exactly the boxes of `decoder`, on `target`.

    Raises:
        RunFailed: it does not, or it takes more stack than its header states.
        CannotSimulate, ToolchainError: see `run_module`.
    """
    room = max(case.limits.max_boxes for case in cases)
    probe = BoxProbe.build(name, header, outputs, decoder.layout.outputs, target, room, cache)
    box_lists, simulation = probe.run(cases, cache)
    for number, (case, boxes) in enumerate(zip(cases, box_lists, strict=True)):
        expected = decoder.decode(case.outputs, case.limits)
        if boxes != expected:
            raise RunFailed(
                f"{name}_boxes gives other boxes than Python on {simulation.machine}, in test "
                f"{number}: {len(boxes)} and {len(expected)}. Please report this bug"
            )
    if (simulation.stack_bytes or 0) > STACK_BYTES:
        raise RunFailed(
            f"{name}_boxes takes {simulation.stack_bytes} B of stack, not {STACK_BYTES}. "
            "Please report this bug"
        )
