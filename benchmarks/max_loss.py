"""Makes three models fit with ``--max-loss``, and shows what that costs.

    python benchmarks/max_loss.py FOLDER [--models ic,kws,activity]

FOLDER has the samples, each file with the arrays ``x`` and ``labels``:

- ``cifar10_fit.npz`` and ``cifar10_check.npz``, for MLPerf Tiny's ic;
- ``kws_fit.npz`` and ``kws_check.npz``, for its kws;
- ``watch_dataset.npy`` of the package seglearn, on which an activity network is trained here.

Without a file to check with, a part of the other is kept apart. Each job has an empty store, and
its processor time is that of all its processes.
"""

from __future__ import annotations

import argparse
import ctypes
import json
import os
import resource
import subprocess
import sys
import tempfile
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np

from tests.support.models import mlperf
from tinymlaas.models.graph import Graph, Tensor, constant, to_tflite
from tinymlaas.prepare.compression import distillation
from tinymlaas.prepare.compression.divergence import DivergenceTerm
from tinymlaas.prepare.compression.network import from_graph, to_graph
from tinymlaas.prepare.compression.optimiser import Optimiser

M4 = ("--board", "nucleo-l4r5zi")
ASKED = {
    "ic": ("cifar10", (*M4, "--max-flash", "56k", "--max-loss", "1.5%")),
    "kws": ("kws", (*M4, "--max-flash", "28k", "--max-ram", "7k", "--max-loss", "2%")),
    "activity": ("activity", ("--board", "arduino-uno", "--max-loss", "1%")),
}
WINDOW = 48
HOP = 16
CLASSES = 7
STEPS = 900
_PR_SET_CHILD_SUBREAPER = 36


def activity(recordings: Path, folder: Path) -> Path:
    """Train a network of 123,000 weights on seven people; write it, and samples of three others."""
    data = np.load(recordings, allow_pickle=True).item()
    found = [
        (x[start : start + 2 * WINDOW : 2, None], label, person > 7)
        for x, label, person in zip(data["X"], data["y"], data["subject"], strict=True)
        for start in range(0, len(x) - 2 * WINDOW, 2 * HOP)
    ]
    x, labels, other = map(np.array, zip(*found, strict=True))
    x = ((x - x[~other].mean((0, 1, 2))) / x[~other].std((0, 1, 2))).astype(np.float32)
    random = np.random.default_rng(0)
    own = random.permutation(np.flatnonzero(~other))
    np.savez(folder / "activity_fit.npz", x=x[own[:2000]])
    np.savez(folder / "activity_check.npz", x=x[other], labels=labels[other])
    network = from_graph(_untrained(random), logits=[0])
    term = DivergenceTerm(replace(network.heads[0], beta=2.0))  # which undoes the temperature
    movers = {
        node.output: [
            Optimiser(np.ones(1, "f"), a.shape, turned=False)
            for a in (node.weight_array, node.bias_array)
        ]
        for node in network.trainable
    }
    for step in range(STEPS):
        some = random.choice(own, 32)
        rate = 0.003 * (1 - step / STEPS)
        batch = [x[some, None], np.eye(CLASSES, dtype="f")[labels[some], None]]
        network = network.replace_nodes(
            replace(
                node,
                weights=node.weight_array - movers[node.output][0].compute_update(weights, rate),
                bias=node.bias_array - movers[node.output][1].compute_update(bias, rate),
            )
            for node, (weights, bias) in distillation.gradients(network, [term], batch).items()
        )
    (folder / "activity.tflite").write_bytes(to_tflite.write(to_graph(network)[0], ["x", "y"]))
    return folder / "activity.tflite"


def _untrained(random: np.random.Generator) -> Graph:
    def layer(name: str, x: Tensor, size: tuple[int, ...], *shape: int, **options: int) -> Tensor:
        weights = constant(random.normal(size=size) * (2 / np.prod(size[1:])) ** 0.5)
        return graph.add(name, x, weights, constant(np.zeros(size[0])), shape=shape, **options)

    graph = Graph([x := Tensor((1, WINDOW, 1, 6))])
    relu = {"fused_activation_function": 1}
    for depth, taps, stride in ((32, 5, 1), (64, 5, 2), (64, 3, 2)):
        size = (depth, taps, 1, x.shape[3])
        shape = (1, x.shape[1] // stride, 1, depth)
        x = layer("CONV_2D", x, size, *shape, padding=0, stride_h=stride, stride_w=1, **relu)
    x = layer("FULLY_CONNECTED", x, (128, x.shape[1] * x.shape[3]), 1, 128, **relu)
    x = layer("FULLY_CONNECTED", x, (CLASSES, 128), 1, CLASSES)
    graph.outputs = [graph.add("SOFTMAX", x, beta=1.0)]
    return graph


def _seconds() -> float:
    """Return the processor time of all processes that this one has started, once they end."""
    with suppress(ChildProcessError):
        while True:
            os.wait()
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def measure(name: str, model: Path, samples: Path, folder: Path) -> bool:
    """Print the line of one model; return whether it was made to fit."""
    stem, asked = ASKED[name]
    command = [sys.executable, "-m", "tinymlaas", "compile", str(model), *asked, "--json"]
    command += ["-o", str(folder / name), "--calibration", str(samples / f"{stem}_fit.npz")]
    if (check := samples / f"{stem}_check.npz").exists():
        command += ["--data", str(check)]
    before = _seconds()
    environment = os.environ | {"TINYMLAAS_STORE": str(folder / f"{name}.store")}
    done = subprocess.run(command, stdout=subprocess.PIPE, env=environment, check=False)
    result = json.loads(done.stdout)
    seconds = _seconds() - before
    judged = [each for each in result.get("candidates", ()) if each.get("compression")]
    for each in (each for each in judged if each.get("loss")):
        loss = each["loss"]
        print(
            f"{name:9}{each['compression']['name']:13}{each['flash_bytes']:7,} B flash"
            f"{each['ram_bytes']:7,} B RAM{each['cycles']:11,} cycles  loses {loss['value']:.2%}"
            f" ({loss['low']:.2%} to {loss['high']:.2%}) of {loss['samples']:,}  {seconds:.0f} s",
            flush=True,
        )
    if done.returncode:
        print(f"{name:9}not met: {'; '.join(result['reasons'])}", flush=True)
    return not done.returncode


def main() -> int:
    """Print the table; return 1 if a model was not made to fit."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("folder", type=Path)
    parser.add_argument("--models", default=",".join(ASKED))
    mlperf.add_option(parser)
    arguments = parser.parse_args()
    met = True
    # The sandbox's processes outlive the command; as our children their time is counted.
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    with tempfile.TemporaryDirectory() as scratch:
        for name in arguments.models.split(","):
            samples = arguments.folder
            model = arguments.mlperf / f"{name}_fp32.tflite"
            needed = "watch_dataset.npy" if name == "activity" else f"{ASKED[name][0]}_fit.npz"
            if not (samples / needed).exists():
                print(f"{name:9}left out: there is no {samples / needed}")
                continue
            if name == "activity":
                model = activity(samples / needed, Path(scratch))
                samples = Path(scratch)
            elif not model.exists():
                sys.exit(mlperf.MISSING)
            met &= measure(name, model, samples, Path(scratch))
    return int(not met)


if __name__ == "__main__":
    sys.exit(main())
