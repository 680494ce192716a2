"""Erases a module's layers one by one, and counts those that its self-tests notice."""

from __future__ import annotations

import ctypes
import re
import struct
import subprocess
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from onnx import NodeProto, TensorProto, helper, numpy_helper

import tinymlaas
from tests.support.faults.fault_models import Array, Subject
from tinymlaas.module import image
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.exports.package import PackageMetadata, make_files
from tinymlaas.module.exports.systems import find_build_systems
from tinymlaas.system.settings import from_environment
from tinymlaas.workers.build.delivery.device_image import make_image
from tinymlaas.workers.build.delivery.image_self_test import generate_self_test_inputs

_Shapes = dict[str, tuple[int, ...]]

BOARD = "nucleo-l4r5zi"
BANDS = 16
_AGENT = Path(tinymlaas.__file__).parent / "devices" / "agent"
_FLOAT_CHANGE = 1e-4
_REAL_BYTES = 200_000
_WEIGHTS = re.compile(r"static const ([^=\n]*? (\w+_weights\w*)\[\d+\])")
_GLUE = """#include "net_self_test.h"
#define TINYMLAAS_WEIGHTS_ONLY
#include "module.c"
static _Alignas(NET_ARENA_ALIGN) uint8_t arena[NET_ARENA_BYTES];
int self_test(void) { return net_self_test(arena); }
static int32_t setup(uint8_t *at, const uint8_t *unused) { return net_setup(at); }
static int32_t run(uint8_t *at, const uint8_t *unused) { return net_run(at); }
int fails_sequence(const struct tinymlaas_image *image) {
  const struct tinymlaas_code code = {.setup = setup, .run = run};
  const uint8_t *end = (const uint8_t *)image + image->selftest - 8;
  /* As if the inferences from the seed had passed. */
  struct tinymlaas_test_progress progress = {image->padding[0] + !image->padding[0], 0,
                                             find_sequence(end) + 4 * image->outputs};
  while (progress.next < end) {
    if (tinymlaas_selftest_step(&code, image, arena, &progress) == TINYMLAAS_TEST_FAILED) return 1;
  }
  return 0;
}
void start(void) { net_init(arena); }
void infer(const void *input, void *output) {
  memcpy(net_input(0), input, NET_INPUT0_BYTES);
  net_invoke();
  memcpy(output, net_output(0), NET_OUTPUT0_BYTES);
}
"""


def make_alarm(seed: int, frames: int) -> Subject:
    """Return a detector of one spectrum in a window of `frames`; every eighth window has it."""
    random = np.random.default_rng([seed, frames])
    spectrum = random.permutation(np.linspace(-1, 1, BANDS))[:, None]
    windows = random.normal(0, 0.15, (160, BANDS, frames))
    windows[::8] += spectrum * random.uniform(0.6, 1.4, (20, 1, 1))
    constants = {
        "filters": (spectrum + random.normal(0, 0.2, (12, BANDS, 1))) / (spectrum**2).sum(),
        "mixing": random.dirichlet(np.ones(12), 8)[..., None],
        "summing": random.dirichlet(np.ones(8 * frames)).reshape(1, 8, frames) * 30,
        "threshold": np.array([-21.0]),
    }
    steps = [("Conv", "filters"), ("Relu",), ("Conv", "mixing"), ("Relu",)]
    steps += [("Conv", "summing", "threshold"), ("Flatten",), ("Sigmoid",)]
    nodes = [
        helper.make_node(kind, [f"t{n}", *more], [f"t{n + 1}"])
        for n, (kind, *more) in enumerate(steps)
    ]
    model = _make_model(nodes, {"t0": (1, BANDS, frames)}, {f"t{len(steps)}": (1, 1)}, constants)
    return Subject(model, windows.astype("f4"))


def make_slow_alarm(seed: int) -> Subject:
    """Return a detector with a fed-back state, which fires after some 20 calls with a spectrum."""
    random = np.random.default_rng(seed)
    spectrum = random.permutation(np.linspace(-1, 1, BANDS))
    calls = random.normal(0, 0.15, (16, 40, BANDS))
    calls[3::4] += spectrum
    constants = {
        "filters": (spectrum[:, None] + random.normal(0, 0.2, (BANDS, 12))) / (spectrum**2).sum(),
        "mixing": random.dirichlet(np.ones(12), 8).T * 0.06,
        "memory": random.dirichlet(np.ones(8), 8).T * 0.94,
        "summing": random.dirichlet(np.ones(8))[:, None] * 30,
        "threshold": np.array([-21.0]),
    }
    nodes = [
        helper.make_node("MatMul", ["x", "filters"], ["filtered"]),
        helper.make_node("Relu", ["filtered"], ["heard"]),
        helper.make_node("MatMul", ["heard", "mixing"], ["new"]),
        helper.make_node("MatMul", ["state_in", "memory"], ["old"]),
        helper.make_node("Add", ["new", "old"], ["state_out"]),
        helper.make_node("Gemm", ["state_out", "summing", "threshold"], ["logit"]),
        helper.make_node("Sigmoid", ["logit"], ["y"]),
    ]
    inputs = {"x": (1, BANDS), "state_in": (1, 8)}
    model = _make_model(nodes, inputs, {"y": (1, 1), "state_out": (1, 8)}, constants)
    return Subject(model, calls.reshape(-1, BANDS).astype("f4"))


def _make_model(
    nodes: list[NodeProto], inputs: _Shapes, outputs: _Shapes, constants: dict[str, Array]
) -> bytes:
    def declare(shapes: _Shapes) -> list[Any]:
        return [helper.make_tensor_value_info(n, TensorProto.FLOAT, s) for n, s in shapes.items()]

    stored = [numpy_helper.from_array(v.astype("f4"), name) for name, v in constants.items()]
    graph = helper.make_graph(nodes, "alarm", declare(inputs), declare(outputs), stored)
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    return model.SerializeToString()


