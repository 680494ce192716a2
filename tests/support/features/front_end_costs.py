"""Measures typical front ends: the cycles of a frame, flash and RAM."""

from __future__ import annotations

import tempfile
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from onnx import TensorProto, helper

import tinymlaas
from tinymlaas.contract.front_ends.features import front_end
from tinymlaas.contract.module.compiler import Compiled, CompileTask
from tinymlaas.models.arrays import Array
from tinymlaas.models.summary import inspect
from tinymlaas.module.toolchain.board_fit import link
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.system.settings import from_environment
from tinymlaas.targets import catalog, speed
from tinymlaas.workers.compilers.native import plugin

M0 = "rpi-pico"
M4 = "nucleo-l4r5zi"
M55 = "mps3-an547"
_MEL = {"kind": "log-mel", "like": "librosa", "sample_rate": 16000, "bands": 40, "center": False}
_MEL |= {"top_db": False, "hop": 160}
MFCC = {"kind": "mfcc", "like": "tf.signal", "sample_rate": 16000, "hop": 320}
MFCC |= {"bands": 40, "low": 20, "high": 8000, "coefficients": 13}
_MOTION = {"kind": "motion", "sample_rate": 62.5, "window": 125, "axes": 3, "resolution": 1 / 1024}
FRONT_ENDS = {
    "log-mel, 512 points": _MEL | {"fft": 512},
    "log-mel, 400 points": _MEL | {"fft": 400},
    "MFCC, 512 points": MFCC | {"window": 512},
    "Kaldi log-mel, 512 points": {
        "kind": "log-mel",
        "like": "kaldi",
        "sample_rate": 16000,
        "bands": 40,
    },
    "micro": {"kind": "micro", "sample_rate": 16000},
    "motion, 3 axes": _MOTION,
}


@dataclass(frozen=True)
class Figures:
    """Of one module. `ram` is its arena and stack, with input and output."""

    cycles: int
    flash: int
    ram: int
    features: Array


def measure_call(files: dict[str, bytes], compiled: Compiled, board: str, sample: Array) -> Figures:
    profile = catalog.get(board)
    cache = from_environment().toolchain_cache
    target = profile.capability_class()
    library = build_library(files, compiled, "net", target, cache=cache)
    sizes = link(library, "net", target, cache=cache)
    ran = run_module(library, "net", target, compiled, [[sample]], cache=cache, layers=())
    assert ran.work is not None
    ram = sizes.ram_bytes + (ran.stack_bytes or 0)
    return Figures(
        speed.estimate_cycles(ran.work.total, profile), sizes.flash_bytes, ram, ran.outputs[0][0]
    )


def draw_noise(shape: tuple[int, ...]) -> Array:
    return np.round(3000 * np.random.RandomState(0).randn(*shape)).astype(np.int16)


def ours(keys: dict, board: str) -> Figures:
    """Measure a front end before a network that only passes its features on."""
    features = tinymlaas.read_features(keys)
    target = catalog.get(board).capability_class()
    shape = [1, features.definition.width]
    ends = [helper.make_tensor_value_info(name, TensorProto.FLOAT, shape) for name in "xy"]
    graph = helper.make_graph([helper.make_node("Identity", "x", "y")], "g", ends[:1], ends[1:])
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=9)
    found = inspect(model.SerializeToString(), "model")
    end = front_end(features, found.summary.inputs[0], continuous=False, fpu=board in (M4, M55))
    task = CompileTask(
        name="net",
        model="model",
        format=found.format,
        summary=found.summary.behind(end),
        target=target,
        kernels="portable",
    )
    with tempfile.TemporaryDirectory() as folder:
        compiled = plugin.compile(task, found.model, Path(folder))
        return measure_call(
            job_files.read(Path(folder)), compiled, board, draw_noise(end.input.shape)
        )
