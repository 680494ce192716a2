"""Describes a program's architecture: all that an updatable module's code may depend on.

An *updatable* module can take retrained weights without new code. A layer's *trained* fields are
those that a training may change; they are named by paths such as ``quant.shifts``.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import numpy as np

from tinymlaas.compiler.layers.loop import LoopLayer
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.layers.trained import ANY_SHAPE, is_within, parts_of, trained_fields
from tinymlaas.contract.base import Model
from tinymlaas.contract.module.weights_layout import LayerSignature


def renumber(program: Program) -> Program:
    """Renumber a program's tensors by first use, and give each use of a constant its own tensor.

    Exporters number tensors as they like, and store equal constants once.
    """
    values = dict[int, Value]()
    numbers = dict[int, int]()

    def number(old: int) -> int:
        if old not in numbers or program.values[old].data is not None:
            numbers[old] = len(values)
            values[len(values)] = program.values[old]
        return numbers[old]

    # Tensors marked `last` lie at the arena's end, in the order of their numbers.
    for old in sorted(n for n, value in program.values.items() if value.last):
        number(old)  # their order is that in the arena
    inputs = tuple(map(number, program.inputs))
    steps = []
    for step in program.steps:
        reads = tuple(map(number, step.inputs))
        writes = tuple(map(number, step.outputs))
        steps.append(replace(step, inputs=reads, outputs=writes))
    outputs = tuple(map(number, program.outputs))
    return Program(values, tuple(steps), inputs, outputs)


def list_steps(program: Program, prefix: str = "") -> Iterator[tuple[str, Program, Step]]:
    """Yield each layer's path (such as ``l3``), program and step, including those inside loops."""
    for index, step in enumerate(program.steps):
        yield f"{prefix}l{index}", program, step
        if isinstance(step.layer, LoopLayer):
            yield from list_steps(renumber(step.layer.body), f"{prefix}l{index}_")


def index_by_path(program: Program) -> dict[str, object]:
    """Map names such as ``l3`` and ``t5`` to the layers and tensors of a renumbered program."""
    by_path: dict[str, object] = {f"t{n}": value for n, value in program.values.items()}
    for path, owner, step in list_steps(program):
        # A tensor in a loop's body gets the loop's prefix, as in `l3_t5`.
        by_path[path], prefix = step.layer, path[: path.rindex("l")]
        by_path |= {f"{prefix}t{n}": owner.values[n] for n in (*step.inputs, *step.outputs)}
    return by_path


def describe_interface(program: Program) -> dict[str, str]:
    """Describe a program's input and output tensors as texts, to compare it with a retrained one.

    The texts give each tensor's type, shape and index in the program.
    """
    return _describe_tensors(program, program.inputs, program.outputs)


def describe_layer(
    path: str, program: Program, step: Step, *, trained: tuple[str, ...] | None = None
) -> LayerSignature:
    """Describe a step's architecture, so that a retrained model can be compared with it.

    Of the `trained` fields, only shapes and types are kept. Fields with their default value are
    omitted, so that a later version can add fields.
    """
    layer = step.layer
    trained = trained_fields(layer) if trained is None else trained
    fields = _describe_tensors(program, step.inputs, step.outputs)
    fields |= dict(_describe(layer, "", trained))
    kind = type(layer).__name__.removesuffix("Layer")
    return LayerSignature(place=path, kind=kind, trained=trained, fields=fields)


def _describe_tensors(
    program: Program, inputs: tuple[int, ...], outputs: tuple[int, ...]
) -> dict[str, str]:
    texts = {}
    for side, numbers in (("input", inputs), ("output", outputs)):
        for position, number in enumerate(numbers):
            value = program.values[number]
            role = "constant " if value.data is not None else "state " if value.persistent else ""
            texts[f"{side} {position}"] = f"{role}{value.dtype}{list(value.shape)}"
    return texts | {"connections": f"{list(inputs)} to {list(outputs)}"}


def _describe(value: Any, path: str, trained: tuple[str, ...]) -> Iterator[tuple[str, str]]:
    """Yield (path, text) for each part of `value` that belongs to the architecture.

    `value` is a layer, or its field at `path`. A trained array gives only its type and shape, and
    any other array a hash of its content too. Trained scalars are left out.
    """
    is_trained = is_within(path, trained)
    # A path with the suffix `ANY_SHAPE` is an array that may even change its shape.
    if path + ANY_SHAPE in trained and value is not None:
        yield path, "any"
    elif isinstance(value, Program):
        interface = describe_interface(renumber(value))
        yield from ((f"{path} {name}", text) for name, text in interface.items())
    elif isinstance(value, np.ndarray):
        content = "" if is_trained else f" {hashlib.sha256(value.tobytes()).hexdigest()[:16]}"
        yield path, f"{value.dtype}{list(value.shape)}{content}"
    elif (text := _plain_text(value)) is not None and not any(
        is_within(path, (trained_path,)) or is_within(trained_path, (path,))
        for trained_path in trained
    ):
        yield path, text
    # A tuple or one of the layers' dataclasses is described part by part.
    elif parts := list(parts_of(value)):
        for name, part, is_default in parts:
            if not is_default:
                yield from _describe(part, f"{path}.{name}".lstrip("."), trained)
    elif is_trained:
        if value is None:
            yield path, "None"
    elif isinstance(value, Model):
        keys = _flatten(value.model_dump(mode="json", exclude_defaults=True), path)
        yield from ((key, text) for key, text in keys if not is_within(key, trained))
    else:
        for name, part in vars(value).items():
            yield from _describe(part, f"{path}.{name}", trained)


def _plain_text(value: object) -> str | None:
    """Format a scalar or a sequence of scalars, such as (1, 2) as "[1, 2]"; else return None."""
    if isinstance(value, tuple | list):
        parts = [_plain_text(part) for part in value]
        return None if None in parts else f"[{', '.join(map(str, parts))}]"
    if isinstance(value, float | np.floating):
        return repr(float(value))
    return str(value) if isinstance(value, str | int | np.generic | None) else None


def _flatten(value: object, path: str) -> Iterator[tuple[str, str]]:
    if isinstance(value, dict):
        for name, part in value.items():
            yield from _flatten(part, f"{path}.{name}")
    else:
        yield path, str(value)
