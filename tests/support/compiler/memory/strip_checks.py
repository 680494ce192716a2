"""Compiles a model in strips of rows, and compares its outputs with TFLM's."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from tests.support.compiler.memory.tall_networks import Network
from tests.support.compiler.operators.running import UNOPTIMISED, Module, Oracle, assert_equal
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.layers.strips import StripsLayer
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import CapabilityClass, Core, Mve
from tinymlaas.workers.compilers.native.compile_model import build

M4 = CapabilityClass(core=Core.CORTEX_M4, dsp=True)
TARGETS = (
    M4,
    CapabilityClass(core=Core.CORTEX_M0PLUS),
    CapabilityClass(core=Core.CORTEX_M55, dsp=True, mve=Mve.INTEGER),
    CapabilityClass(core=Core.RV32IMC),
    CapabilityClass(core=Core.MSP430),
)
# A word at an odd address ends the process, as it would on a Cortex-M0+.
CHECKED = (
    *UNOPTIMISED,
    "-Wconversion",
    "-fsanitize=alignment",
    "-fsanitize-undefined-trap-on-error",
)


def built(data: bytes, target: CapabilityClass = M4, **options: object) -> BuiltModule:
    switches = parse({name.replace("_", "-"): str(value) for name, value in options.items()})
    return build(data, "m_run", target, switches)


def cascades(module: BuiltModule) -> list[StripsLayer]:
    return [step.layer for step in module.program.steps if isinstance(step.layer, StripsLayer)]


def check(network: Network, module: BuiltModule, folder: Path) -> None:
    loaded, oracle = Module(module, folder, CHECKED), Oracle(network.model.to_bytes())
    for sample in network.samples(2):
        got, want = loaded.run(sample), oracle.run(sample, len(network.model.outputs))
        assert len(np.unique(want[0])) > 1
        if network.dtype == "float32":
            np.testing.assert_allclose(got[0], want[0], rtol=1e-4, atol=1e-5)
        else:
            assert_equal(got, want)
