"""Time of the MLPerf Tiny models on this machine, beside LiteRT with XNNPACK in the same process.

Each model is compiled for the board `host` as a user would, and the delivered library is called.
Both engines have one thread and take turns; the shortest inference in the thread's processor time
counts. Both include a call from Python, whose cost the last line gives.
"""

from __future__ import annotations

import argparse
import ctypes
import os
import platform
import re
import subprocess
import sys
import tempfile
import time
import zipfile
from collections.abc import Callable, Sequence
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np
from ai_edge_litert.interpreter import Interpreter

import tinymlaas
from tests.support.models import mlperf
from tinymlaas.module.archive import read_archive

MODELS = [f"{name}_{kind}" for kind in ("int8", "fp32") for name in ("kws", "ic", "vww", "ad")]
LIMITS = {"int8": 1.2, "float": 1.5}
# Those of /proc/cpuinfo by which a module chooses its kernels; the last two are Arm's.
_EXTENSIONS = ("avx2", "avx_vnni", "avx512_vnni", "asimd", "asimddp")
_ROUNDS = 30
_TURN = 10

Engine = tuple[Callable[[], object], Callable[[], object]]
"""What writes the input, and what runs one inference."""


def ours(module: Path, sample: bytes, *, threads: bool = False) -> Engine:
    """Load the module's library, or with `threads` its sources compiled with OpenMP."""
    manifest = read_archive(module.read_bytes()).manifest
    folder = module.with_suffix("")
    with zipfile.ZipFile(module) as archive:
        archive.extractall(folder)
    name = manifest.name
    made = folder / f"{int(threads)}.so"
    parts = [f"-Wl,--whole-archive,lib/lib{name}.a,--no-whole-archive"]
    if threads:
        parts = [*manifest.compiler.cflags, "-fopenmp", "-fPIC", *map(str, folder.glob("src/*.c"))]
    subprocess.run(
        ["gcc", "-shared", "-Iinclude", *parts, "-lm", "-o", made], cwd=folder, check=True
    )
    library = ctypes.CDLL(str(made))
    memory = np.zeros(manifest.arena.size + 64, np.uint8)
    arena = memory[-memory.ctypes.data % 64 :]
    library[f"{name}_init"](ctypes.c_void_p(arena.ctypes.data))
    place = arena[manifest.inputs[0].offset :][: len(sample)]
    data = np.frombuffer(sample, np.uint8)
    return lambda: np.copyto(place, data), library[f"{name}_invoke"]


def xnnpack(model: Path) -> tuple[Engine, bytes]:
    """Load the model in LiteRT, whose default delegate is XNNPACK; also return a random input."""
    interpreter = Interpreter(model_path=str(model), num_threads=1)
    interpreter.allocate_tensors()
    (tensor,) = interpreter.get_input_details()
    values = np.random.default_rng(0).uniform(-1, 1, tensor["shape"])
    sample = (values * (127 if tensor["dtype"] == np.int8 else 1)).astype(tensor["dtype"])
    engine = (lambda: interpreter.set_tensor(tensor["index"], sample), interpreter.invoke)
    return engine, sample.tobytes()


def shortest(
    engines: Sequence[Engine], clock: Callable[[], int] = time.thread_time_ns
) -> list[float]:
    """Return the microseconds of each engine."""
    least = [float("inf")] * len(engines)
    for _ in range(_ROUNDS):
        for number, (write, invoke) in enumerate(engines):
            for _ in range(_TURN):
                write()
                start = clock()
                invoke()
                least[number] = min(least[number], (clock() - start) / 1e3)
    return least


def processor() -> str:
    """Return the processor's name, and its extensions that matter here."""
    facts = dict(re.findall(r"^(.+?)\s*: (.*)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE))
    flags = facts.get("flags", facts.get("Features", "")).split()
    found = ", ".join(each for each in _EXTENSIONS if each in flags) or "none of the extensions"
    return f"{facts.get('model name', platform.machine())} with {found}"


def main() -> int:
    """Print a line for each model; return 1 if one is beyond the limit."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("models", nargs="*", type=Path, help="default: MLPerf Tiny's eight")
    parser.add_argument("--threads", action="store_true", help="also what OpenMP gains (wall time)")
    mlperf.add_option(parser)
    asked = parser.parse_args()
    models = asked.models or [asked.mlperf / f"{name}.tflite" for name in MODELS]
    if missing := [model for model in models if not model.is_file()]:
        sys.exit(f"there is no {missing[0]}: name TFLite files")
    print(processor())
    print(f"{'model':10} {'ours µs':>9} {'XNNPACK µs':>11} {'ratio':>6}")
    worst = dict.fromkeys(LIMITS, 0.0)
    with tempfile.TemporaryDirectory() as folder:
        os.environ["TINYMLAAS_STORE"] = f"{folder}/store"
        for model in models:
            module = tinymlaas.compile(model, "host", folder).path
            other, sample = xnnpack(model)
            own = ours(module, sample)
            took, theirs = shortest([own, other])
            integer = read_archive(module.read_bytes()).manifest.inputs[0].spec.dtype == "int8"
            kind = "int8" if integer else "float"
            worst[kind] = max(worst[kind], took / theirs)
            line = f"{model.stem:10} {took:9.1f} {theirs:11.1f} {took / theirs:6.2f}"
            if asked.threads:
                one, many = shortest([own, ours(module, sample, threads=True)], time.monotonic_ns)
                line += f"   {one / many:.2f} times as fast with threads"
            print(line, flush=True)
    (empty,) = shortest([(int, ctypes.CDLL(None).getpagesize)])
    for kind, ratio in worst.items():
        if ratio:
            print(f"worst ratio of {kind} {ratio:.2f}, limit {LIMITS[kind]}")
    print(f"an empty call takes {empty:.1f} µs")
    return int(any(ratio > LIMITS[kind] for kind, ratio in worst.items()))


if __name__ == "__main__":
    sys.exit(main())
