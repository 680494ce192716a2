"""Makes the constants of an updatable module from a model, by the module's stored layout.

An updatable module keeps all trained values in one replaceable block. For each array in it, the
layout names a *packer*, the function that made it, and the *path* of a layer or tensor, as in
``l3``.
"""

from __future__ import annotations

from itertools import zip_longest

import numpy as np

from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.packers.registry import CannotPack, all_packers
from tinymlaas.compiler.updatable.architecture import (
    describe_interface,
    describe_layer,
    index_by_path,
    list_steps,
    renumber,
)
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.module.weights_layout import WeightsLayout


class OtherArchitecture(UnsupportedModel):
    """A model cannot run in the code of an updatable module."""

    def __init__(self, difference: str, remedy: str = "compile it as a new module") -> None:
        """Build the error message from how the model differs, and what the user can do about it."""
        super().__init__(
            f"the model does not suit the module's code: {difference}; "
            f"{remedy}, which needs a firmware update"
        )


def encode_constants(layout: WeightsLayout, program: Program) -> bytes:
    """Pack the weights of `program` for an existing updatable module, following its `layout`.

    Raises:
        UnsupportedModel: the program has another architecture, or the layout is of a later version.
    """
    program = renumber(program)
    _check_architecture(layout, program)
    by_path = index_by_path(program)
    packers = all_packers()
    block = bytearray(layout.size)
    names = {path: _name_layer(path, step) for path, _, step in list_steps(program)}
    for packed in layout.packed:
        if packed.packer not in packers:
            raise UnsupportedModel(
                f"the module stores weights as {packed.packer}, which this version of tinymlaas "
                "does not know: upgrade it"
            )
        name = names.get(packed.place, "a constant")
        try:
            arrays = packers[packed.packer](by_path[packed.place], **packed.parameters)
        except CannotPack as error:
            raise OtherArchitecture(f"{name}: {error}", error.remedy) from error
        for key, stored in packed.arrays.items():
            array = np.asarray(arrays[key])
            if (str(array.dtype), array.size) != (stored.dtype, stored.count):
                raise OtherArchitecture(
                    f"{name} has {array.size} values of {array.dtype}, and the module has room "
                    f"for {stored.count} of {stored.dtype}"
                )
            content = array.astype(array.dtype.newbyteorder("<")).tobytes()
            block[stored.offset : stored.offset + len(content)] = content
    return bytes(block)


def _check_architecture(layout: WeightsLayout, program: Program) -> None:
    """Raise `OtherArchitecture` at the first difference between `program` and the module."""
    for expected, located in zip_longest(layout.layers, list_steps(program)):
        if located is None:
            raise OtherArchitecture(f"it ends before the module's {expected.kind} layer")
        path, owner, step = located
        name = _name_layer(path, step)
        if expected is None:
            raise OtherArchitecture(f"the module ends before {name}")
        actual = describe_layer(path, owner, step, trained=expected.trained)
        if (actual.place, actual.kind) != (expected.place, expected.kind):
            raise OtherArchitecture(f"{name} is {actual.kind}, and the module's {expected.kind}")
        _compare(name, actual.fields, expected.fields)
    _compare("it", describe_interface(program), layout.interface)


def _compare(name: str, actual: dict[str, str], expected: dict[str, str]) -> None:
    for key in actual | expected:
        actual_text = actual.get(key, "unset")
        expected_text = expected.get(key, "unset")
        if actual_text != expected_text:
            raise OtherArchitecture(
                f"{name} has {key} {actual_text}, and the module {expected_text}"
            )


def _name_layer(path: str, step: Step) -> str:
    """Name a layer for messages; the path ``l3_l1``, inside a loop, becomes "layer 3.1"."""
    return f"layer {path.replace('l', '').replace('_', '.')} ({step.origin})"
