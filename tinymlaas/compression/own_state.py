"""Runs a compressed model that has state as its module will, with the state that it computes."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from tinymlaas.compression.request import Request
from tinymlaas.compression.source import list_samples
from tinymlaas.compression.task import Task
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.models.arrays import Array
from tinymlaas.models.reference import TfliteReference
from tinymlaas.models.summary import summarise
from tinymlaas.quantise import deviation


def run_with_own_state(
    model: bytes, module: ModelSummary, request: Request, task: Task
) -> tuple[deviation.Outputs, str]:
    """Return the real outputs of `model` for the held-out calls, and the interpreter's name.

    `module` is the original's. All earlier calls are run too, so errors build up in the state.
    """
    summary, runner = summarise(model, ModelFormat.TFLITE), TfliteReference(model, fast=True)

    def run(inputs: Sequence[Array]) -> Sequence[Array]:
        return deviation.run_quantised(runner, [inputs], summary.inputs, summary.outputs)[0]

    file = request.data if request.data is not None else request.calibration
    played = task.written.replay(file, "samples", module, request.sensor, run)
    places = np.searchsorted(played.calls, task.checking.indices)
    shown = module.stream.shown if module.stream else range(len(summary.outputs))
    results = map(run, list_samples(played.loaded.inputs, places.tolist()))
    return [[outputs[at] for at in shown] for outputs in results], runner.name
