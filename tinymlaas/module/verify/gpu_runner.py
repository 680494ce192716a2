"""Runs an unpacked GPU module. Every such module has this file as ``src/gpu/run.py``.

    module = Module("digits", "webgpu")     # or "cuda"
    (scores,) = module(image)

It needs NumPy, and either the package wgpu or NVIDIA's nvcc; it does not need tinymlaas.
A module with features, a stream or state also needs a C compiler, since the CPU computes these.
"""

from __future__ import annotations

import ctypes
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from math import prod
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import ArrayLike, NDArray

LLVMPIPE_ITERATIONS = 65535  # LP_MAX_TGSI_LOOP_ITERATIONS in Mesa, for all loops of a kernel
_NOT_FINITE = -1000  # TINYMLAAS_NOT_FINITE is no error of the device: the outputs show it
_HUGE = 2.0**100  # a state whose layers stop at the largest float has overflowed from here on
# What a module's C calls in place of the network: it leads back to Python.
_CALLBACK = """
#include <stdint.h>
int32_t (*call_network)(int32_t is_setup);
int32_t {network}_setup(uint8_t *arena) {{ (void)arena; return call_network(1); }}
int32_t {network}_run(uint8_t *arena) {{ (void)arena; return call_network(0); }}
"""


class GpuError(RuntimeError):
    """There is no device, or it reports an error."""


class Module:
    """A module on a `device`, which is `software` if the CPU only imitates a GPU."""

    def __init__(self, folder: str | Path, api: str = "webgpu") -> None:
        """Load the module in `folder`.

        Raises:
            GpuError: this machine cannot run it by that `api`.
            ValueError: there is no such API, or no unpacked module in `folder`.
        """
        if api not in APIS:
            raise ValueError(f"the API is {' or '.join(APIS)}, not {api!r}")
        if not Path(folder, "manifest.json").is_file():
            raise ValueError(
                f"{folder} is not the folder of a module: unpack the module's ZIP file, and give "
                "the folder that has manifest.json"
            )
        self._manifest = json.loads((Path(folder) / "manifest.json").read_bytes())
        name = self._manifest["name"]
        plan = _load_plan(Path(folder))
        self._runner = APIS[api](Path(folder), name, self._manifest["arena"]["size"])
        self.inputs = self._make_views("inputs")
        self.outputs = self._make_views("outputs")
        self._core = None
        if "core" in plan:
            self._core = _ModuleCLibrary(Path(folder), name, self._runner)
        self.reset()
        self.device: str = self._runner.device
        self.software: bool = self._runner.software

    def __call__(self, *inputs: ArrayLike) -> list[NDArray[Any]]:
        """Run one inference. A quantised input takes its integers, not real numbers.

        If a module with state gets NaN or infinity, its float outputs are NaN, and it goes on.
        """
        if len(inputs) != len(self.inputs):
            raise ValueError(f"the module has {len(self.inputs)} input(s), not {len(inputs)}")
        for view, array in zip(self.inputs, map(np.asarray, inputs), strict=True):
            is_exact = array.dtype == view.dtype and array.shape == view.shape
            view[...] = array if is_exact else _convert_input(array, view)
        self.run()
        return [view.copy() for view in self.outputs]

    def run(self) -> None:
        """Run one inference on the arrays in `inputs`, and overwrite those in `outputs`."""
        (self._core or self._runner).run()

    def reset(self) -> None:
        """Forget all earlier inferences, for example after a gap in a stream's data."""
        if self._core is not None and self._manifest.get("stateful"):
            self._core.call("setup")
        self._runner.reset()

    def _make_views(self, side: str) -> list[NDArray[Any]]:
        layouts = [
            (t["spec"]["dtype"], t["spec"]["shape"], t["offset"]) for t in self._manifest[side]
        ]
        return [
            np.frombuffer(self._runner.arena.data, dtype, prod(shape), offset).reshape(shape)
            for dtype, shape, offset in layouts
        ]


def _convert_input(array: NDArray[Any], view: NDArray[Any]) -> NDArray[Any]:
    fits = view.dtype.kind == "f" or np.array_equal(array.astype(view.dtype), array)
    if not fits or array.squeeze().shape not in (view.squeeze().shape, (view.size,)):
        raise ValueError(
            f"the input is {view.dtype}{list(view.shape)}, not {array.dtype}{list(array.shape)}"
        )
    return array.reshape(view.shape)


