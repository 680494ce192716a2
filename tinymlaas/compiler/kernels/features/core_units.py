"""Chooses the unit of a core that computes a front end, and lays out the tables for it.

The results stay the same. Helium computes spectrograms, log-mel, MFCC and the FFT of motion in
float, from an FFT of 16 points. `micro` needs an FFT of at least 32 points with Helium, 8 with the
DSP extension (Cortex-M4, M7 and M33), and 64 with the ESP32-S3's vector unit.

A front end computes a network's input features from raw samples; `micro` is the integer one of
TensorFlow Lite Micro. Its FFT takes N real samples as N/2 complex points. The *splitters* are the
factors that turn the result into the real signal's spectrum.

The *twiddles* are the FFT's complex factors. The `bands` are the filters of a filter bank, each
stored as one run of weights.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Literal

import numpy as np

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.kernels.common.core_traits import CoreTraits
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.pie.assembly import base_snippets
from tinymlaas.compiler.packers.pie import VECTOR_BYTES
from tinymlaas.contract.front_ends.feature_keys import Definition
from tinymlaas.models.arrays import Array
from tinymlaas.models.features.micro import MicroPlan
from tinymlaas.models.features.tables import SparseFilterBank

Unit = Literal["mve", "dsp", "pie", ""]
"""Helium, Arm's DSP extension, the ESP32-S3's vector unit, or none: plain C."""

_LANES = 4
_PIE_LANES = 8
_RADIX = 4
_MIN_FLOAT_FFT = 16  # a shorter one gains nothing


def choose_unit(definition: Definition, traits: CoreTraits) -> Unit:
    """Return the fastest unit for a front end. A quarter of its FFT must fill a vector."""
    if not traits.for_speed:
        return ""
    if definition.kind != "micro":
        floats = definition.arithmetic == "float" and definition.fft >= _MIN_FLOAT_FFT
        return "mve" if traits.helium and floats else ""
    quarter = definition.fft // 2 // _RADIX
    if traits.integer_helium and quarter >= _LANES:
        return "mve"
    if traits.pie and quarter >= _PIE_LANES:
        return "pie"
    return "dsp" if traits.dsp and quarter else ""


def add_requirements(code: KernelCode, unit: Unit) -> KernelCode:
    """Return `code` with what the S3's vector unit needs: its macros, and aligned tables."""
    if unit != "pie":
        return code
    constants = tuple(replace(table, alignment=VECTOR_BYTES) for table in code.constants)
    return replace(code, constants=constants, snippets=(*base_snippets(), *code.snippets))


def list_stage_lengths(plan: MicroPlan) -> list[int]:
    """Return the points of the transforms that each stage after the first one joins."""
    lengths = (plan.first_radix * _RADIX**stage for stage in range(plan.points.bit_length()))
    return [length for length in lengths if length < plan.points]


def make_micro_tables(plan: MicroPlan, unit: Unit) -> dict[str, Array]:
    """Return the constants of ``micro.c.j2`` by their names."""
    bands = plan.bands
    if unit:
        # Vector code takes a filter's weights four at a time.
        counts = [round_up(max(count, 1), _LANES) for count in bands.counts.tolist()]
        bands = _lengthen_filters(bands, np.array(counts), plan.points)
    return {
        "window": plan.window,
        "order": plan.order,
        "twiddles": plan.twiddles,
        "splitters": plan.splitters,
        **({"turns": _make_pie_turns(plan)} if unit == "pie" else {}),
        "weights": bands.weights,
        "runs": bands.runs,
        # `plan.found` is the front end's definition. PCAN is its gain control for each band.
        **({"gains": plan.gains} if plan.found.pcan else {}),
        "logs": plan.logs,
    }


def _make_pie_turns(plan: MicroPlan) -> Array:
    """Return the splitters and then each stage's twiddles, as vectors of cosines and of sines."""
    # A stage of radix 4 needs the twiddles to the powers 1 to 3. Short stages repeat theirs to fill
    # a vector.
    parts = [plan.splitters[::-1]]
    for length in list_stage_lengths(plan):
        twiddle_indices = (
            np.arange(max(length, _PIE_LANES)) % length * (plan.points // _RADIX // length)
        )
        parts += [plan.twiddles[twiddle_indices * part] for part in range(1, _RADIX)]
    return np.concatenate(parts).reshape(-1, _PIE_LANES, 2).swapaxes(1, 2).ravel()


def interleave_filters(bands: SparseFilterBank) -> tuple[Array, Array]:
    """Return the weights and runs of ``nn_mel_filter``, which applies four filters at a time."""
    spare = (0, -len(bands.counts) % _LANES)
    bands = SparseFilterBank(
        np.pad(bands.starts, spare), np.pad(bands.counts, spare), bands.weights
    )
    # The four filters of a group are padded to the longest of them.
    counts = bands.counts.reshape(-1, _LANES).max(axis=1)
    bands = _lengthen_filters(bands, counts.repeat(_LANES), bands.end)
    groups = np.split(bands.weights, _LANES * counts.cumsum()[:-1])
    weights = np.concatenate([group.reshape(_LANES, -1).T for group in groups])
    return weights, np.column_stack([bands.starts.reshape(-1, _LANES), counts]).astype(np.uint16)


def interleave_rows(matrix: Array) -> Array:
    """Return `matrix` as [groups, columns, four rows], for ``nn_mel_dot4``."""
    padded = np.pad(matrix, ((0, -len(matrix) % _LANES), (0, 0)))
    return padded.reshape(-1, _LANES, matrix.shape[1]).swapaxes(1, 2).copy()


def _lengthen_filters(bands: SparseFilterBank, counts: Array, bins: int) -> SparseFilterBank:
    """Pad each filter with zeros to its length in `counts`, so that it ends within `bins` bins."""
    starts = np.minimum(bands.starts, bins - counts)
    before = bands.starts - starts
    zeros = np.column_stack([before, counts - bands.counts - before])
    runs = np.split(bands.weights, bands.counts.cumsum()[:-1])
    padded = [np.pad(run, margins) for run, margins in zip(runs, zeros, strict=True)]
    return SparseFilterBank(starts, counts, np.concatenate(padded))
