"""Runs an unpacked GPU module. Every such module has this file as ``src/gpu/run.py``.

    module = Module("digits", "webgpu")     # or "cuda"
    (scores,) = module(image)

It needs NumPy, and either the package wgpu or NVIDIA's nvcc; it does not need tinymlaas.
A module with features, a stream or state also needs a C compiler, since the CPU computes these.
"""

from __future__ import annotations

import ctypes
import json
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import prod
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import ArrayLike, NDArray

LLVMPIPE_ITERATIONS = 65535  # LP_MAX_TGSI_LOOP_ITERATIONS in Mesa, for all loops of a kernel
# What a module's C calls in place of the network: it leads back to Python.
_CALLBACK = """
#include <stdint.h>
int32_t (*run_network)(void);
int32_t {network}_setup(uint8_t *arena) {{ (void)arena; return 0; }}
int32_t {network}_run(uint8_t *arena) {{ (void)arena; return run_network(); }}
"""


class GpuError(RuntimeError):
    """There is no device, or it reports an error."""


class Module:
    """A module on a `device`, which is `software` if the CPU only imitates a GPU."""

    def __init__(self, folder: str | Path, api: str = "webgpu") -> None:
        """Load the module in `folder`.

        Raises:
            GpuError: this machine cannot run it by that `api`.
        """
        if api not in APIS:
            raise ValueError(f"the API is {' or '.join(APIS)}, not {api!r}")
        self._manifest = json.loads((Path(folder) / "manifest.json").read_bytes())
        self._arena = np.zeros(self._manifest["arena"]["size"], np.uint8)
        name = self._manifest["name"]
        plan = _load_plan(Path(folder))
        self._runner = APIS[api](Path(folder), name, self._arena)
        self._core = None
        if "core" in plan:
            self._core = _ModuleCLibrary(Path(folder), name, self._arena, self._runner.run)
            self.reset()
        self.device: str = self._runner.device
        self.software: bool = self._runner.software

    def __call__(self, *inputs: ArrayLike) -> list[NDArray[Any]]:
        """Run one inference. A quantised input takes its integers, not real numbers."""
        views = self._tensor_views("inputs")
        if len(inputs) != len(views):
            raise ValueError(f"the module has {len(views)} input(s), not {len(inputs)}")
        for view, array in zip(views, map(np.asarray, inputs), strict=True):
            fits = view.dtype.kind == "f" or np.array_equal(array.astype(view.dtype), array)
            if not fits or array.squeeze().shape not in (view.squeeze().shape, (view.size,)):
                raise ValueError(
                    f"the input is {view.dtype}{list(view.shape)}, "
                    f"not {array.dtype}{list(array.shape)}"
                )
            view[...] = array.reshape(view.shape)
        (self._core or self._runner).run()
        return [view.copy() for view in self._tensor_views("outputs")]

    def reset(self) -> None:
        """Forget all earlier inferences of a stream, for example after a gap in the data."""
        if self._core is not None and self._manifest.get("stateful"):
            self._core.call("setup")

    def _tensor_views(self, side: str) -> list[NDArray[Any]]:
        layouts = [
            (t["spec"]["dtype"], t["spec"]["shape"], t["offset"]) for t in self._manifest[side]
        ]
        return [
            np.frombuffer(self._arena.data, dtype, prod(shape), offset).reshape(shape)
            for dtype, shape, offset in layouts
        ]


def _load_plan(folder: Path) -> Any:
    return json.loads((folder / "src" / "gpu" / "plan.json").read_bytes())


class _ModuleCLibrary:
    """The module's own C for features, window and state. It calls `network` in each inference."""

    def __init__(
        self, folder: Path, name: str, arena: NDArray[np.uint8], network: Callable[[], None]
    ) -> None:
        compiler = shutil.which("cc") or shutil.which("gcc")
        plan = _load_plan(folder)
        if compiler is None:
            raise GpuError("this module's features or stream need a C compiler: install gcc")
        with tempfile.TemporaryDirectory() as scratch:
            library = f"{scratch}/core.so"
            callback = Path(scratch, "callback.c")
            callback.write_text(_CALLBACK.format(network=plan["network"]))
            command = [compiler, "-O2", "-ffp-contract=off", "-fno-strict-aliasing", "-shared"]
            command += ["-fPIC", f"src/{plan['core']}", str(callback), "-lm", "-o", library]
            done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
            if done.returncode != 0:
                raise GpuError(f"{compiler} failed: {done.stderr.strip()[-300:]}")
            self._library = ctypes.CDLL(library)
        self._name = name
        self._arena = arena
        self._network = network
        self._errors: list[BaseException] = []
        self._hook = ctypes.CFUNCTYPE(ctypes.c_int32)(self._run_network)
        address = ctypes.cast(self._hook, ctypes.c_void_p).value
        ctypes.c_void_p.in_dll(self._library, "run_network").value = address

    def _run_network(self) -> int:
        try:
            self._network()
        except BaseException as error:  # ctypes would only print it
            self._errors.append(error)
        return 0

    def run(self) -> None:
        self.call("run")

    def call(self, function: str) -> None:
        self._library[f"{self._name}_{function}"](ctypes.c_void_p(self._arena.ctypes.data))
        if self._errors:
            raise self._errors.pop()


