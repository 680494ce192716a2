"""An autoencoder, and samples that are normal for it."""

import subprocess
import zipfile

import numpy as np
from onnx import TensorProto, helper, numpy_helper

WIDTH = 24
BASIS = np.linalg.qr(np.random.default_rng(0).normal(size=(WIDTH, 4)))[0].astype(np.float32)
ORDER = ("--board", "nucleo-l4r5zi", "--compiler", "native", "--option", "objective=latency")
MAIN = """
#include <stdio.h>
#include "pump.h"
static _Alignas(PUMP_ARENA_ALIGN) uint8_t arena[PUMP_ARENA_BYTES];
int main(void) {
  float sample[PUMP_INPUT0_ELEMENTS], score;
  if (pump_init(arena) != 0) return 1;
  printf("%.9g ", (double)PUMP_ANOMALY_THRESHOLD);
  while (fread(sample, sizeof sample, 1, stdin)) {
    if (pump_anomaly_score(sample, &score) != 0) return 1;
    printf("%.9g ", (double)score);
  }
}
"""


def autoencoder() -> bytes:
    nodes = [
        helper.make_node("MatMul", ["x", "down"], ["code"]),
        helper.make_node("MatMul", ["code", "up"], ["y"]),
    ]
    x, y = (helper.make_tensor_value_info(name, TensorProto.FLOAT, (1, WIDTH)) for name in "xy")
    weights = [numpy_helper.from_array(BASIS, "down"), numpy_helper.from_array(BASIS.T, "up")]
    graph = helper.make_graph(nodes, "pump", [x], [y], weights)
    opsets = [helper.make_opsetid("", 17)]
    return helper.make_model(graph, opset_imports=opsets, ir_version=8).SerializeToString()


def normal(count: int) -> np.ndarray:
    random = np.random.default_rng(count)
    noise = random.normal(0, 0.03, (count, WIDTH))
    return (random.uniform(-1, 1, (count, 4)) @ BASIS.T + noise).astype(np.float32)


def scored(module, samples):
    """Return the threshold and the scores that firmware gets from the module's sources."""
    folder = module.with_suffix("")
    with zipfile.ZipFile(module) as archive:
        archive.extractall(folder)
    (folder / "main.c").write_text(MAIN)
    sources = ["main.c", *(folder / "src").glob("*.c")]
    subprocess.run(["gcc", "-Iinclude", *sources, "-lm"], cwd=folder, check=True)
    done = subprocess.run(
        [folder / "a.out"], input=samples.tobytes(), capture_output=True, check=True
    )
    threshold, *scores = map(float, done.stdout.split())
    return threshold, np.array(scores)