def _load_plan(folder: Path) -> Any:
    # Modules from before 0.9.0 have no state on the GPU, and those of 0.9.0 do not guard it.
    defaults = {"state_bytes": 0, "checked_inputs": [], "checked_states": []}
    return defaults | json.loads((folder / "src" / "gpu" / "plan.json").read_bytes())


def _make_library_folder() -> tempfile.TemporaryDirectory[str]:
    return tempfile.TemporaryDirectory(ignore_cleanup_errors=True)  # Windows keeps a loaded file


class _ModuleCLibrary:
    """The module's own C for features, window and state. It calls `network` in each inference."""

    def __init__(self, folder: Path, name: str, network: _WebGpu | _Cuda) -> None:
        compiler = shutil.which("cc") or shutil.which("gcc")
        plan = _load_plan(folder)
        if compiler is None:
            raise GpuError("this module's features or stream need a C compiler: install gcc")
        with _make_library_folder() as scratch:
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
        self._arena = network.arena
        self._network = network
        self._errors: list[BaseException] = []
        self._hook = ctypes.CFUNCTYPE(ctypes.c_int32, ctypes.c_int32)(self._call_network)
        address = ctypes.cast(self._hook, ctypes.c_void_p).value
        ctypes.c_void_p.in_dll(self._library, "call_network").value = address

    def _call_network(self, is_setup: int) -> int:
        try:
            (self._network.reset if is_setup else self._network.run)()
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
    try:
        import wgpu
    except ModuleNotFoundError as error:
        raise GpuError("WebGPU needs the package wgpu: pip install wgpu") from error

    try:
        yield
    except wgpu.GPUError as error:
        raise GpuError(f"WebGPU cannot run it: {' '.join(str(error).split())[:300]}") from error


