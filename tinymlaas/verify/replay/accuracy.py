"""Measures a finished module's accuracy on labelled samples, where modules are verified."""

from __future__ import annotations

from pathlib import Path

from tinymlaas.models.samples import ModelTensors, Samples, accuracy, labelled
from tinymlaas.models.samples.labels import confusion
from tinymlaas.models.samples.sandboxed import read_samples
from tinymlaas.models.user_files.excerpts import UserFile
from tinymlaas.module.archive import read_archive
from tinymlaas.storage import keys
from tinymlaas.storage.accuracies import Accuracy, accuracy_key, known_accuracy
from tinymlaas.storage.port import ObjectStore
from tinymlaas.verify.replay.archive_run import Runners, ends_of, run_archive
from tinymlaas.verify.replay.recordings import samples_for


def accuracy_of(
    module: str,
    data: UserFile,
    store: ObjectStore,
    cache: Path,
    service: str,
    pool: str,
    sequence: bool = False,
    runners: Runners | None = None,
) -> Accuracy:
    """Return the stored accuracy of `module` (a digest), or run the module on labelled samples.

    A module with state is reset before each, unless they are a `sequence` or it is a stream.

    Raises:
        UsageError: the file has no labels, or its samples do not match the module's inputs.
        StoreError: the module is missing from the store.
        Failure: the module crashed, or a tool is missing or failed.
    """
    known = known_accuracy(module, data.digest, store, service, pool, sequence=sequence)
    if known is not None:
        return known
    archive = read_archive(store.get(keys.module_archive(module)))
    ends = ends_of(archive)
    loaded = samples_for(archive.manifest, data, ends)
    labels = labelled(loaded.labels, data.name, loaded.unlabelled)
    linked = sequence or archive.manifest.streams
    ran = run_archive(archive, loaded.samples, cache, sequence=linked, runners=runners)
    judged = (loaded.judged(ran.outputs), labels, ends.outputs[loaded.output])
    found = Accuracy(
        module=module,
        data=data.digest,
        samples=len(labels),
        accuracy=accuracy(*judged) or 0.0,
        confusion=confusion(*judged),
    )
    key = accuracy_key(module, data.digest, service, pool, sequence=sequence)
    store.put_if_absent(key, found.model_dump_json().encode())
    return found


def labelled_samples(data: UserFile, ends: ModelTensors) -> Samples:
    """Read samples for a model's `ends`, each labelled with a class of its output.

    Raises:
        UsageError: labels are missing or match no class, or see `samples.sandboxed.read_samples`.
    """
    loaded = read_samples(data, ends)
    labelled(loaded.labels, data.name, loaded.unlabelled)
    return loaded
