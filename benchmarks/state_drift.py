"""Compares the stated loss of quantised recurrent models with the error of their generated C.

Thirty small networks are trained on tasks that need a long memory. Each is quantised in the forms
that a job would race. Needs the extra `torch`: python -m benchmarks.state_drift [N]
The search for mixed precision takes most of the time; with N, only every Nth network has it.
"""

from __future__ import annotations

import itertools
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import numpy as np

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.stream.running import Module
from tinymlaas.contract.codes import Code
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.models.evaluation import Criteria, Meaning
from tinymlaas.contract.results.quantisation import Quantised
from tinymlaas.data.evaluate.limits import DAMAGING_NOISE, check_default_limits
from tinymlaas.data.samples import encode_npz
from tinymlaas.models.onnx.ort import ort
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

Array = np.ndarray
UNITS = 16
CALLS = 1000
MEMORIES = (50, 100, 200, 400, 800)  # in calls
GATES = {"LSTM": (0, 3, 1, 2), "GRU": (1, 0, 2)}  # PyTorch's, in the order of ONNX


def record(task: str, memory: int, steps: int, rng: np.random.Generator) -> tuple[Array, Array]:
    """Return 16 recordings of two channels, and the value to learn at each of their steps."""
    x = rng.normal(size=(steps, 16, 2)) + 0.5 * rng.normal(size=(steps // 50, 16, 2)).repeat(50, 0)
    if task == "hold":
        x[..., 1] = 4 * (rng.random((steps, 16)) < 4 / memory)
    y = np.zeros((steps + 1, 16))
    for t, (first, second) in enumerate(x.transpose(0, 2, 1)):
        if task == "hold":
            y[t + 1] = np.where(second, first, y[t])
        else:
            y[t + 1] = (1 - 1 / memory) * y[t] + (first if task == "charge" else abs(first) - 0.9)
    return x.astype("f4"), (y[1:] / (y.std() or 1)).astype("f4")


def train(cell: str, task: str, memory: int, rng: np.random.Generator) -> tuple[bytes, float]:
    """Return one step of a trained network in ONNX, and the share of variance that it explains."""
    import torch

    torch.set_num_threads(1)
    torch.manual_seed(memory)
    layer = getattr(torch.nn, cell)(2, UNITS)
    head = torch.nn.Linear(UNITS, 1, bias=False)
    keep = torch.linspace(2, memory, UNITS).log()
    layer.bias_ih_l0.data[UNITS : 2 * UNITS] = keep
    if cell == "LSTM":
        layer.bias_ih_l0.data[:UNITS] = -keep
    optimiser = torch.optim.Adam([*layer.parameters(), *head.parameters()], 0.04)
    for _ in range(50):
        x, y = map(torch.from_numpy, record(task, memory, 150, rng))
        loss = (head(layer(x)[0])[..., 0] - y).square().mean()
        optimiser.zero_grad()
        loss.backward()
        optimiser.step()
    w, r, *biases = (
        np.concatenate([each.data.split(UNITS)[gate].numpy() for gate in GATES[cell]])[None]
        for each in layer.parameters()
    )
    n: Any = Net(1, 1, 2)
    states = "hc" if cell == "LSTM" else "h"
    n.inputs |= dict.fromkeys(states, (1, 1, UNITS))
    options = {"hidden_size": UNITS} | ({"linear_before_reset": 1} if cell == "GRU" else {})
    inputs = ("x", w, r, np.hstack(biases), "", *states)
    _, *following = n(cell, *inputs, results=1 + len(states), **options)
    answer = n("MatMul", following[0], head.weight.data.numpy().T)
    return n.model(answer, *following), 1 - loss.item()


def play_original(model: bytes, recording: Array) -> Array:
    """Return onnxruntime's answers, with the state fed back."""
    options = ort.SessionOptions()
    options.intra_op_num_threads = 1
    session = ort.InferenceSession(model, options)
    names = [each.name for each in session.get_inputs()]
    state = [np.zeros((1, 1, UNITS), "f4") for _ in names[1:]]
    answers = []
    for x in recording:
        answer, *state = session.run(None, dict(zip(names, [x, *state], strict=True)))
        answers.append(answer.item())
    return np.array(answers)


def play_module(model: bytes, recording: Array) -> Array:
    """Return the real answers of the model's portable C, built for this machine."""
    with tempfile.TemporaryDirectory() as folder:
        module = Module(model, Path(folder), state={})
    (given,) = module.summary.inputs
    (result,) = module.summary.outputs
    if (steps := given.quantization) is not None:
        ends = np.iinfo(given.dtype.value)
        whole = np.rint(recording / steps.scale) + steps.zero_point
        recording = whole.clip(ends.min, ends.max).astype(given.dtype.value)
    answers = np.array([module.run([x])[0].item() for x in recording])
    steps = result.quantization
    return answers if steps is None else (answers - steps.zero_point) * steps.scale


def list_forms(model: bytes, recording: Array, *, mixed: bool) -> Iterator[tuple[str, Quantised]]:
    """Yield the model in plain int8, and if that is damaged, the forms that race instead."""
    request = QuantisationRequest(
        model,
        "model",
        encode_npz(recording),
        "recording",
        stream=StreamRequest(state={}),
        criteria=Criteria(meanings={"*": Meaning.VALUES}),
    )
    plain = quantise(replace(request, precisions=()), Path())
    yield "int8", plain
    if plain.report.evaluation and check_default_limits(plain.report.evaluation).broken:
        yield "int8 weights", quantise(replace(request, options={"int8_weights": True}), Path())
        if mixed and (repaired := quantise(request, Path())).report.mixed:
            yield "mixed", repaired


def main() -> None:
    """Print a line for each form of each model; errors are shares of the answers' deviation."""
    every = int(sys.argv[1]) if sys.argv[1:] else 1
    cases = itertools.product(MEMORIES, GATES, ("charge", "level", "hold"))
    print("model,explained,form,stated,measured,verdict")
    for seed, (memory, cell, task) in enumerate(cases):
        rng = np.random.default_rng(seed)
        model, explained = train(cell, task, memory, rng)
        recording = record(task, memory, CALLS, rng)[0][:, :1, None]
        wanted = play_original(model, recording)
        for form, done in list_forms(model, recording, mixed=seed % every == 0):
            evaluation = done.report.evaluation
            if evaluation is None or (stated := evaluation.metrics[0].noise) is None:
                raise SystemExit("the report states no error")
            difference = play_module(done.model, recording) - wanted
            measured = np.sqrt(np.mean(difference**2)) / wanted.std()
            verdict = "passes"
            if check_default_limits(evaluation).broken:
                verdict = "damaged"
            elif measured > DAMAGING_NOISE:
                verdict = "MISSED"
            elif any(map(Code.TOO_SHORT_FOR_DRIFT.matches, done.report.warnings)):
                verdict = "too short"
            errors = f"{stated.value:.4f},{measured:.4f}"
            print(f"{cell} {task} {memory},{explained:.2f},{form},{errors},{verdict}", flush=True)


if __name__ == "__main__":
    main()
