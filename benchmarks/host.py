"""Time of models on this machine, beside the runtime that reads their file, in the same process.

That is LiteRT with XNNPACK for TFLite, and onnxruntime for ONNX. Each model is compiled for the
board `host` as a user would, and the delivered library is called. Both engines have one thread and
take turns; their fastest inferences in the thread's processor time count. Both include a call from
Python, whose cost the last line gives. The status is 1 if a model is slower than with its peer.

``--ncnn`` also converts each ONNX file for ncnn, and gives our ratio to that. It needs
``pip install --no-deps ncnn pnnx``.
"""

from __future__ import annotations

import argparse
import ctypes
import logging
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import time
import zipfile
from collections.abc import Callable, Iterator, Sequence
from importlib import import_module, metadata
from pathlib import Path
from statistics import geometric_mean
from types import SimpleNamespace

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np
from ai_edge_litert.interpreter import Interpreter
from host_networks import NETWORKS

import tinymlaas
from tests.support.models import mlperf
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.summary import inspect
from tinymlaas.module.archive import read_archive

MLPERF_MODELS = ("kws", "ic", "vww", "ad")
# Those of /proc/cpuinfo by which a module chooses its kernels; the last two are Arm's.
_EXTENSIONS = ("avx2", "fma", "avx_vnni", "avx512f", "avx512_vnni", "asimd", "asimddp")
_SECONDS = 1.5  # for each comparison
_TURN = 3  # inferences
_CALIBRATION_SAMPLES = 4
_NCNN_TOLERANCE = 1e-3  # of the largest output
# Twelve independent sums keep the multipliers of AVX-512, AVX2 and NEON busy.
_PEAK_SOURCE = """
#if defined(__AVX512F__)
typedef float lanes __attribute__((vector_size(64)));
#else
typedef float lanes __attribute__((vector_size(32)));
#endif
lanes sums[12], factor;
const int macs = 20000 * sizeof sums / sizeof(float);
void run(void) {
  lanes own[12], x = factor;
  __builtin_memcpy(own, sums, sizeof own);
  for (int turn = 0; turn < 20000; turn++) {
    _Pragma("GCC unroll 12") for (int i = 0; i < 12; i++) own[i] += own[i] * x;
  }
  __builtin_memcpy(sums, own, sizeof own);
}
"""

Engine = tuple[Callable[[], object], Callable[[], object]]
"""What writes the input, and what runs one inference."""


def load_module(module: Path, samples: Sequence[np.ndarray], threads: int = 1) -> Engine:
    """Load the module's library, or for several `threads` its sources compiled with OpenMP."""
    manifest = read_archive(module.read_bytes()).manifest
    folder = module.with_suffix("")
    with zipfile.ZipFile(module) as archive:
        archive.extractall(folder)
    name = manifest.name
    shared_object = folder / f"{threads}.so"
    parts = [f"-Wl,--whole-archive,lib/lib{name}.a,--no-whole-archive"]
    if threads > 1:
        os.environ["OMP_NUM_THREADS"] = str(threads)
        parts = [*manifest.compiler.cflags, "-fopenmp", "-fPIC", *map(str, folder.glob("src/*.c"))]
    command = ["gcc", "-shared", "-Iinclude", *parts, "-lm", "-o", str(shared_object)]
    subprocess.run(command, cwd=folder, check=True)
    library = ctypes.CDLL(str(shared_object))
    memory = np.zeros(manifest.arena.size + 64, np.uint8)
    arena = memory[-memory.ctypes.data % 64 :]
    library[f"{name}_init"](ctypes.c_void_p(arena.ctypes.data))

    def write() -> None:
        for tensor, sample in zip(manifest.inputs, samples, strict=True):
            arena[tensor.offset :][: sample.nbytes] = sample.view(np.uint8).ravel()

    return write, library[f"{name}_invoke"]