_INT8 = {"quantised_only": True}
_STREAM = {"stream": 1, "time_axis": 2}
_STATE = {"state": "auto"}
ALARMS = {
    "alarm_fp32": (partial(make_alarm, frames=1), {}),
    "alarm_int8": (partial(make_alarm, frames=1), _INT8),
    "alarm_stream": (partial(make_alarm, frames=12), _INT8 | _STREAM),
    "long_fp32": (partial(make_alarm, frames=50), _STREAM),
    "long_int8": (partial(make_alarm, frames=50), _INT8 | _STREAM),
    "slow_fp32": (make_slow_alarm, _STATE),
    "slow_int8": (make_slow_alarm, _INT8 | _STATE),
}


def compile_subject(name: str, subject: Subject, folder: Path, **options: Any) -> Archive:
    """Return the module of `subject`, which is kept in `folder`."""
    if not (folder / name).exists():
        source = folder / f"{name}.{'tflite' if subject.model[4:8] == b'TFL3' else 'onnx'}"
        source.write_bytes(subject.model)
        if options.get("quantised_only"):
            options["calibration"] = subject.samples
        tinymlaas.compile(
            source, BOARD, folder / name, name="net", compiler="native", first=True, **options
        )
    return read_archive(next((folder / name).glob("*.zip")).read_bytes())


class HostBuild:
    """The export of a module with one input as a shared library, whose weights can be changed."""

    def __init__(self, archive: Archive, folder: Path) -> None:
        files = make_files(archive, *find_build_systems(["cmake"]), PackageMetadata())
        self._arrays: list[str] = []
        for path, content in files.items():
            if path.startswith(("src/", "include/")):
                self._arrays += [each[2] for each in _WEIGHTS.finditer(content.decode())]
                (folder / Path(path).name).write_text(_WEIGHTS.sub(r"\1", content.decode()))
        (folder / "glue.c").write_text(_GLUE)
        command = ["gcc", "-w", "-O1", "-shared", "-fPIC", *folder.glob("*.c"), "-lm", "-o", "m.so"]
        subprocess.run([*command, f"-I{_AGENT}"], cwd=folder, check=True, capture_output=True)
        symbols = subprocess.check_output(
            ["nm", "-S", "--defined-only", folder / "m.so"], text=True
        )
        rows = (line.split() for line in symbols.splitlines())
        self._sizes = {row[3]: int(row[1], 16) for row in rows if row[-1] in self._arrays}
        self.library = ctypes.CDLL(str(folder / "m.so"))
        self._output = archive.manifest.outputs[0].spec

    def run(self, samples: Sequence[Array]) -> Iterator[Array]:
        """Yield the first output for each of a sequence of `samples`."""
        self.library.start()
        for sample in samples:
            output = np.zeros(self._output.size, self._output.dtype.value)
            self.library.infer(sample.tobytes(), output.ctypes)
            yield output.astype(float)

    def erase_each_layer(self) -> Iterator[str]:
        """Yield the name of each array of weights, which is all zeros meanwhile."""
        for name, size in self._sizes.items():
            array = (ctypes.c_uint8 * size).in_dll(self.library, name)
            right = bytes(array)
            ctypes.memset(array, 0, size)
            yield name
            ctypes.memmove(array, right, size)


def _to_inputs(real: Array, archive: Archive) -> Array:
    spec = archive.manifest.inputs[0].spec
    if archive.manifest.stream and archive.manifest.stream.window:
        real = real.transpose(0, 2, 1)
    if (steps := spec.quantization) is not None:
        limits = np.iinfo(spec.dtype.value)
        real = np.clip(np.rint(real / steps.scale) + steps.zero_point, limits.min, limits.max)
    rows = real.astype(spec.dtype.value).reshape(-1, spec.size)
    return rows if archive.manifest.stateful else rows[:: rows.nbytes // _REAL_BYTES + 1]


def measure(archive: Archive, real: Array) -> Counter[str]:
    """Count harmful erasures as "layers", and those that "export", "image" and "seed" notice."""
    made = make_image(archive, from_environment().toolchain_cache).image
    seed, tolerance = struct.unpack_from("<If", made.content, made.selftest - image.HEADER_BYTES)
    seeded = generate_self_test_inputs(seed, [archive.manifest.inputs[0].spec])
    inputs = _to_inputs(real, archive)
    found = Counter[str]()
    with tempfile.TemporaryDirectory() as folder:
        build = HostBuild(archive, Path(folder))
    file = image.encode(made)
    assert build.library.self_test() == build.library.fails_sequence(file) == 0
    right = np.array([*build.run(inputs)])
    (expected,) = build.run(seeded)
    limit = _FLOAT_CHANGE * np.ptp(right) if tolerance else 0
    for _ in build.erase_each_layer():
        pairs = zip(build.run(inputs), right, strict=True)
        if not all(np.abs(got - wanted).max() <= limit for got, wanted in pairs):
            (got,) = build.run(seeded)
            passes = np.abs(got - expected).max() <= tolerance * np.ptp([0, *expected])
            found.update(layers=1, export=build.library.self_test(), seed=int(not passes))
            found["image"] += not passes or build.library.fails_sequence(file)
    return found


def measure_alarm(name: str, seed: int, folder: Path) -> Counter[str]:
    """Return `measure` of one of the `ALARMS`."""
    make, options = ALARMS[name]
    subject = make(seed)
    return measure(compile_subject(f"{name}_{seed}", subject, folder, **options), subject.samples)
