"""Trains a model on a job's recordings, and stores it."""

from __future__ import annotations

from importlib.util import find_spec

from tinymlaas.contract.errors import Failure
from tinymlaas.contract.job.training import TrainedModel, TrainingGoal
from tinymlaas.prepare.frameworks import libraries
from tinymlaas.prepare.training import sandboxed
from tinymlaas.storage import keys
from tinymlaas.system import extras, guardian
from tinymlaas.workers.build.build_tools import BuildTools


def list_library_versions() -> list[str]:
    """Return the versions of the libraries that train. Raises Failure if one is missing."""
    if find_spec("sklearn") is None:
        raise Failure(extras.missing_library_message("scikit-learn", "sklearn"))
    return [libraries.version(name) for name in ("numpy", "scikit-learn")]


def train_model(
    recordings: bytes, goal: TrainingGoal, seconds: float, tools: BuildTools
) -> TrainedModel:
    """Train a model in the sandbox, and store it with samples to verify its module on.

    Raises:
        Rejection: nothing can be learnt from the recordings, or no model is within the limits.
        Failure: the training crashed or took longer than `seconds`.
    """
    tools.progress.stage(sandboxed.WHO, "starting")
    with guardian.scratch_folder("train") as scratch:
        training_outcome = sandboxed.train(
            recordings, goal, scratch / "log", tools.progress, seconds
        )
    for file in (training_outcome.model, training_outcome.samples):
        tools.store.put(keys.blob_of(file), file)
    tools.progress.end(sandboxed.WHO, "done")
    return training_outcome.facts