def load_peer(model: Path, threads: int = 1) -> tuple[Engine, list[np.ndarray]]:
    """Load the model in the runtime that reads it; also return random inputs."""
    if model.suffix == ".onnx":
        options = ort.SessionOptions()
        options.intra_op_num_threads = threads
        options.log_severity_level = 3
        session = ort.InferenceSession(model, options)
        feeds = _draw_feeds(session, np.random.default_rng(0))
        return (int, lambda: session.run(None, feeds)), list(feeds.values())
    interpreter = Interpreter(model_path=str(model), num_threads=threads)
    interpreter.allocate_tensors()
    (tensor,) = interpreter.get_input_details()
    values = np.random.default_rng(0).uniform(-1, 1, tensor["shape"])
    sample = (values * (127 if tensor["dtype"] == np.int8 else 1)).astype(tensor["dtype"])
    return (lambda: interpreter.set_tensor(tensor["index"], sample), interpreter.invoke), [sample]


def load_ncnn(model: Path, samples: Sequence[np.ndarray], folder: Path) -> Engine | None:
    """Convert an ONNX file for ncnn, in float32; None unless it then agrees with onnxruntime."""
    ncnn = import_module("ncnn")
    # The converter's Python package would import PyTorch.
    converter = str(metadata.distribution("pnnx").locate_file("pnnx/pnnx"))
    work = Path(tempfile.mkdtemp(dir=folder))
    shutil.copyfile(model, work / "model.onnx")
    command = [converter, "model.onnx", "fp16=0"]
    subprocess.run(command, cwd=work, capture_output=True, check=False)
    net = ncnn.Net()
    net.opt.num_threads = 1
    net.opt.use_fp16_storage = net.opt.use_bf16_storage = False
    stem = work / "model.ncnn"
    if net.load_param(f"{stem}.param") or net.load_model(f"{stem}.bin"):
        return None
    inputs = [ncnn.Mat(sample[0] if len(sample) == 1 else sample).clone() for sample in samples]
    input_names, output_names = net.input_names(), sorted(net.output_names())

    def invoke() -> list[object]:
        with net.create_extractor() as extractor:
            for name, matrix in zip(input_names, inputs, strict=True):
                extractor.input(name, matrix)
            return [extractor.extract(name)[1] for name in output_names]

    session = ort.InferenceSession(model)
    feeds = {x.name: sample for x, sample in zip(session.get_inputs(), samples, strict=True)}
    actual, expected = (
        np.concatenate([np.array(output).ravel() for output in outputs])
        for outputs in (invoke(), session.run(None, feeds))
    )
    tolerance = _NCNN_TOLERANCE * abs(expected).max()
    agrees = actual.shape == expected.shape and np.allclose(actual, expected, 0, tolerance)
    return (int, invoke) if agrees else None


def _draw_feeds(session: ort.InferenceSession, rng: np.random.Generator) -> dict[str, np.ndarray]:
    return {
        tensor.name: np.float32(rng.normal(size=[n if type(n) is int else 1 for n in tensor.shape]))
        for tensor in session.get_inputs()
    }


def quantise(model: Path, folder: Path) -> Path:
    """Return the int8 file that onnxruntime's quantiser makes of `model`."""
    quantization = import_module("onnxruntime.quantization")
    logging.disable(logging.WARNING)
    session = ort.InferenceSession(model)
    rng = np.random.default_rng(1)
    samples = (_draw_feeds(session, rng) for _ in range(_CALIBRATION_SAMPLES))
    reader = SimpleNamespace(get_next=lambda: next(samples, None))
    target = folder / f"{model.stem}_int8.onnx"
    quantization.quantize_static(model, target, reader, per_channel=True)
    return target


