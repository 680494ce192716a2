"""Each runner of a GPU module guards an LSTM's state, as the manual's "Bad readings" says."""

from __future__ import annotations

import subprocess
from importlib.resources import files
from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.operators.schema import Model, Op, T
from tests.support.compiler.operators.sequence_layers import float_lstm, lstm
from tests.support.optional import needs
from tests.support.workers.compilers.gpu import running
from tests.support.workers.compilers.gpu.running import GpuModule, Samples

needs("wgpu", "gpu")
NOT_FINITE = -1000
READING = T((2, 3, 5), "float32")
# It reads each inference's inputs, and writes the status and the outputs.
MAIN = """
#include <stdio.h>
#include "m.h"
static _Alignas(M_ARENA_ALIGN) uint8_t arena[M_ARENA_BYTES];
int main(void) {
  if (m_setup(arena)) return 1;
  while (fread(arena + M_INPUT0_OFFSET, M_INPUT0_BYTES, 1, stdin) &&
         fread(arena + M_INPUT1_OFFSET, M_INPUT1_BYTES, 1, stdin)) {
    const int32_t status = m_run(arena);
    fwrite(&status, sizeof status, 1, stdout);
    fwrite(arena + M_OUTPUT0_OFFSET, M_OUTPUT0_BYTES, 1, stdout);
    fwrite(arena + M_OUTPUT1_OFFSET, M_OUTPUT1_BYTES, 1, stdout);
  }
}
"""


def two_lstms() -> bytes:
    """The first has an input as it is, and the second the root of another, which can be NaN."""
    model = Model()
    rng = np.random.default_rng(0)
    plain = float_lstm(model, rng, model.input(READING), size=7)
    rooted = float_lstm(model, rng, model.op("SQRT", [model.input(READING)], READING), size=6)
    axis = model.add(T((), "int32", data=np.int32(2)))
    model.outputs += [
        rooted,
        model.op("ARG_MAX", [plain, axis], T((2, 3), "int32")),
    ]
    return model.to_bytes()


def run_program(module: GpuModule, runner: str, samples: Samples) -> np.ndarray:
    """Return the statuses and outputs of a C program that is linked with that `runner`."""
    webgpu = Path(str(files("wgpu"))) / "resources"
    words = {
        "cpu": ["src/m_cpu.c", "-lm"],
        "webgpu": [f"-I{webgpu}", "src/gpu/webgpu.c", *webgpu.glob("libwgpu*.so")],
        "cuda": [
            f"-I{Path(running.__file__).parent}",
            "-xc++",
            "src/gpu/cuda.cu",
            "-lstdc++",
            "-lm",
        ],
    }[runner]
    (module.folder / "main.c").write_text(MAIN)
    subprocess.run(["gcc", "-Isrc", "main.c", *words], cwd=module.folder, check=True)
    answers = subprocess.check_output([module.folder / "a.out"], input=np.array(samples).tobytes())
    return np.frombuffer(answers, [("status", "i4"), ("y", "f4", (2, 3, 6)), ("top", "i4", (2, 3))])


@pytest.fixture(scope="module")
def module(tmp_path_factory: pytest.TempPathFactory) -> GpuModule:
    return GpuModule(two_lstms(), tmp_path_factory.mktemp("lstms"))


@pytest.mark.parametrize("runner", ["cpu", "webgpu", "cuda", "run_by_webgpu", "run_on_mock"])
def test_a_bad_input_keeps_the_state_and_a_spoilt_state_is_reset(module: GpuModule, runner: str):
    samples = np.random.default_rng(1).uniform(0, 1, (10, 2, *READING.shape)).astype(np.float32)
    samples[1, 0, 0, 0, 0] = np.nan
    samples[3, 1, -1, -1, -1] = np.inf
    samples[4, 0, 1, 0, 2] = -np.inf
    samples[7, 1, -1, -1, -1] = -1  # finite, but its root spoils half of one state
    is_good = ~np.isin(range(10), (1, 3, 4, 7))
    if hasattr(module, runner):
        scores, labels = map(np.array, zip(*getattr(module, runner)(samples), strict=True))
    else:
        answers = run_program(module, runner, samples)
        np.testing.assert_array_equal(answers["status"], np.where(is_good, 0, NOT_FINITE))
        scores, labels = answers["y"], answers["top"]
    assert np.isnan(scores[~is_good]).all()
    assert not labels[~is_good].any()
    for calls in ((0, 2, 5, 6), (8, 9)):
        oracle = Oracle(two_lstms())
        for call in calls:
            expected_scores, expected_labels = oracle.run(list(samples[call]), 2)
            np.testing.assert_allclose(scores[call], expected_scores, atol=1e-5)
            np.testing.assert_array_equal(labels[call], expected_labels)


def test_the_header_promises_both_checks(module: GpuModule) -> None:
    assert (module.compiled.checked_inputs, module.compiled.checks_state) == ((0, 1), True)


def test_an_int8_lstm_does_not_take_nan_for_a_number(tmp_path: Path) -> None:
    model = Model()
    lstm(model, np.random.default_rng(2), depth=5, size=4, power=-11)
    steps = model.inputs.pop()
    reading = model.input(T(model.tensors[steps].shape, "float32"))
    model.operators.insert(0, Op("QUANTIZE", (reading,), (steps,)))
    samples = np.random.default_rng(3).normal(0, 0.3, (3, 1, 5, 1, 5)).astype(np.float32)
    samples[1].flat[7] = np.nan
    oracle = Oracle(model.to_bytes())
    first, last = (oracle.run(list(samples[call]), 1) for call in (0, 2))
    outputs = GpuModule(model.to_bytes(), tmp_path).run_by_webgpu(samples)
    np.testing.assert_array_equal(outputs, [first, first, last])  # integers are not written
