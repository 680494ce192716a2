"""The anomaly score of a header, compiled and compared with NumPy."""

import subprocess

import numpy as np
import pytest

from tests.support.graph.from_onnx.onnx_builders import FLOAT, model, node
from tests.support.toolchain.handmade import compiled, tensor
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.evaluation import Interval
from tinymlaas.contract.module.anomaly import AnomalyThreshold, find_reconstruction_output
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.tensors import DType, Quantization
from tinymlaas.models.summary import inspect
from tinymlaas.module.toolchain import c_interface

THRESHOLD = AnomalyThreshold(
    value=1.25e-5, output=0, samples=400, false_alarms=Interval(value=0.01, low=0.004, high=0.025)
)
STEPS = {
    DType.FLOAT32: None,
    DType.INT8: Quantization(scale=0.03125, zero_point=-3),
    DType.UINT8: Quantization(scale=0.03125, zero_point=120),
    DType.INT16: Quantization(scale=0.0001220703125, zero_point=0),
}
# The "model" reverses its input in place, as a module may. It fails unless it was just reset.
MAIN = """
#include <stdio.h>
#include "m.h"
#ifdef __cplusplus
#define POINTER M_INPUT0_TYPE *
#else
#define POINTER void *
#endif
static M_INPUT0_TYPE arena[M_ARENA_BYTES / sizeof(M_INPUT0_TYPE)], *tensor;
static float sample[M_INPUT0_ELEMENTS];
static int32_t runs;
POINTER m_input(uint32_t i) { return i ? NULL : tensor; }
const POINTER m_output(uint32_t i) { return m_input(i); }
int32_t m_reset(void) { return runs = 0; }
int32_t m_invoke(void) {
  for (uint32_t i = 0, k = M_INPUT0_ELEMENTS - 1; i < k; i++, k--) {
    const M_INPUT0_TYPE first = tensor[i];
    tensor[i] = tensor[k];
    tensor[k] = first;
  }
  return runs++;
}
int main(void) {
  float score = 0;
  printf("%d ", m_anomaly_score(sample, &score));
  tensor = arena + M_INPUT0_OFFSET / sizeof *tensor;
  printf("%d ", m_anomaly_score((const float *)(const void *)arena, &score));
  printf("%.9g ", (double)M_ANOMALY_THRESHOLD);
  while (fread(sample, sizeof sample, 1, stdin)) {
    if (m_anomaly_score(sample, &score) != 0) return 1;
    printf("%.9g ", (double)score);
  }
}
"""


def printed(folder, dtype, samples, compiler=("gcc", "-std=c99")):
    ends = [tensor("t", (1, samples.shape[1]), dtype, 16, STEPS[dtype])]
    module = compiled(ends, ends, 16 + ends[0].spec.nbytes).model_copy(update={"stateful": True})
    facts = c_interface.HeaderFacts(threshold=THRESHOLD)
    (folder / "m.h").write_text(c_interface.generate_header("m", module, facts))
    (folder / "main.c").write_text(MAIN)
    strict = ("-O2", "-Wall", "-Wextra", "-Wconversion", "-pedantic", "-Werror")
    subprocess.run([*compiler, *strict, "main.c"], cwd=folder, check=True)
    data = samples.astype(np.float32).tobytes()
    done = subprocess.run([folder / "a.out"], input=data, capture_output=True, check=True)
    return [float(word) for word in done.stdout.split()]


@pytest.mark.parametrize("dtype", STEPS)
@pytest.mark.parametrize("compiler", [("gcc", "-std=c99"), ("g++", "-std=c++11")])
def test_anomaly_score_is_computed_from_the_unquantised_sample(tmp_path, dtype, compiler):
    half = np.random.default_rng(1).normal(size=(6, 350)).astype(np.float32)
    samples = np.hstack([half, half[:, ::-1]])  # reconstructed but for the rounding
    samples[4, [0, -1]] = 50  # a peak that a quantised input clips
    samples[5, 7] += 1
    seen = samples.astype(np.float64)
    if steps := STEPS[dtype]:
        limits = np.iinfo(dtype.value)
        ends = (limits.min - steps.zero_point, limits.max - steps.zero_point)
        seen = np.clip(np.round(seen / steps.scale), *ends) * steps.scale
    early, inside, threshold, *scores = printed(tmp_path, dtype, samples, compiler)
    assert (early, inside, threshold) == (-1, -1, pytest.approx(THRESHOLD.value, rel=1e-7))
    assert scores == pytest.approx(((samples - seen[:, ::-1]) ** 2).mean(axis=1), rel=1e-5, abs=0)


def test_long_anomaly_sum_stays_precise_and_nan_raises_the_alarm(tmp_path):
    samples = np.zeros((3, 400_000), np.float32)
    samples[0, :200_000], samples[1, 5], samples[2, 5] = 0.3, np.nan, 1e30
    assert printed(tmp_path, DType.FLOAT32, samples)[3:] == pytest.approx(
        [0.09, 3.4e38, 3.4e38], rel=1e-4
    )


def test_the_reconstruction_is_the_first_output_of_the_inputs_size():
    nodes = [node("ReduceMax", ["x"], ["code"]), node("Tanh", ["x"], ["y"])]
    both = model(nodes, {"x": (1, 5)}, {"code": (FLOAT, 2), "y": (FLOAT, 2)})
    assert find_reconstruction_output(inspect(both, "m.onnx").summary) == 1
    encoder = model(nodes[:1], {"x": (1, 5)}, {"code": (FLOAT, 2)})
    with pytest.raises(UsageError, match="no output has the input's 5 elements"):
        find_reconstruction_output(inspect(encoder, "m.onnx").summary)
    two = model([node("Add", ["x", "z"], ["y"])], {"x": (1, 5), "z": (1, 5)}, {"y": (FLOAT, 2)})
    with pytest.raises(UsageError, match="one input"):
        find_reconstruction_output(inspect(two, "m.onnx").summary)


def test_anomaly_score_option_needs_calibration_samples():
    with pytest.raises(UsageError, match="give calibration"):
        Options(anomaly_score=True).checked()
