"""Time of GPU modules at batch 1, beside PyTorch's CUDA graph and torch.compile in one process.

    python benchmarks/gpu.py export FOLDER    needs PyTorch, onnxscript, timm and ultralytics
    tinymlaas compile FOLDER/NAME.onnx --board gpu -o FOLDER/float32
    tinymlaas compile FOLDER/NAME.onnx --board gpu -o FOLDER/int8 --int8 --calibration SAMPLES
    python benchmarks/gpu.py time FOLDER      also needs nvcc and a GPU, but no tinymlaas

SAMPLES is FOLDER/NAME.npz. The weights are random, so int8 may also need --accept-loss.

Each time is the median of whole calls, from an input in the host's memory to an output there.
PyTorch's input already lies in pinned memory, and its output stays there. `module.run()` does the
same, and `module(x)` makes two copies more. PyTorch runs in three precisions: float32 throughout;
its default, which is TF32 in convolutions; and float16. A ratio is to the faster of its two forms.
"""

from __future__ import annotations

import argparse
import json
import runpy
import statistics
import tempfile
import time
import zipfile
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from copy import deepcopy
from pathlib import Path
from typing import Any

import numpy as np
import torch
from gpu_networks import NETWORKS, PUBLISHED, build_network

_SECONDS = 0.5
_MIN_CALLS = 50
_CALIBRATION_SAMPLES = 4
_PRECISIONS = {
    "float32": (torch.float32, torch.contiguous_format),
    "TF32": (torch.float32, torch.channels_last),
    "float16": (torch.float16, torch.channels_last),
}
"""PyTorch's type, and its layout of images."""
_COMPARISONS = (("float32", "float32"), ("float32", "TF32"), ("int8", "float16"))
"""A module's type, and PyTorch's precision."""


def time_calls(call: Callable[[], object]) -> float:
    """Return the median microseconds of a call."""
    seconds = []
    end = time.perf_counter() + _SECONDS
    while len(seconds) < _MIN_CALLS or time.perf_counter() < end:
        start = time.perf_counter()
        call()
        seconds.append(time.perf_counter() - start)
    return 1e6 * statistics.median(seconds)


def time_graph(network: Callable[[torch.Tensor], torch.Tensor], sample: torch.Tensor) -> float:
    """Return the microseconds of a CUDA graph that copies in, runs `network`, and copies out."""
    host_input = sample.pin_memory()
    device_input = host_input.cuda()
    torch.cuda.synchronize()
    with torch.cuda.stream(torch.cuda.Stream()):  # PyTorch asks for a warm-up on a side stream
        for _ in range(3):  # cuDNN and torch.compile choose their kernels in the first calls
            host_output = network(device_input).cpu().pin_memory()
    graph = torch.cuda.CUDAGraph()
    with torch.cuda.graph(graph):
        device_input.copy_(host_input, non_blocking=True)
        host_output.copy_(network(device_input), non_blocking=True)
    stream = torch.cuda.current_stream()

    def replay() -> None:
        graph.replay()
        stream.synchronize()

    return time_calls(replay)


def time_pytorch(network: torch.nn.Module, sample: np.ndarray, precision: str) -> list[float]:
    """Return the microseconds of `network` as it is, and compiled with constant weights."""
    dtype, layout = _PRECISIONS[precision]
    if sample.ndim != 4:
        layout = torch.preserve_format
    torch.backends.cudnn.benchmark = True
    torch.backends.cudnn.allow_tf32 = precision != "float32"
    torch.backends.cuda.matmul.allow_tf32 = False  # the default, but not in NVIDIA's containers
    network = deepcopy(network).to("cuda", dtype, memory_format=layout)

    def infer(x: torch.Tensor) -> torch.Tensor:
        return network(x.to(memory_format=layout))

    host_input = torch.from_numpy(sample).to(dtype)  # in float16, half as many bytes are copied
    torch.compiler.reset()
    with torch.no_grad(), torch._inductor.config.patch(freezing=True):
        return [time_graph(form, host_input) for form in (infer, torch.compile(infer))]


