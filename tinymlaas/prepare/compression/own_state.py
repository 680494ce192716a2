"""Runs a compressed model that has state as its module will, with the state that it computes."""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.models.arrays import Run
from tinymlaas.prepare.compression.request import CompressionRequest
from tinymlaas.prepare.compression.source import list_samples
from tinymlaas.prepare.compression.task import CompressionTask
from tinymlaas.prepare.quantise import deviation


def play_with_own_state(
    module: ModelSummary, request: CompressionRequest, task: CompressionTask, run: Run
) -> deviation.Outputs:
    """Return the real outputs of the model that `run` runs, for the held-out calls.

    `module` is the original's. All earlier calls are run too, so errors build up in the state.
    """
    file = request.data if request.data is not None else request.calibration
    played = task.written.replay(file, "samples", module, request.sensor, run)
    positions = np.searchsorted(played.calls, task.checking.indices)
    visible_outputs = module.stream.shown if module.stream else range(len(module.outputs))
    results = map(run, list_samples(played.loaded.inputs, positions.tolist()))
    return [[outputs[position] for position in visible_outputs] for outputs in results]
