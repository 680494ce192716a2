"""Lets the NPU read its weights from the arena, into which setup copies them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import numpy as np

from tinymlaas.compiler import placed
from tinymlaas.compiler.layers import ExternalCallLayer
from tinymlaas.compiler.layers.steps import Program, Value
from tinymlaas.contract.tensors import DType
from tinymlaas.workers.compilers.ethos_u.memories import Memories
from tinymlaas.workers.compilers.ethos_u.vela import VelaOutput

# If reading the weights once takes less of the NPU's time, moving them would not be worth a note.
_MIN_SHARE_OF_READING = 0.2
_REFERENCE_FLASH_SPEED = 1  # bytes in a cycle, in the slowest of the reference systems that we use


def optimise_for_weights_in_ram(
    optimise: Callable[..., VelaOutput], from_flash: VelaOutput, memories: Memories, room: int
) -> VelaOutput | None:
    """Run Vela again for weights in RAM, if they are asked for, or if they might save much time.

    `from_flash` is its result for weights in flash. The result is None if the weights and the
    tensors together do not fit `room` bytes.
    """
    weight_bytes = len(from_flash.weights)
    reading_cycles = weight_bytes / (memories.flash_speed or _REFERENCE_FLASH_SPEED)
    might_pay = reading_cycles >= _MIN_SHARE_OF_READING * from_flash.cycles
    if not (0 < weight_bytes < room and (memories.weights_in_ram or might_pay)):
        return None
    from_ram = optimise(room - weight_bytes, memories=replace(memories, weights_in_ram=True))
    return from_ram if from_ram.arena_bytes + len(from_ram.weights) <= room else None


def add_copied_weights(program: Program, weights: bytes) -> Program:
    """Return `program` with the NPU's `weights` as a value that each of the NPU's steps reads."""
    number = max(program.values) + 1
    content = np.frombuffer(weights, np.int8)
    value = Value("npu_weights", content.shape, DType.INT8, initial=content, resident=True)
    steps = list(program.steps)
    for index, step in enumerate(steps):
        if isinstance(step.layer, ExternalCallLayer):
            inputs = (*step.inputs, number)
            layer = placed.accelerator_call(step.layer.function, len(inputs), len(step.outputs))
            steps[index] = replace(step, inputs=inputs, layer=layer)
    return replace(program, values={**program.values, number: value}, steps=tuple(steps))
