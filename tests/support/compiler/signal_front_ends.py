"""Front ends of every kind for signals, and what Python computes for them."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np
from scipy import signal

import tinymlaas
from tests.support.feature_libraries import CASES, KWS, WAKE_WORD
from tinymlaas.compiler.build import assemble
from tinymlaas.compiler.layers.steps import Program, Value
from tinymlaas.compiler.passes.front_end import prepend_feature_extraction
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.front_ends.features import FrontEnd, front_end
from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd, scale_front_end
from tinymlaas.contract.module.compiler import ArenaPlan, ArenaTensor, Compiled
from tinymlaas.contract.tensors import Quantization, TensorSpec
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.targets import catalog

_FLOAT, _INT8 = ("float32", None), ("int8", Quantization(scale=0.31, zero_point=17))
_INT16, _UINT8 = ("int16", Quantization(scale=0.003, zero_point=0)), ("uint8", None)
_SMALL = {"kind": "mfcc", "like": "librosa", "sample_rate": 8000, "bands": 9, "coefficients": 5}


def end_of(keys: dict, frames: int, result: tuple, *, fpu: bool = True) -> FrontEnd:
    features = tinymlaas.read_features({"layout": "frames-first"} | keys)
    shape = (1, frames, features.definition.width)
    shape = shape[::-1] if features.layout == "bands-first" else shape
    if features.delta_axis in ("first", "last"):
        planes, plane = 1 + features.definition.deltas, features.definition.plane
        rest = (plane, frames) if features.layout == "bands-first" else (frames, plane)
        shape = (planes, *rest) if features.delta_axis == "first" else (*rest, planes)
    feeds = TensorSpec(name="x", shape=shape, dtype=result[0], quantization=result[1])
    return front_end(features, feeds, continuous=False, fpu=fpu)


def computed(
    ends: list[FrontEnd],
    board: str,
    samples: list,
    folder: Path,
    cache: Path,
    *,
    options: dict | None = None,
    flags: tuple = (),
) -> tuple:
    """Return the outputs of one module that has all front ends side by side."""
    values = {n: Value("x", end.feeds.shape, end.feeds.dtype) for n, end in enumerate(ends)}
    program = Program(values, (), tuple(values), tuple(values))
    for end in ends:
        program = prepend_feature_extraction(program, end)
        program = replace(program, inputs=(*program.inputs[1:], program.inputs[0]))
    target = catalog.get(board).capability_class()
    built = assemble(program, "net_run", target, parse(options or {}))
    built.write(folder)
    sides = [(program.inputs, [e.input for e in ends]), (program.outputs, [e.feeds for e in ends])]
    inputs, outputs = (
        tuple(
            ArenaTensor(spec=spec, offset=built.layout.values[number])
            for number, spec in zip(*side, strict=True)
        )
        for side in sides
    )
    compiled = Compiled(
        **{
            "compiler": "native",
            "version": "0",
            "entry": "net_run",
            "init": built.module.init_name,
        },
        **{"inputs": inputs, "outputs": outputs, "sources": ("model.c",), "weight_bytes": 0},
        arena=ArenaPlan(size=built.arena_bytes, alignment=16),
        cflags=(*built.cflags, "-Wall", "-Wextra", "-Werror", *flags),
        stateful=bool(built.layout.persistent),
    )
    library = build_library(job_files.read(folder), compiled, "net", target, cache=cache)
    return run_module(library, "net", target, compiled, samples, cache=cache).outputs


def kinds(*, fpu: bool) -> list[FrontEnd]:
    stream = {"continuous": True}
    clip = CASES["torchaudio-slaney"].keys | {"n_fft": 105, "win_length": 80, "n_mels": 13}
    return [
        end_of(
            WAKE_WORD | stream, 1, ("int8", Quantization(scale=0.004, zero_point=-128)), fpu=fpu
        ),
        end_of(CASES["tf-mfcc"].keys, 2, _INT16, fpu=fpu),
        end_of(clip | {"layout": "bands-first"}, 5, _FLOAT, fpu=fpu),
        end_of(CASES["librosa-relative"].keys, 4, _INT8, fpu=fpu),
        end_of(CASES["motion"].keys | stream, 2, _FLOAT, fpu=fpu),
        end_of(CASES["motion"].keys | {"resolution": [0.001, 0.07, 0.001]}, 2, _FLOAT, fpu=fpu),
        end_of(CASES["micro-wake-word"].keys | stream, 3, _INT16 if fpu else _FLOAT),
        end_of(CASES["micro-8k"].keys | {"scale": 0.3}, 4, _UINT8),
    ]


def filters(*, fpu: bool) -> list[FrontEnd]:
    """Filters and `remove_dc`, with each kind of features and each way to cut frames."""
    small = {"sample_rate": 8000, "window": 50, "hop": 20, "bands": 9}
    band = {"filter_sos": signal.ellip(3, 1, 60, (0.01, 0.6), "bandpass", output="sos")}
    smooth, stream = {"filter_b": [0.5, 1, 0.5]}, {"continuous": True, "filter_restarts": False}
    mirrored = _SMALL | {"fft": 32, "hop": 9, "pad": "reflect", "preemphasis": 0.9}
    kaldi = small | {"kind": "mfcc", "like": "kaldi", "coefficients": 5, "center": True}
    speech = kaldi | {"like": "python_speech_features", "hop": 70, "pad": "reflect", "samples": 145}
    plain = {"kind": "spectrogram", "like": "tf.raw_ops", "sample_rate": 8000, "window": 30}
    micro, centred = small | {"kind": "micro", "high": 3800}, {"remove_dc": True}
    return [
        end_of(mirrored | band | centred | {"normalize": "peak"}, 6, _FLOAT, fpu=fpu),
        end_of(kaldi | smooth | {"normalize": "max"}, 5, _INT16, fpu=fpu),
        end_of(speech | smooth, 4, _FLOAT, fpu=fpu),
        end_of(plain | band | stream | {"hop": 11, "preemphasis": 0.5}, 2, _FLOAT, fpu=fpu),
        end_of(plain | centred | {"hop": 8, "log": "db", "preemphasis": 0.999}, 3, _INT8, fpu=fpu),
        end_of(micro | band | stream | centred, 2, _INT16),
        end_of(micro | smooth | {"hop": 70}, 3, _INT16),
        end_of(micro | centred | {"continuous": True}, 2, _INT16),
        end_of(CASES["motion"].keys | centred, 1, _FLOAT, fpu=fpu),
    ]


def scalings() -> list[ScaleFrontEnd]:
    """Scalings of each layout, for each type of a network's input."""
    axes = {"mean": [101325.3, -4, 0], "std": [12.5, 0.01, 3000]}
    cases = [
        (axes, (1, 5, 3), _FLOAT),
        (axes | {"clip": (-1, 2)}, (1, 3, 5), _FLOAT),
        (axes | {"layout": "channels-first"}, (1, 12), _INT8),
        ({"scale": [2, -0.5, 0, 1e-3], "offset": 0.25, "clip": (-3, 9)}, (1, 4), _INT16),
        ({"scale": 40, "offset": 100}, (1, 7), _UINT8),
    ]
    return [
        scale_front_end(
            tinymlaas.read_features({"kind": "scale"} | keys),
            TensorSpec(name="x", shape=shape, dtype=dtype, quantization=quantization),
        )
        for keys, shape, (dtype, quantization) in cases
    ]


