"""Runs one model's constants in the code of an updatable module that was built from another."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from tinymlaas.compiler.built_module import MODEL_FILE, BuiltModule
from tinymlaas.compiler.emit.large_arrays import PREAMBLE, define_large
from tinymlaas.compiler.kernels.common.code import Constant, define_c_array
from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.steps import Program, Step, Value
from tinymlaas.compiler.pipeline import assemble
from tinymlaas.compiler.switches import Switches
from tinymlaas.compiler.updatable import encode_constants
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.module.compiler import ArenaPlan, ArenaTensor, Compiled
from tinymlaas.contract.module.weights_layout import WeightsLayout
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files

_cache = tempfile.TemporaryDirectory()  # of the harness's objects
_ENTRY = """
int32_t {name}_{function}(uint8_t *arena);
int32_t {name}_{function}(uint8_t *arena) {{ return {module}_{function}_with(arena, net_other); }}
"""


class Training(np.random.Generator):
    """A random generator whose normal numbers, which are weights and inputs, have their own seed.

    A training that is `extreme` has arrays that are zero, equal, of one sign, tiny or large.
    """

    def __init__(self, architecture: int, seed: int, *, extreme: bool = False) -> None:
        super().__init__(np.random.PCG64(architecture))
        self._values, self._extreme = np.random.default_rng([architecture, seed]), extreme

    def normal(self, mean, deviation, shape):
        data = self._values.normal(mean, deviation, shape) * self._values.uniform(0.5, 2)
        forms = (0 * data, 0 * data + deviation, abs(data), -abs(data), data / 30, data * 30)
        form = self._values.integers(4 * len(forms))
        return forms[form] if self._extreme and form < len(forms) else data


def program_of(cases: Sequence[tuple[Layer, Sequence[np.ndarray], np.ndarray]]) -> Program:
    """Return a program of independent layers, each given with its inputs and its output."""
    values, steps = dict[int, Value](), list[Step]()

    def add(array: np.ndarray) -> int:
        values[len(values)] = Value(f"t{len(values)}", array.shape, DType(str(array.dtype)))
        return len(values) - 1

    for layer, inputs, output in cases:
        steps.append(Step(layer, tuple(map(add, inputs)), (add(output),), type(layer).__name__))
    reads = tuple(n for step in steps for n in step.inputs)
    return Program(values, tuple(steps), reads, tuple(step.outputs[0] for step in steps))


def build_updatable(
    program: Program, target: CapabilityClass, switches: Switches | None = None
) -> BuiltModule:
    """Return the updatable module of `program`."""
    return assemble(
        program, "net_first_run", target, replace(switches or Switches(), updatable=True)
    )


def stored_layout(built: BuiltModule) -> WeightsLayout:
    """Return the module's layout, as it is after a way through its file."""
    assert built.module.block
    return WeightsLayout.model_validate_json(built.module.block.layout.model_dump_json())


def add_entries(source: Path, constants: bytes, module: str, name: str) -> None:
    """Append ``<name>_setup`` and ``<name>_run``, which give `constants` to the `module`."""
    array = Constant("net_other", np.frombuffer(constants, np.uint8), alignment=16)
    text = PREAMBLE + define_large(array) if len(constants) > 4096 else define_c_array(array)
    entries = (_ENTRY.format(name=name, module=module, function=f) for f in ("setup", "run"))
    source.write_text("".join((source.read_text(), text, *entries)))


def write_with_constants(built: BuiltModule, constants: bytes, folder: Path) -> Compiled:
    """Write the module, with further entries that pass it `constants`; return their record."""
    add_entries(built.write(folder), constants, "net_first", "net")
    return describe_module(built, init="net_setup")


def describe_module(built: BuiltModule, init: str | None = None) -> Compiled:
    """Return the record of a module whose entry is ``net_run``."""

    def tensor(number: int) -> ArenaTensor:
        value = built.program.values[number]
        spec = TensorSpec(name=f"t{number}", shape=value.shape, dtype=value.dtype)
        return ArenaTensor(spec=spec, offset=built.layout.values[number])

    return Compiled(
        compiler="native",
        version="0",
        entry="net_run",
        init=init,
        inputs=tuple(map(tensor, built.program.inputs)),
        outputs=tuple(map(tensor, built.program.outputs)),
        arena=ArenaPlan(size=built.arena_bytes),
        sources=(MODEL_FILE,),
        cflags=built.cflags,
        weight_bytes=built.weight_bytes,
    )


def run_with_weights_of(
    built: BuiltModule,
    other: Program,
    target: CapabilityClass,
    samples: Sequence[Sequence[np.ndarray]],
):
    """Simulate `built` with the constants of `other`. The result has each sample's `outputs`."""
    with tempfile.TemporaryDirectory() as name:
        constants, cache = encode_constants(stored_layout(built), other), Path(_cache.name)
        compiled = write_with_constants(built, constants, Path(name))
        library = build_library(job_files.read(Path(name)), compiled, "net", target, cache=cache)
        return run_module(library, "net", target, compiled, samples, cache=cache)