def load_module(archive: Path, api: str) -> tuple[Any, np.ndarray, np.ndarray]:
    """Return a module that runs by `api`, with the input and output of its last test vector."""
    with tempfile.TemporaryDirectory() as folder, zipfile.ZipFile(archive) as members:
        members.extractall(folder)
        module = runpy.run_path(f"{folder}/src/gpu/run.py")["Module"](folder, api)
        manifest = json.loads(members.read("manifest.json"))

        def read_vector(side: str) -> np.ndarray:
            spec = manifest[f"{side}s"][0]["spec"]
            vectors = np.fromfile(f"{folder}/verify/{side}_0.bin", spec["dtype"])
            return vectors.reshape(-1, *spec["shape"])[-1]

        return module, read_vector("input"), read_vector("output")


def time_module(module: Any, sample: np.ndarray, expected: np.ndarray) -> list[float]:
    """Return the microseconds of both calls. Floats must be near `expected`, and integers equal."""
    (output,) = module(sample)
    tolerance = 1e-4 * np.abs(expected).max() if expected.dtype.kind == "f" else 0
    np.testing.assert_allclose(output, expected, rtol=0, atol=tolerance)
    return [time_calls(lambda: module(sample)), time_calls(module.run)]


def print_times(folder: Path, names: list[str], api: str, precisions: list[str]) -> None:
    """Print a table of microseconds for each comparison, with the modules that `folder` has."""
    print(f"{torch.cuda.get_device_name()}, PyTorch {torch.__version__}, microseconds")
    archives = {
        (name, dtype): archive
        for name in names
        for dtype in ("float32", "int8")
        if (archive := folder / dtype / f"{name}-gpu.zip").exists()
    }
    if not archives:
        raise SystemExit(f"{folder}/float32 and {folder}/int8 have no module of these networks")
    with ThreadPoolExecutor() as threads:  # nvcc takes most of the time
        modules = list(threads.map(lambda archive: load_module(archive, api), archives.values()))
    own_times = {key: time_module(*module) for key, module in zip(archives, modules, strict=True)}
    for dtype, precision in _COMPARISONS:
        timed_names = [name for name in names if (name, dtype) in own_times]
        if precision not in precisions or not timed_names:
            continue
        print(f"\nModules in {dtype} by {api}, and PyTorch in {precision}:")
        print("| network | module(x) | module.run() | graph | compiled | ratios |")
        ratios = []
        for name in timed_names:
            peer_times = time_pytorch(*build_network(name), precision)
            ratios.append([own_time / min(peer_times) for own_time in own_times[name, dtype]])
            cells = " | ".join(f"{cell:,.0f}" for cell in (*own_times[name, dtype], *peer_times))
            print(f"| {name} | {cells} | {_format_ratios(ratios[-1])} |", flush=True)
        means = map(statistics.geometric_mean, zip(*ratios, strict=True))
        print(f"geometric means of the ratios: {_format_ratios(means)}")


def _format_ratios(ratios: Iterable[float]) -> str:
    return " and ".join(f"{ratio:.2f}" for ratio in ratios)


def export(folder: Path, names: list[str]) -> None:
    """Write each network as an ONNX file, with samples that calibrate its int8 form."""
    folder.mkdir(parents=True, exist_ok=True)
    for name in names:
        network, sample = build_network(name)
        arguments = (torch.from_numpy(sample),)
        torch.onnx.export(network, arguments, folder / f"{name}.onnx", external_data=False)
        shape = (_CALIBRATION_SAMPLES, *sample.shape[1:])
        np.savez(folder / name, x=np.random.default_rng(1).normal(size=shape).astype(np.float32))


def main() -> None:
    """Export the networks, or time their modules."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("step", choices=("export", "time"))
    parser.add_argument("folder", type=Path)
    parser.add_argument("--only", nargs="+", choices=NETWORKS, default=list(PUBLISHED))
    parser.add_argument("--api", choices=("cuda", "webgpu"), default="cuda")
    parser.add_argument("--precisions", nargs="+", choices=_PRECISIONS, default=list(_PRECISIONS))
    options = parser.parse_args()
    if options.step == "export":
        export(options.folder, options.only)
    else:
        print_times(options.folder, options.only, options.api, options.precisions)


if __name__ == "__main__":
    main()