def variants(*, fpu: bool) -> list[FrontEnd]:
    """The other libraries, and the steps that only some front ends have; with small FFTs."""
    small, stream = {"sample_rate": 8000, "window": 50, "hop": 20, "bands": 9}, {"continuous": True}
    kaldi = small | {"kind": "mfcc", "like": "kaldi", "coefficients": 5}
    speech = kaldi | {"like": "python_speech_features", "fft": 32}
    plain = {"kind": "spectrogram", "like": "tf.raw_ops", "sample_rate": 8000, "window": 30}
    each = {"mean": np.linspace(-3, 9, 9), "std": np.geomspace(0.3, 40, 9)}
    return [
        end_of(KWS | small | {"coefficients": 4}, 3, _INT8, fpu=fpu),
        end_of(kaldi | {"kind": "fbank", "coefficients": None}, 2, _INT16, fpu=fpu),
        end_of(kaldi | stream, 2, _FLOAT, fpu=fpu),
        end_of(kaldi | {"center": True, "normalize": "peak", "deltas": 2}, 11, _FLOAT, fpu=fpu),
        end_of(kaldi | {"subtract_mean": True, "remove_dc": False}, 4, _INT16, fpu=fpu),
        end_of(speech | {"samples": 125, "deltas": 1, "delta_axis": "last"}, 5, _INT8, fpu=fpu),
        end_of(
            speech | stream | {"kind": "fbank", "coefficients": None} | each, 1, _INT16, fpu=fpu
        ),
        end_of(
            _SMALL | {"fft": 32, "hop": 9, "deltas": 2, "delta_window": 3, "delta_axis": "first"},
            6,
            _FLOAT,
            fpu=fpu,
        ),
        end_of(plain | {"hop": 11, "low": 600, "normalize": "peak"}, 3, _FLOAT, fpu=fpu),
        end_of(plain | stream | {"hop": 40, "power": 2, "scale": 30}, 2, _INT8, fpu=fpu),
        end_of(plain | {"hop": 8, "log": "db", "layout": "bands-first"}, 2, _INT8, fpu=fpu),
        end_of(small | each | {"kind": "micro", "high": 3800}, 3, _INT16),
    ]
