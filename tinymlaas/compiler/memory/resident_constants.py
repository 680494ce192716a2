"""Copies constants from flash into the arena, for boards whose flash is slower than their core.

Setup copies them there once. Each becomes one more input of its step, under the name that it had.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode, parameter_names
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.layers import Layer, LstmLayer
from tinymlaas.compiler.layers.float32 import RecurrentF32Layer
from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.layers.steps import Program, Value
from tinymlaas.contract.module.compiler import MAX_MOVABLE_ARRAYS, MovableWeights
from tinymlaas.contract.tensors import DType

_MIN_CONSTANT_BYTES = 64  # bytes; the copy takes code, and the pointer a register
_ALIGNMENT = 16


def list_movable(code: KernelCode) -> list[Constant]:
    """Return the constants of a kernel that can become its inputs."""
    # A `far` constant stays in an AVR's flash. One that a helper function names cannot become a
    # local pointer of the kernel's main function.
    return [
        c
        for c in code.constants
        if not c.far and c.data.nbytes >= _MIN_CONSTANT_BYTES
        if c.name in code.body.statements and c.name not in code.body.helpers
    ]


def take_as_input(code: KernelCode, constant: Constant) -> KernelCode:
    """Return a kernel that reads `constant` through a further, last input."""
    inputs = code.body.inputs + 1
    # The C name of the last input, which is the new one.
    pointer = parameter_names(inputs, 0)[0][-1]
    line = f"  const {constant.ctype} *const {constant.name} = (const void *){pointer};\n"
    return replace(
        code,
        body=replace(code.body, statements=line + code.body.statements, inputs=inputs),
        constants=tuple(other for other in code.constants if other is not constant),
    )


def _rank_movable(program: Program, codes: Sequence[KernelCode]) -> list[tuple[int, Constant]]:
    """Return each constant that can move, with the index of its step.

    Those of loops come first, since each turn reads them again, and then the largest.
    """
    movable = [(index, c) for index, code in enumerate(codes) for c in list_movable(code)]
    turns = [_count_turns(step.layer) for step in program.steps]
    return sorted(movable, key=lambda candidate: (-turns[candidate[0]], -candidate[1].data.nbytes))


def _count_turns(layer: Layer) -> int:
    """Return how many times a layer goes through its weights in one inference."""
    if isinstance(layer, RecurrentF32Layer | LstmLayer):
        return layer.steps * layer.batch
    return layer.turns if isinstance(layer, LoopLayer) else 1


def describe_movable(
    program: Program, codes: Sequence[KernelCode], weight_bytes: int
) -> MovableWeights | None:
    """Return what `copy_constants_to_arena` could move of a module's `weight_bytes`."""
    sizes = [
        round_up(constant.data.nbytes, _ALIGNMENT) for _, constant in _rank_movable(program, codes)
    ]
    if not sizes:
        return None
    # Layers that share an array in flash would each get a copy.
    total = max(weight_bytes, sum(sizes))
    return MovableWeights(array_bytes=tuple(sizes[:MAX_MOVABLE_ARRAYS]), total_bytes=total)


def copy_constants_to_arena(
    program: Program, codes: Sequence[KernelCode], room: int
) -> tuple[Program, Sequence[KernelCode]]:
    """Return the program with as many constants in the arena as fit `room` bytes."""
    values = dict(program.values)
    steps = list(program.steps)
    new_codes = list(codes)
    # Aligning the first copy may waste this much.
    room -= _ALIGNMENT
    for number, (index, constant) in enumerate(
        _rank_movable(program, codes), max(values, default=0) + 1
    ):
        if (size := round_up(constant.data.nbytes, _ALIGNMENT)) > room:
            continue
        room -= size
        content = np.frombuffer(constant.data.tobytes(), np.int8)
        values[number] = Value(
            constant.name, content.shape, DType.INT8, initial=content, resident=True
        )
        steps[index] = replace(steps[index], inputs=(*steps[index].inputs, number))
        new_codes[index] = take_as_input(new_codes[index], constant)
    return replace(program, values=values, steps=tuple(steps)), new_codes
