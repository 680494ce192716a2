"""Compiles float networks in each way, and compares them with their references."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from tests.support.compiler.onnx_networks import NETWORKS, recurrent, samples
from tests.support.compiler.operators.running import HOST, Module
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import open_reference
from tinymlaas.workers.compilers.native.with_tvm import generate

ALL = {**NETWORKS, "recurrent": recurrent}
# The C for a core without an FPU is plain, so this machine can run it.
WAYS = {
    "tiles": (HOST, "latency"),
    "soft": (CapabilityClass(core=Core.RV32IMC), "latency"),
    "small": (HOST, "flash"),
}


def layers(built) -> list[str]:
    return [
        type(step.layer).__name__.removesuffix("Layer") for _, step, _ in built.module.live_steps()
    ]


def checked(model: bytes, folder: Path, target=HOST, objective="latency"):
    built = generate(model, ModelFormat.ONNX, target, "m", {"objective": objective})
    module = Module(built, folder)
    for x in samples(model, 2):
        for got, wanted in zip(
            module.run([x]), open_reference(model, ModelFormat.ONNX).run([x]), strict=True
        ):
            np.testing.assert_allclose(got.reshape(wanted.shape), wanted, rtol=1e-5, atol=2e-6)
    return built
