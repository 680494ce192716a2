"""Times a small new model on a default farm: alone, and while five trainings are queued.

    python benchmarks/lanes.py [--times N] [--pool NAME[=N]]...

The trainings are another tenant's. The small model is inspected, quantised and built. It is timed
alone before and after the trainings, so that a change in the machine's load counts on both sides.
The exit status is 1 if it takes more than twice as long beside them. `--pool prepare=1 --pool
native` shows a farm that has no worker for short tasks. A run takes several minutes.
"""

from __future__ import annotations

import argparse
import itertools
import shlex
import statistics
import sys
import time
from pathlib import Path

import numpy as np
import onnx
from onnx import helper, numpy_helper

sys.path.insert(0, str(Path(__file__).parents[1]))  # what tests and benchmarks share

from tests.integration.farm.processes.running_up import farm_up
from tinymlaas import HttpClient, Job
from tinymlaas.system import guardian

DIGITS = Path(__file__).parents[1] / "examples" / "digits"
BOARD = "nucleo-l4r5zi"
TRAININGS = 5
MAX_RATIO = 2.0
_PATIENCE_SECONDS = 900.0
_CHANNELS = (3, 32, 32, 32)
_STEPS = 96
_CLASSES = 4
_copies = itertools.count()


def write_teacher(folder: Path) -> None:
    """Write a convolutional network that is worth distilling, and samples for it."""
    random = np.random.default_rng(0)
    nodes = []
    weights = {}
    last = "x"
    for layer, (before, after) in enumerate(itertools.pairwise(_CHANNELS)):
        weights[f"w{layer}"] = random.normal(size=(after, before, 3)) / before**0.5
        nodes.append(helper.make_node("Conv", [last, f"w{layer}"], [f"c{layer}"]))
        nodes.append(helper.make_node("Relu", [f"c{layer}"], [last := f"r{layer}"]))
    weights["head"] = random.normal(size=(_CHANNELS[-1], _CLASSES)) / _CHANNELS[-1]
    nodes.append(helper.make_node("GlobalAveragePool", [last], ["pooled"]))
    nodes.append(helper.make_node("Flatten", ["pooled"], ["flat"]))
    nodes.append(helper.make_node("MatMul", ["flat", "head"], ["y"]))
    graph = helper.make_graph(
        nodes,
        "teacher",
        [helper.make_tensor_value_info("x", onnx.TensorProto.FLOAT, [1, _CHANNELS[0], _STEPS])],
        [helper.make_tensor_value_info("y", onnx.TensorProto.FLOAT, [1, _CLASSES])],
        [numpy_helper.from_array(each.astype("f"), name) for name, each in weights.items()],
    )
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=9)
    onnx.save(model, folder / "teacher.onnx")
    offsets = random.normal(size=(1500, _CHANNELS[0], 1))
    x = offsets + random.normal(size=(len(offsets), _CHANNELS[0], _STEPS))
    np.savez(folder / "samples.npz", x=x.astype("f"))


def connect(env_file: Path) -> HttpClient:
    """Return a client for the tenant of one of the farm's files of variables."""
    words = (shlex.split(line)[1] for line in env_file.read_text().splitlines())
    variables = dict(word.split("=", 1) for word in words)
    return HttpClient(variables["TINYMLAAS_API_URL"], variables["TINYMLAAS_API_TOKEN"])


def time_new_model(client: HttpClient, folder: Path) -> float:
    """Return the seconds from sending a model that the farm has never seen to its result."""
    model = onnx.load(DIGITS / "digits.onnx")
    first = model.graph.initializer[0]
    changed = numpy_helper.to_array(first) * np.float32(1 + next(_copies) / 100)
    first.CopyFrom(numpy_helper.from_array(changed, first.name))
    onnx.save(model, folder / "small.onnx")
    began = time.monotonic()
    job = client.submit(
        folder / "small.onnx",
        BOARD,
        calibration=DIGITS / "calibration_digits.npz",
        quantised_only=True,
        compiler="native",
    )
    done = job.result(timeout=_PATIENCE_SECONDS)
    if done.status != "done" or done.candidates[done.chosen].cached:
        raise SystemExit(f"the small model was not built anew: {done.status} {done.reasons}")
    return time.monotonic() - began


def queue_trainings(client: HttpClient, folder: Path, count: int = TRAININGS) -> list[Job]:
    """Send the trainings, and wait until each runs or waits in the pool prepare."""
    write_teacher(folder)
    jobs = [
        client.submit(
            folder / "teacher.onnx",
            BOARD,
            calibration=folder / "samples.npz",
            max_loss=0.05 + number / 100,
            fastest=True,
            compiler="native",
            options={"objective": "latency"},
        )
        for number in range(count)
    ]
    end = time.monotonic() + _PATIENCE_SECONDS
    while not all(map(is_training, jobs)):
        if time.monotonic() > end or any(job.status().final for job in jobs):
            raise SystemExit(f"the trainings are not under way: {[job.status() for job in jobs]}")
        time.sleep(1)
    return jobs


def is_training(job: Job) -> bool:
    """Return whether a job is past its first builds, and needs the pool prepare again."""
    status = job.status()
    return status.status == "compiling" and "pool prepare" in " ".join(status.waits_for)


def main() -> int:
    """Measure, print the figures, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--times", type=int, default=3, help="small models for each median")
    parser.add_argument("--pool", action="append", default=[], help="as for `farm up`")
    asked = parser.parse_args()
    options = ["--private", "--tenant=small", "--tenant=large"]
    options += [f"--pool={pool}" for pool in asked.pool]
    with (
        guardian.scratch_folder("lanes") as folder,
        farm_up(folder / "farm", *options, variables={}) as up,
    ):
        small = connect(up.state / "env")
        large = connect(up.state / "large.env")

        def measure(times: int) -> list[float]:
            return [time_new_model(small, folder) for _ in range(times)]

        measure(2)  # each worker's first task also pays for imports
        alone = measure(asked.times)
        trainings = queue_trainings(large, folder)
        beside = measure(asked.times)
        left = sum(map(is_training, trainings))
        for job in trainings:
            job.cancel()
        for job in trainings:
            job.result(timeout=_PATIENCE_SECONDS)
        alone += measure(asked.times)
    ratio = statistics.median(beside) / statistics.median(alone)
    for name, times in (("alone", alone), ("beside the trainings", beside)):
        print(f"{name}: {', '.join(f'{each:.1f}' for each in times)} s")
    print(f"ratio of the medians: {ratio:.2f} (at most {MAX_RATIO:g}); {left} trainings were left")
    return 0 if ratio <= MAX_RATIO and left else 1


if __name__ == "__main__":
    sys.exit(main())