class _WebGpu:
    @_wrap_device_errors()
    def __init__(self, folder: Path, _: str, arena_bytes: int) -> None:
        import wgpu

        try:
            adapter = wgpu.gpu.request_adapter_sync(power_preference="high-performance")
        except RuntimeError:
            raise GpuError("WebGPU finds no device: install your GPU's Vulkan driver") from None
        self.device = f"{adapter.info['device']} by {adapter.info['backend_type']}"
        self.software = not adapter.info["adapter_type"].endswith("GPU")
        self.arena = np.zeros(arena_bytes, np.uint8)
        files = folder / "src" / "gpu"
        self._plan = _load_plan(folder)
        if "llvmpipe" in self.device and self._plan.get("iterations", 0) > LLVMPIPE_ITERATIONS:
            raise GpuError(
                f"llvmpipe cuts loops short after {LLVMPIPE_ITERATIONS:,} iterations, and a "
                f"layer of this model has {self._plan['iterations']:,}: run it on a GPU"
            )
        self._gpu = gpu = adapter.request_device_sync()
        self._memory = gpu.create_buffer(size=arena_bytes, usage="STORAGE|COPY_SRC|COPY_DST")
        result_bytes = self._plan["state_bytes"] + self._plan["output_bytes"]
        self._results = gpu.create_buffer(size=result_bytes, usage="MAP_READ|COPY_DST")
        constants = (files / "constants.bin").read_bytes()
        self._first_state = np.frombuffer(constants[: self._plan["state_bytes"]], np.uint8)
        buffers = {
            "storage": self._memory,
            "read-only-storage": gpu.create_buffer_with_data(data=constants, usage="STORAGE"),
            # The kernels of modules from before 0.9.0 skip the blocks after this number.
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

    def reset(self) -> None:
        self.arena[self._plan["input_bytes"] :][: self._first_state.size] = self._first_state

    def run(self) -> None:
        """Run the kernels, and guard the state as the runners in C do."""
        if all(map(self._is_finite, self._plan["checked_inputs"])):
            self._run_kernels()
            if all(map(self._is_finite, self._plan["checked_states"])):
                return
            self.reset()
        for output in self._plan["no_answer"]:
            self.arena[output["offset"] :][: output["size"]] = output["byte"]

    def _is_finite(self, tensor: dict[str, int]) -> bool:
        floats = np.frombuffer(self.arena.data, np.float32, tensor["count"], tensor["offset"])
        return bool((np.abs(floats) < (_HUGE if tensor["saturates"] else np.inf)).all())

    @_wrap_device_errors()
    def _run_kernels(self) -> None:
        # The state lies between the inputs and the outputs, and travels with both.
        start = self._plan["input_bytes"]
        size = self._plan["state_bytes"] + self._plan["output_bytes"]
        queue = self._gpu.queue
        queue.write_buffer(self._memory, 0, self.arena[: max(start + self._first_state.size, 4)])
        encoder = self._gpu.create_command_encoder()
        computing = encoder.begin_compute_pass()
        computing.set_bind_group(0, self._group)
        for pipeline, blocks in self._launches:
            computing.set_pipeline(pipeline)
            computing.dispatch_workgroups(blocks)
        computing.end()
        encoder.copy_buffer_to_buffer(self._memory, start, self._results, 0, size)
        queue.submit([encoder.finish()])
        self._results.map_sync("READ")
        self.arena[start : start + size] = self._results.read_mapped(copy=False)
        self._results.unmap()


class _Cuda:
    software = False

    def __init__(self, folder: Path, name: str, arena_bytes: int) -> None:
        nvcc = shutil.which("nvcc") or shutil.which("/usr/local/cuda/bin/nvcc")
        if nvcc is None:
            raise GpuError("nvcc is not installed: it comes with NVIDIA's CUDA Toolkit")
        plan = _load_plan(folder)
        network = plan.get("network", name)
        linking = "-Xcompiler=-fPIC"
        source = Path("src/gpu/cuda.cu")
        if os.name == "nt":
            functions = (f"{network}_setup", f"{network}_run", f"{name}_describe", f"{name}_pinned")
            linking = "-Xlinker=" + ",".join(f"/EXPORT:{function}" for function in functions)
            source = folder.resolve() / source  # the library reads its weights from beside it
        with _make_library_folder() as scratch:
            library = f"{scratch}/module.{'dll' if os.name == 'nt' else 'so'}"
            command = [nvcc, "--fmad=false", "-shared", linking, "-Iinclude"]
            command += [str(source), "-o", library]
            # A toolkit that is older than the GPU leaves the last step to the driver.
            for architecture in (["-arch=native"], []):
                done = subprocess.run(
                    command + architecture, cwd=folder, capture_output=True, text=True, check=False
                )
                if done.returncode == 0:
                    break
            else:
                raise GpuError(f"nvcc failed: {done.stderr.strip()[-300:]}")
            self._library = ctypes.CDLL(library)
        self._describe = self._library[f"{name}_describe"]
        self._describe.restype = ctypes.c_char_p
        self._setup = self._library[f"{network}_setup"]
        self._run = self._library[f"{network}_run"]
        self._use_arena(np.zeros(arena_bytes, np.uint8))
        self.reset()
        # Without a core, all that is needed of an arena can be the module's own pinned buffer.
        if "core" not in plan and hasattr(self._library, f"{name}_pinned"):
            size = plan["input_bytes"] + plan["state_bytes"] + plan["output_bytes"]
            find_buffer = self._library[f"{name}_pinned"]
            find_buffer.restype = ctypes.POINTER(ctypes.c_uint8)
            self._use_arena(np.ctypeslib.as_array(find_buffer(), (size,)))
        self.device = f"{self._describe(0).decode()} by CUDA"

    def reset(self) -> None:
        self._check(self._setup(self._address))

    def run(self) -> None:
        self._check(self._run(self._address))

    def _use_arena(self, arena: NDArray[np.uint8]) -> None:
        self.arena = arena
        self._address = ctypes.c_void_p(arena.ctypes.data)

    def _check(self, status: int) -> None:
        if status not in (0, _NOT_FINITE):
            raise GpuError(f"CUDA cannot run it: {self._describe(status).decode()}")


APIS: dict[str, type[_WebGpu | _Cuda]] = {"webgpu": _WebGpu, "cuda": _Cuda}
