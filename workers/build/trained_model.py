"""Trains a model on a job's recordings, and stores it."""

from __future__ import annotations

from collections.abc import Callable
from importlib.util import find_spec

from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.job.training import TrainedModel, TrainingGoal
from tinymlaas.frameworks import libraries
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import read_finished, write_derived_record
from tinymlaas.system import extras, guardian
from tinymlaas.training import sandboxed
from tinymlaas.workers.build.build_tools import BuildTools


def train_with_cache(
    recordings: str,
    load: Callable[[], bytes],
    goal: TrainingGoal,
    service: str,
    seconds: float,
    bench: BuildTools,
) -> TrainedModel:
    """Return the stored model of the `recordings` with this digest, or `load` them and train it.

    Raises:
        Rejection: nothing can be learnt from them, or no model is within the limits.
        Failure: scikit-learn is missing, or the training crashed or took longer than `seconds`.
    """
    if find_spec("sklearn") is None:
        raise Failure(extras.missing_library_message("scikit-learn", "sklearn"))
    versions = [libraries.runtime_versions(), *map(libraries.version, ("numpy", "scikit-learn"))]
    facts = {"train": recordings, "goal": goal.model_dump(mode="json"), "service": service}
    key = keys.quantisation_outcome(digest_of(facts | {"libraries": versions}))
    found = read_finished(bench.store, key, TrainedModel)
    if found is not None:
        bench.progress.end(sandboxed.WHO, "done, in the store")
        return found
    bench.progress.stage(sandboxed.WHO, "starting")
    with guardian.scratch_folder("train") as scratch:
        made = sandboxed.train(load(), goal, scratch / "log", bench.progress, seconds)
    for file in (made.model, made.samples):
        bench.store.put(keys.blob_of(file), file)
    write_derived_record(bench.store, key, made.facts, recordings)
    bench.progress.end(sandboxed.WHO, "done")
    return made.facts
