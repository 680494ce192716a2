"""Time of GPU modules at batch 1, beside PyTorch's CUDA graph and torch.compile in one process.

    python benchmarks/gpu.py export FOLDER    needs PyTorch and onnxscript
    tinymlaas compile FOLDER/NAME.onnx --board gpu -o FOLDER    for each network
    python benchmarks/gpu.py time FOLDER      needs PyTorch, nvcc and a GPU, but no tinymlaas

Each time is the median of whole calls, from an input in the host's memory to an output there.
PyTorch computes in float32 without TF32. Its input already lies in pinned memory, and its output
stays there, so it makes two copies fewer than a module's `run.py`.
"""

from __future__ import annotations

import argparse
import runpy
import statistics
import tempfile
import time
import zipfile
from collections.abc import Callable
from pathlib import Path

import numpy as np
import torch
from gpu_networks import NETWORKS, build_network

_SECONDS = 0.5
_MIN_CALLS = 50


def time_calls(call: Callable[[], object]) -> float:
    """Return the median microseconds of a call."""
    seconds = []
    end = time.perf_counter() + _SECONDS
    while len(seconds) < _MIN_CALLS or time.perf_counter() < end:
        start = time.perf_counter()
        call()
        seconds.append(time.perf_counter() - start)
    return 1e6 * statistics.median(seconds)


def time_graph(network: Callable[[torch.Tensor], torch.Tensor], sample: np.ndarray) -> float:
    """Return the microseconds of a CUDA graph that copies in, runs `network`, and copies out."""
    host_input = torch.from_numpy(sample).pin_memory()
    device_input = host_input.cuda()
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


def time_module(archive: Path, api: str, sample: np.ndarray, expected: np.ndarray) -> float:
    """Return the microseconds of a module by `api`, whose output must be near `expected`."""
    with tempfile.TemporaryDirectory() as folder, zipfile.ZipFile(archive) as members:
        members.extractall(folder)
        module = runpy.run_path(f"{folder}/src/gpu/run.py")["Module"](folder, api)
    (output,) = module(sample)
    np.testing.assert_allclose(output, expected, rtol=0, atol=1e-4 * np.abs(expected).max())
    return time_calls(lambda: module(sample))


def print_times(folder: Path, names: list[str], apis: list[str]) -> None:
    """Print a table of microseconds, with the first API's time over that of the faster peer."""
    torch.backends.cudnn.benchmark = True
    torch.backends.cudnn.allow_tf32 = False
    torch.backends.cuda.matmul.allow_tf32 = False
    print(f"{torch.cuda.get_device_name()}, PyTorch {torch.__version__}, microseconds")
    print(f"| network | {' | '.join(apis)} | CUDA graph | torch.compile | ratio |")
    ratios = []
    for name in names:
        network, sample = build_network(name)
        expected = network(torch.from_numpy(sample)).numpy()
        own_times = [time_module(folder / f"{name}-gpu.zip", api, sample, expected) for api in apis]
        network.cuda()
        torch.compiler.reset()
        peer_times = [time_graph(form, sample) for form in (network, torch.compile(network))]
        ratios.append(own_times[0] / min(peer_times))
        cells = " | ".join(f"{microseconds:,.0f}" for microseconds in (*own_times, *peer_times))
        print(f"| {name} | {cells} | {ratios[-1]:.2f} |", flush=True)
    print(f"geometric mean of the ratios: {statistics.geometric_mean(ratios):.2f}")


def export(folder: Path, names: list[str]) -> None:
    """Write each network as an ONNX file."""
    folder.mkdir(parents=True, exist_ok=True)
    for name in names:
        network, sample = build_network(name)
        arguments = (torch.from_numpy(sample),)
        torch.onnx.export(network, arguments, folder / f"{name}.onnx", external_data=False)


def main() -> None:
    """Export the networks, or time their modules."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("step", choices=("export", "time"))
    parser.add_argument("folder", type=Path)
    parser.add_argument("--only", nargs="+", choices=NETWORKS, default=list(NETWORKS))
    parser.add_argument("--webgpu", action="store_true", help="also time WebGPU; needs wgpu")
    options = parser.parse_args()
    if options.step == "export":
        export(options.folder, options.only)
    else:
        apis = ["cuda", "webgpu"] if options.webgpu else ["cuda"]
        print_times(options.folder, options.only, apis)


if __name__ == "__main__":
    main()
