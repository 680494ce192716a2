"""Measures front ends: cycles of a frame, flash and RAM; and a frame of MFCC beside CMSIS-DSP's.

    pip download --no-deps --no-binary cmsisdsp cmsisdsp==1.10.3 -d out
    tar xf out/cmsisdsp-1.10.3.tar.gz -C out
    python benchmarks/features.py [--cmsis-dsp out/cmsisdsp-1.10.3]

Each module is a front end alone, for one frame, linked for its board and run in the simulator.
Cycles are modelled, with the board's waits for flash. `arm_mfcc_f32` is built as Arm recommends,
with -O3 -ffast-math and unrolled loops. It gets floats and a ready instance, while ours starts at
int16; both must give the same features. The exit status is 1 if a limit is missed.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np

import tinymlaas
from tests.support.features.front_end_costs import (
    FRONT_ENDS,
    M0,
    M4,
    M55,
    MFCC,
    Figures,
    draw_noise,
    measure_call,
    ours,
)
from tinymlaas.compiler.kernels.common.code import Constant, define_c_array
from tinymlaas.contract.module.compiler import ArenaPlan, ArenaTensor, Compiled
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.features import tables

MAX_RATIO_TO_ARM = 1.1
MAX_FLASH_BYTES = 24_000

_ARM_SOURCES = (
    *("arm_mfcc_f32", "arm_mfcc_init_f32", "arm_rfft_fast_f32", "arm_rfft_fast_init_f32"),
    *("arm_cfft_f32", "arm_cfft_init_f32", "arm_cfft_radix8_f32", "arm_bitreversal2"),
    *("arm_common_tables", "arm_const_structs", "arm_absmax_f32", "arm_scale_f32", "arm_mult_f32"),
    *("arm_cmplx_mag_f32", "arm_dot_prod_f32", "arm_offset_f32", "arm_vlog_f32"),
    "arm_mat_vec_mult_f32",
)
_ARM_FLAGS = ("-O3", "-ffast-math", "-DARM_MATH_LOOPUNROLL", "-D__GNUC_PYTHON__")
_ARM_CALLS = """
#include "arm_math.h"
{constants}
int32_t net_setup(uint8_t *arena) {{
  return arm_mfcc_init_{size}_f32((void *)(arena + {instance}), {bands}, {count}, dct, starts, counts, weights, window);
}}
int32_t net_run(uint8_t *arena) {{
  arm_mfcc_f32((void *)(arena + {instance}), (float *)arena, (float *)(arena + {result}), (float *)(arena + {spare}));
  return 0;
}}
"""  # noqa: E501


def arms(keys: dict, root: Path) -> Figures:
    """Measure `arm_mfcc_f32` with the tables of the same features."""
    found = tinymlaas.read_features(keys).definition
    bands = tables.SparseFilterBank.from_dense(tables.mel_filters(found))
    size = found.fft
    count = found.coefficients
    arrays = {
        "dct": (tables.dct_matrix(found) * np.sqrt(2 / found.bands)).astype(np.float32),
        "starts": bands.starts.astype(np.uint32),
        "counts": bands.counts.astype(np.uint32),
        "weights": bands.weights.astype(np.float32),
        "window": tables.window(found, size).astype(np.float32),
    }
    constants = "".join(define_c_array(Constant(*each)) for each in arrays.items())
    places = {"spare": 4 * size, "result": 12 * size, "instance": 12 * size + 256}
    calls = _ARM_CALLS.format(
        constants=constants, size=size, bands=found.bands, count=count, **places
    )
    files = {
        f"{name}.c": next(root.glob(f"Source/*/{name}.c")).read_bytes() for name in _ARM_SOURCES
    }
    files["calls.c"] = calls.encode()
    sources = tuple(files)
    for folder in (root / "Include", root / "PrivateInclude"):
        files |= {f"dsp/{h.relative_to(folder)}": h.read_bytes() for h in folder.rglob("*.h")}
    ends = [TensorSpec(name="x", shape=(1, each), dtype=DType.FLOAT32) for each in (size, count)]
    compiled = Compiled(
        compiler="cmsis-dsp",
        version="1",
        entry="net_run",
        init="net_setup",
        inputs=(ArenaTensor(spec=ends[0], offset=0),),
        outputs=(ArenaTensor(spec=ends[1], offset=places["result"]),),
        arena=ArenaPlan(size=places["instance"] + 256, alignment=16),
        sources=sources,
        include_dirs=("dsp",),
        cflags=_ARM_FLAGS,
        weight_bytes=0,
    )
    return measure_call(files, compiled, M4, draw_noise((1, size)).astype(np.float32) / 32768)


def main() -> int:
    """Print both tables; return the exit status."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--cmsis-dsp", type=Path, default=Path("out/cmsisdsp-1.10.3"))
    root = parser.parse_args().cmsis_dsp
    missed = False
    print(f"one frame: cycles / flash / RAM on {M4} (M4), {M0} (M0+, fixed point), {M55} (M55)")
    for name, keys in FRONT_ENDS.items():
        cores = [ours(keys, board) for board in (M4, M0, M55)]
        cells = (f"{each.cycles:>9,} /{each.flash:>7,} /{each.ram:>6,}" for each in cores)
        missed |= name.startswith("log-mel, 512") and max(f.flash for f in cores) > MAX_FLASH_BYTES
        print(f"{name:<22}", *cells, sep="  ", flush=True)
    if not (root / "Source").is_dir():
        print(f"CMSIS-DSP is not in {root}, so it was not measured: see --help")
        return int(missed)
    print(f"a frame of MFCC on {M4}: our cycles, CMSIS-DSP's, their ratio; flash of both")
    for size in (256, 512, 1024):
        keys = MFCC | {"window": size}
        one = ours(keys, M4)
        other = arms(keys, root)
        if np.abs(one.features - other.features).max() > 1e-3 * np.ptp(other.features):
            sys.exit(f"{size} points: the two compute different features")
        ratio = one.cycles / other.cycles
        missed |= ratio > MAX_RATIO_TO_ARM
        row = f"{one.cycles:>9,} {other.cycles:>9,} {ratio:>5.2f} {one.flash:>9,} {other.flash:>7,}"
        print(f"{size:>4} points {row}", flush=True)
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
