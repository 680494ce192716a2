"""Queues trainings on a farm, and times a small new model beside them."""

from __future__ import annotations

import itertools
import time
from pathlib import Path

import numpy as np
import onnx
from onnx import helper, numpy_helper

from tinymlaas import HttpClient, Job

DIGITS = Path(__file__).parents[3] / "examples" / "digits"
BOARD = "nucleo-l4r5zi"
TRAININGS = 5
PATIENCE_SECONDS = 900.0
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
    done = job.result(timeout=PATIENCE_SECONDS)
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
    end = time.monotonic() + PATIENCE_SECONDS
    while not all(map(is_training, jobs)):
        if time.monotonic() > end or any(job.status().final for job in jobs):
            raise SystemExit(f"the trainings are not under way: {[job.status() for job in jobs]}")
        time.sleep(1)
    return jobs


def is_training(job: Job) -> bool:
    """Return whether a job is past its first builds, and needs the pool prepare again."""
    status = job.status()
    return status.status == "compiling" and "pool prepare" in " ".join(status.waits_for)