@contextmanager
def _wrap_device_errors() -> Iterator[None]:
    import wgpu

    try:
        yield
    except wgpu.GPUError as error:
        raise GpuError(f"WebGPU cannot run it: {' '.join(str(error).split())[:300]}") from error


class _WebGpu:
    @_wrap_device_errors()
    def __init__(self, folder: Path, _: str, arena: NDArray[np.uint8]) -> None:
        import wgpu

        try:
            adapter = wgpu.gpu.request_adapter_sync(power_preference="high-performance")
        except RuntimeError:
            raise GpuError("WebGPU finds no device: install your GPU's Vulkan driver") from None
        self.device = f"{adapter.info['device']} by {adapter.info['backend_type']}"
        self.software = not adapter.info["adapter_type"].endswith("GPU")
        self._arena = arena
        files = folder / "src" / "gpu"
        self._plan = _load_plan(folder)
        if "llvmpipe" in self.device and self._plan.get("iterations", 0) > LLVMPIPE_ITERATIONS:
            raise GpuError(
                f"llvmpipe cuts loops short after {LLVMPIPE_ITERATIONS:,} iterations, and a "
                f"layer of this model has {self._plan['iterations']:,}: run it on a GPU"
            )
        self._gpu = gpu = adapter.request_device_sync()
        self._memory = gpu.create_buffer(size=arena.size, usage="STORAGE|COPY_SRC|COPY_DST")
        constants = (files / "constants.bin").read_bytes()
        buffers = {
            "storage": self._memory,
            "read-only-storage": gpu.create_buffer_with_data(data=constants, usage="STORAGE"),
            # TVM's kernels skip the blocks after this number.
            "uniform": gpu.create_buffer_with_data(data=b"\xff" * 16, usage="UNIFORM"),
        }
        slots = []
        entries = []
        for number, (kind, buffer) in enumerate(buffers.items()):
            slots.append({"binding": number, "visibility": "COMPUTE", "buffer": {"type": kind}})
            entries.append({"binding": number, "resource": {"buffer": buffer}})
        bindings = gpu.create_bind_group_layout(entries=slots)
        self._group = gpu.create_bind_group(layout=bindings, entries=entries)
        layout = gpu.create_pipeline_layout(bind_group_layouts=[bindings])
        shader = gpu.create_shader_module(code=(files / "kernels.wgsl").read_text())
        self._launches = []
        for kernel, blocks in self._plan["launches"]:
            stage = {"module": shader, "entry_point": kernel}
            pipeline = gpu.create_compute_pipeline(layout=layout, compute=stage)
            self._launches.append((pipeline, blocks))

    @_wrap_device_errors()
    def run(self) -> None:
        start = self._plan["input_bytes"]
        size = self._plan["output_bytes"]
        queue = self._gpu.queue
        queue.write_buffer(self._memory, 0, self._arena[: max(start, 4)])
        encoder = self._gpu.create_command_encoder()
        computing = encoder.begin_compute_pass()
        computing.set_bind_group(0, self._group)
        for pipeline, blocks in self._launches:
            computing.set_pipeline(pipeline)
            computing.dispatch_workgroups(blocks)
        computing.end()
        queue.submit([encoder.finish()])
        self._arena[start : start + size] = queue.read_buffer(self._memory, start, size)


class _Cuda:
    software = False

    def __init__(self, folder: Path, name: str, arena: NDArray[np.uint8]) -> None:
        nvcc = shutil.which("nvcc") or shutil.which("/usr/local/cuda/bin/nvcc")
        if nvcc is None:
            raise GpuError("nvcc is not installed: it comes with NVIDIA's CUDA Toolkit")
        with tempfile.TemporaryDirectory() as scratch:
            library = f"{scratch}/module.so"
            command = [nvcc, "--fmad=false", "-shared", "-Xcompiler=-fPIC", "-Iinclude"]
            command += ["src/gpu/cuda.cu", "-o", library]
            done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
            if done.returncode != 0:
                raise GpuError(f"nvcc failed: {done.stderr.strip()[-300:]}")
            self._library = ctypes.CDLL(library)
        self._name = name
        self._arena = arena
        self._network = _load_plan(folder).get("network", name)
        self.device = f"{self._call('setup')} by CUDA"

    def run(self) -> None:
        self._call("run")

    def _call(self, function: str) -> str:
        arena = ctypes.c_void_p(self._arena.ctypes.data)
        status = self._library[f"{self._network}_{function}"](arena)
        describe = self._library[f"{self._name}_describe"]
        describe.restype = ctypes.c_char_p
        message = str(describe(status).decode())
        if status != 0:
            raise GpuError(f"CUDA cannot run it: {message}")
        return message


APIS: dict[str, type[_WebGpu | _Cuda]] = {"webgpu": _WebGpu, "cuda": _Cuda}