def time_engines(
    engines: Sequence[Engine], clock: Callable[[], int] = time.thread_time_ns
) -> list[float]:
    """Return the microseconds of each engine: the fifth percentile of its inferences.

    The minimum would be too short at times, since a thread's clock can stall in a virtual machine.
    """
    durations: list[list[int]] = [[] for _ in engines]
    end = clock() + _SECONDS * 1e9
    while clock() < end:
        for number, (write, invoke) in enumerate(engines):
            for _ in range(_TURN):
                write()
                start = clock()
                invoke()
                durations[number].append(clock() - start)
    return [sorted(times)[len(times) // 20] / 1e3 for times in durations]


def compare_with_ncnn(
    engine: Engine, model: Path, samples: Sequence[np.ndarray], folder: Path
) -> str:
    """Return the cells with our time, that of ncnn, and their ratio."""
    if (peer := load_ncnn(model, samples, folder)) is None:
        return "no right conversion"
    ours, theirs = time_engines([engine, peer])
    return f"{ours:9.1f} {theirs:9.1f} {ours / theirs:6.2f}"


def load_peak_loop(folder: Path) -> tuple[Engine, int]:
    """Return an engine that does nothing but multiply-adds of floats, and their number."""
    command = ["gcc", "-O2", "-march=native", "-shared", "-fPIC", "-xc", "-", "-o", "peak.so"]
    subprocess.run(command, input=_PEAK_SOURCE.encode(), cwd=folder, check=True)
    library = ctypes.CDLL(str(folder / "peak.so"))
    return (int, library.run), ctypes.c_int.in_dll(library, "macs").value


def describe_processor() -> str:
    """Return the processor's name, and its extensions that matter here."""
    facts = dict(re.findall(r"^(.+?)\s*: (.*)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE))
    flags = facts.get("flags", facts.get("Features", "")).split()
    extensions = ", ".join(name for name in _EXTENSIONS if name in flags)
    return f"{facts.get('model name', platform.machine())} with {extensions or 'no extension'}"


def list_models(arguments: argparse.Namespace, folder: Path) -> Iterator[Path]:
    """Yield the files to compare, and write those that do not exist yet into `folder`."""
    kind = "int8" if arguments.int8 else "fp32"
    defaults = [*(arguments.mlperf / f"{name}_{kind}.tflite" for name in MLPERF_MODELS), *NETWORKS]
    for name in arguments.models or defaults:
        model = folder / f"{name}.onnx" if name in NETWORKS else Path(name)
        if name in NETWORKS:
            model.write_bytes(NETWORKS[name]())
        if not model.is_file():
            sys.exit(f"there is no {model}: name files, or some of {', '.join(NETWORKS)}")
        yield quantise(model, folder) if arguments.int8 and model.suffix == ".onnx" else model


def main() -> int:
    """Print a line for each model, and the geometric mean of the ratios."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("models", nargs="*", help="default: MLPerf Tiny, and six larger networks")
    parser.add_argument("--int8", action="store_true", help="quantise the ONNX files first")
    parser.add_argument("--threads", type=int, default=1, help="also compare with so many threads")
    parser.add_argument("--ncnn", action="store_true", help="also compare float ONNX with ncnn")
    mlperf.add_option(parser)
    arguments = parser.parse_args()
    print(describe_processor())
    print(f"{'model':18} {'ours µs':>9} {'peer µs':>9} {'ratio':>6} {'of float peak':>14}")
    ratios = []
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        os.environ["TINYMLAAS_STORE"] = str(folder / "store")
        peak_loop, peak_macs = load_peak_loop(folder)
        for model in list_models(arguments, folder):
            module = tinymlaas.compile(model, "host", folder).path
            peer, samples = load_peer(model)
            engine = load_module(module, samples)
            ours, theirs, peak = time_engines([engine, peer, peak_loop])
            ratios.append(ours / theirs)
            # This counts the model's multiply-adds, of which Winograd's method saves some.
            macs = inspect(model.read_bytes(), model.name).summary.macs
            share = macs / ours / (peak_macs / peak)
            line = f"{model.stem:18} {ours:9.1f} {theirs:9.1f} {ratios[-1]:6.2f} {share:14.0%}"
            if arguments.ncnn and model.suffix == ".onnx" and not arguments.int8:
                line += f"   ncnn: {compare_with_ncnn(engine, model, samples, folder)}"
            if (threads := arguments.threads) > 1:
                engines = [load_module(module, samples, threads), load_peer(model, threads)[0]]
                ours, theirs = (time_engines([x], time.monotonic_ns)[0] for x in engines)
                line += f"   {threads} threads: {ours:9.1f} {theirs:9.1f} {ours / theirs:6.2f}"
            print(line, flush=True)
    (empty,) = time_engines([(int, ctypes.CDLL(None).getpagesize)])
    print(f"geometric mean {geometric_mean(ratios):.2f}, worst {max(ratios):.2f}")
    print(f"an empty call takes {empty:.1f} µs")
    return int(max(ratios) > 1)


if __name__ == "__main__":
    sys.exit(main())
