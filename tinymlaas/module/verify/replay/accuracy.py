"""Measures a compiled module's accuracy on labelled samples, on a verification worker."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.models.evaluation import EVERY_OUTPUT, Meaning, MetricLimit
from tinymlaas.data.samples import load_module_samples
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.predicted_classes import UNJUDGED, confusion_counts
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.record import read_record
from tinymlaas.module.verify.replay.archive_run import Runners, get_io_tensors, run_archive
from tinymlaas.module.verify.replay.evaluating import (
    evaluate_outputs,
    get_accuracy_metric,
    is_logit,
)
from tinymlaas.module.verify.replay.unrounded import samples_for_evaluation
from tinymlaas.storage import keys
from tinymlaas.storage.accuracies import Accuracy, accuracy_key
from tinymlaas.storage.finished_work import CachedWork
from tinymlaas.storage.port import ObjectStore

_NO_LABELS = (
    "the samples have no labels. A file needs a column or array 'labels'. A folder needs a "
    "subfolder for each class, or --file-pattern"
)


def plan_accuracy(
    module: str,
    data: UserFile,
    store: ObjectStore,
    cache: Path,
    service: str,
    pool: str,
    sequence: bool = False,
    runners: Runners | None = None,
    meanings: Mapping[str, Meaning] | None = None,
    limits: Sequence[MetricLimit] = (),
) -> CachedWork[Accuracy]:
    """Return the work of evaluating `module` (a digest) on the samples.

    A module with state is reset before each, unless they are a `sequence` or it is a stream.
    Samples without labels say nothing about a module alone, so it is not run on them,
    unless it has an anomaly threshold: then they count as normal.
    `meanings` are those that the user has stated; the classes that `limits` name are never omitted.
    `service` and `pool` only go into the key under which the result is cached.

    The work raises:
        UsageError: the samples or the meanings do not match the module.
        StoreError: the module is missing from the store.
        Failure: the module crashed, or a tool is missing or failed.
    """
    key = accuracy_key(
        module, data.digest, service, pool, sequence=sequence, meanings=meanings, limits=limits
    )

    def measure() -> Accuracy:
        archive = read_archive(store.get(keys.module_archive(module)))
        return measure_archive_accuracy(archive, data, cache, sequence, runners, meanings, limits)

    return CachedWork(key, Accuracy, measure, reads=[keys.module_archive(module)])


def measure_archive_accuracy(
    archive: Archive,
    data: UserFile,
    cache: Path,
    sequence: bool,
    runners: Runners | None,
    meanings: Mapping[str, Meaning] | None,
    limits: Sequence[MetricLimit],
    sensor: Sensor | None = None,
) -> Accuracy:
    """Do the work of `plan_accuracy`, for a module that need not be stored."""
    manifest = archive.manifest
    # A stream must hear the samples of a class that is left out, too.
    tensors = replace(get_io_tensors(archive), is_test=True, keeps_foreign=manifest.is_streaming)
    tensors = tensors.with_sensor(sensor)
    if meanings == {EVERY_OUTPUT: Meaning.VALUES}:  # a job records them only in the winner's module
        tensors = replace(tensors, predicts_values=not tensors.classes)
    read = partial(load_module_samples, manifest, data)
    loaded = read(tensors)
    accuracy = Accuracy(
        module=archive.digest,
        data=data.digest,
        samples=0,
        accuracy=None,
        unlabelled=loaded.unlabelled,
    )
    record = read_record(archive)
    threshold = record.anomaly_threshold
    if loaded.answers is None and threshold is None and not loaded.unlabelled:
        accuracy = accuracy.model_copy(update={"unlabelled": _NO_LABELS})
    if loaded.answers is not None or threshold is not None:
        keeps_state = sequence or manifest.is_streaming
        outputs = run_archive(
            archive,
            loaded.samples,
            cache,
            sequence=keeps_state,
            runners=runners,
            resets=loaded.starts,
        ).outputs
        loaded = samples_for_evaluation(tensors, loaded, read)
        evaluation = evaluate_outputs(
            manifest,
            tensors,
            loaded,
            outputs,
            meanings=meanings,
            limits=limits,
            threshold=threshold,
            box_layout=record.box_layout,
            graph_facts=record.graph_facts,
            box_words=record.box_words,
        )
        measured_fields: dict[str, object] = {
            "samples": evaluation.samples,
            "evaluation": evaluation,
        }
        if (accuracy_metric := get_accuracy_metric(evaluation)) is not None:
            confusion = confusion_counts(
                loaded.labelled_outputs(outputs),
                loaded.labels,
                tensors.outputs[loaded.output],
                logit=is_logit(evaluation, loaded.output),
            )
            confusion = tuple(counts for counts in confusion if counts[0] != UNJUDGED)
            measured_fields |= {"accuracy": accuracy_metric.module.value, "confusion": confusion}
        accuracy = accuracy.model_copy(update=measured_fields)
    return accuracy
