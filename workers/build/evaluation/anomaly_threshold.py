"""Finds the anomaly score that 1% of a user's normal samples exceed with a module.

A simulator has time for few samples, and only the highest scores decide. So the reference scores
all samples, and the module itself then scores the highest again. A chip with its own arithmetic
may rank the samples differently, so it scores all of them, and they are fewer.

The reference scores up to 5,000 samples from all over the file, fewer for a large model or a slow
simulator. Such a chip scores as many as its simulator has time for, and at least 300 if the file
has them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.module.anomaly import (
    ENOUGH_SAMPLES,
    MAX_ANOMALY_SCORE,
    AnomalyThreshold,
    find_reconstruction_output,
)
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.contract.tensors import DType
from tinymlaas.data.evaluate import intervals
from tinymlaas.data.evaluate.anomalies import anomaly_scores, threshold_for_false_alarms
from tinymlaas.data.samples import ModelTensors, read_samples
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models import input_columns
from tinymlaas.models.arrays import Array
from tinymlaas.models.features.scaling import scale_to_reals
from tinymlaas.models.float_origin import was_quantised_from_float
from tinymlaas.models.quantising import quantised, to_real_values
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.workers.build.verification.reference_outputs import reference_for_user_samples

Run = Callable[[list[list[Array]]], Sequence[Sequence[Array]]]
"""Returns a module's outputs for each sample."""

_READ_BYTES = 64 << 20  # the most that is read from the file, counted as float32 samples
_MAX_SAMPLES_READ = 50_000
_MAX_SAMPLES_SCORED = 5000
_SCORED_PER_RUN = 10  # the module scores the highest tenth, which safely includes its highest 1%


def compute_threshold(
    task: CompileTask,
    model: ModelFiles,
    file: UserFile,
    run: Run | None,
    sensor: Sensor | None = None,
    *,
    own_arithmetic: bool = False,
) -> AnomalyThreshold:
    """Compute an autoencoder module's anomaly threshold from the normal samples in `file`.

    `run` executes the module. Without it, the reference runtime's outputs are used.
    `own_arithmetic` says that its chip rounds differently from the reference.

    Raises:
        Rejection: `file` has no normal samples for this model, or it has no finite outputs for one.
        Failure: the module crashed, or a tool failed.
    """
    summary = task.summary
    output_index = find_reconstruction_output(task.summary)
    real_inputs, left_out = _normal_samples(model, file, sensor)
    # How many samples the simulator has time for.
    max_simulated = budget.user_count(task)
    max_scored = max_simulated if own_arithmetic else _SCORED_PER_RUN * max_simulated
    count = min(len(real_inputs), max(max_scored, ENOUGH_SAMPLES), _MAX_SAMPLES_SCORED)
    real_inputs = real_inputs[
        np.arange(count) * len(real_inputs) // count
    ]  # from all over the file: it may be sorted
    samples = [[sample] for sample in quantised(real_inputs, summary.inputs[0])]
    if isinstance(summary.front_end, ScaleFrontEnd):  # the network reconstructs what it is given
        real_inputs = scale_to_reals(summary.front_end, real_inputs)
    vectors = reference_for_user_samples(model, samples).vectors
    if vectors.samples != count:
        raise UsageError(
            f"{file.name}: the model has no finite outputs for {count - vectors.samples:,} of "
            f"{count:,} samples, so they cannot be normal: remove them"
        )
    scores = anomaly_scores(
        to_real_values(vectors.outputs[output_index], summary.outputs[output_index]), real_inputs
    )
    if run is not None:
        # A tenth of the samples, and two more so that there are some even in a small file.
        rescored_count = (
            count if own_arithmetic else min(max_simulated, count // _SCORED_PER_RUN + 2)
        )
        highest = np.argsort(-scores, kind="stable")[:rescored_count]
        outputs = np.stack(
            [
                sample_outputs[output_index]
                for sample_outputs in run([samples[index] for index in highest])
            ]
        )
        reconstructed = to_real_values(outputs, summary.outputs[output_index])
        scores[highest] = anomaly_scores(reconstructed, real_inputs[highest])
    threshold = min(threshold_for_false_alarms(scores), MAX_ANOMALY_SCORE)
    return AnomalyThreshold(
        value=threshold,
        output=output_index,
        samples=count,
        # The share of samples above the threshold, with its Wilson confidence interval.
        false_alarms=intervals.wilson(int((scores > threshold).sum()), count),
        left_out=left_out,
        by_module=run is not None,
    )


def _normal_samples(model: ModelFiles, file: UserFile, sensor: Sensor | None) -> tuple[Array, int]:
    """Read the samples labelled normal as real numbers; also return how many were left out."""
    (spec,) = model.summary.inputs
    outputs = model.summary.outputs
    limit = max(min(_READ_BYTES // (spec.size * DType.FLOAT32.itemsize), _MAX_SAMPLES_READ), 1)
    tensors = ModelTensors.of(
        [spec],
        outputs,
        beside_float=was_quantised_from_float(model.static),
        sensor=sensor,
        columns=input_columns.read_embedded(model.static),
    )
    loaded = read_samples(file, tensors, limit, spread=True)
    model_inputs = np.stack([sample[0] for sample in loaded.samples])
    real_inputs = to_real_values(model_inputs, spec).astype(np.float32)
    if spec.quantization is not None:
        # The score includes what quantising rounds and clips, unless the file is quantised too.
        float_spec = spec.model_copy(update={"dtype": DType.FLOAT32, "quantization": None})
        with suppress(UsageError):  # the file says that it is quantised
            loaded_as_float = read_samples(
                file, ModelTensors.of([float_spec], outputs, sensor=sensor), limit, spread=True
            )
            unquantised = np.stack([sample[0] for sample in loaded_as_float.samples])
            # Use the file's own values only if they quantise to the same inputs, within a step.
            if np.abs(quantised(unquantised, spec).astype(np.int32) - model_inputs).max() <= 1:
                real_inputs = unquantised
    normal = real_inputs if loaded.labels is None else real_inputs[loaded.labels == 0]
    if not len(normal):
        raise UsageError(
            f"{file.name}: no sample has the label 0, which marks the normal ones. "
            "Give normal samples that label"
        )
    return normal, len(real_inputs) - len(normal)
