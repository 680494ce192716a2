"""Builds a model for a board with a given amount of RAM."""

import numpy as np

from tests.support.compiler.operators.networks import conv
from tests.support.compiler.operators.schema import Model, T
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import CapabilityClass, Core, MemoryKind, MemoryRegion
from tinymlaas.workers.compilers.native.compile_model import build


def built(side, ram=1 << 20, depth=16, **options):
    model, shape = Model(), (1, side, side, 16)
    weights = np.random.default_rng(1).integers(-127, 128, (16, 3, 3, depth)).astype(np.int8)
    source = model.input(T((1, side, side, depth), "int8", 0.05, -7))
    model.outputs.append(conv(model, source, weights, shape))
    region = MemoryRegion(name="ram", kind=MemoryKind.RAM, origin=0, length=ram)
    target = CapabilityClass(core=Core.CORTEX_M4, dsp=True, memory=(region,))
    return build(model.to_bytes(), "m_run", target, parse(options))
