"""Runs the constants of one program in the code of another, on this machine."""

from __future__ import annotations

import ctypes
from pathlib import Path

import numpy as np

from tests.support.compiler.operators.running import UNOPTIMISED, Module
from tests.support.updatable import stored_layout
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.pipeline import assemble, to_graph, to_program
from tinymlaas.compiler.switches import Switches, parse
from tinymlaas.compiler.updatable import encode_constants
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.models.summary import inspect
from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary

M4 = CapabilityClass(core=Core.CORTEX_M4, dsp=True)


def updatable(**options: object) -> Switches:
    named = {name.replace("_", "-"): str(value) for name, value in options.items()}
    return parse(named | {"weights-block": "on"})


def lowered(file: bytes, switches: Switches | None = None, **stream) -> Program:
    found, switches = inspect(file, "model"), switches or updatable()
    found = add_stream_summary(found, StreamRequest(**stream)) if stream else found
    return to_program(to_graph(found.model, found.format, switches), switches, found.summary)


class Updated(Module):
    """The module of the program `first`, which is given the constants of `second`."""

    def __init__(
        self,
        first: Program,
        second: Program,
        folder: Path,
        switches: Switches | None = None,
        target: CapabilityClass = M4,
    ) -> None:
        built, other = (
            assemble(p, "m_run", target, switches or updatable()) for p in (first, second)
        )
        assert built.source == other.source
        assert (built.cflags, built.arena_bytes) == (other.cflags, other.arena_bytes)
        constants = encode_constants(stored_layout(built), second)
        assert constants != built.module.block.content
        room = np.zeros(len(constants) + 16, np.uint8)
        self.constants = room[-room.ctypes.data % 16 :][: len(constants)]
        self.constants[:] = np.frombuffer(constants, np.uint8)
        super().__init__(built, folder, UNOPTIMISED)

    def _call(self, name: str) -> int:
        constants = None if self.constants is None else self.constants.ctypes.data
        pointers = map(ctypes.c_void_p, (self.arena.ctypes.data, constants))
        return getattr(self.library, f"{name}_with")(*pointers)
