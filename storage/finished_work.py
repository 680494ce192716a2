"""Looks up the result of a piece of work in the store, or computes and stores it.

A result that cannot be used is reported and deleted, so that the work is done again.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

from pydantic import ValidationError

from tinymlaas.contract.base import Model
from tinymlaas.contract.job.jobs import Inspection, Outcome
from tinymlaas.contract.job.pool_messages import CompressionOutcome
from tinymlaas.contract.job.training import TrainedModel
from tinymlaas.contract.job.unpacking import UnpackedFile
from tinymlaas.contract.results.quantisation import QuantisationOutcome
from tinymlaas.contract.wire import is_damaged, parse_stored
from tinymlaas.storage import keys
from tinymlaas.storage.damage import report_unusable
from tinymlaas.storage.keys import Key
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, ObjectStore, ObjectUnusable

M = TypeVar("M", bound=Model)
# The JSON fields that `write_derived_record` adds to a record.
_ORIGINAL = "original_digest"
_SAMPLES = "sample_digests"


def _unchanged(result: M) -> M:
    return result


@dataclass(frozen=True)
class CachedWork(Generic[M]):
    """A piece of work whose result is stored, so that it is done only once.

    Attributes:
        key: the result's key, which is derived from all that the result depends on.
        kind: the result's type.
        compute: does the work, and stores the objects that its result names. If it raises an error,
            no result is stored.
        inputs: the digests of the model and the samples that a derived model is made from.
        reads: the objects that `compute` reads first, which may be fetched together with `key`.
        reuse: takes a stored result, and returns the one to use, or None to replace it.
        keep: says whether a new result may be stored. One that reports a failure may not.
        annotate: adds what concerns only this caller to a stored or new result.
    """

    key: Key
    kind: type[M]
    compute: Callable[[], M]
    inputs: Sequence[str] = ()
    reads: Sequence[Key] = ()
    reuse: Callable[[M], M | None] = _unchanged
    keep: Callable[[M], bool] = lambda _: True
    annotate: Callable[[M], M] = _unchanged

    def load_or_compute(self, store: ObjectStore) -> M:
        """Return the stored result, or else compute and store it.

        An `AuthenticatedStore` also signs and verifies it.

        Raises:
            StoreError: the store does not answer.
        """
        stored = read_finished(store, self.key, self.kind)
        if stored is not None:
            if (reused := self.reuse(stored)) is not None:
                return self.annotate(reused)
            store.delete(self.key)
        result = self.compute()
        if self.keep(result):
            if self.inputs:
                write_derived_record(store, self.key, result, self.inputs[0], self.inputs[1:])
            else:
                store.put_if_absent(self.key, result.model_dump_json().encode())
        return self.annotate(result)


def read_intact(store: ObjectStore, key: Key) -> bytes | None:
    """Return the result under `key` as bytes, or None if it is missing, damaged or not authentic.

    Raises:
        StoreError: the store does not answer.
    """
    try:
        return store.get(key)
    except ObjectNotFound:
        return None
    except ObjectDamaged as error:
        discard(store, key, error)
        return None


def read_finished(store: ObjectStore, key: Key, kind: type[M]) -> M | None:
    """Return the result under `key`, or None unless it and all objects that it names are intact.

    A result that another version wrote in a format we cannot read is ignored, but kept.

    Raises:
        StoreError: the store does not answer.
    """
    data = read_intact(store, key)
    if data is None:
        return None
    try:
        record = parse_stored(data, kind)
        for needed_key in _list_needed_objects(record):
            store.get(needed_key)
    except ValidationError:
        if is_damaged(data):
            discard(store, key, ObjectDamaged(f"{key.path} is damaged: it is not a JSON object"))
        return None
    except ObjectUnusable as error:
        discard(store, key, error)
        return None
    return record


def discard(store: ObjectStore, key: Key, cause: ObjectUnusable) -> None:
    """Report why the result under `key` cannot be used, and delete it."""
    report_unusable(cause)
    store.delete(key)


def _list_needed_objects(result: Model) -> set[Key]:
    """Return the content-addressed objects without which `result` is of no use."""
    match result:
        case Outcome(archive_digest=str(digest)):
            return {keys.module_archive(digest)}
        case Inspection():
            return {keys.blob(result.static_digest), keys.blob(result.source_digest)}
        case QuantisationOutcome(model_digest=digest) | UnpackedFile(digest=str(digest)):
            return {keys.blob(digest)}
        case TrainedModel():
            return {keys.blob(result.model), keys.blob(result.samples)}
        case CompressionOutcome():
            models = (_list_needed_objects(form.inspection) for form in result.forms)
            return {keys.blob(result.checking)}.union(*models)
    return set()


def write_derived_record(
    store: ObjectStore, key: Key, record: Model, original: str, samples: Iterable[str] = ()
) -> None:
    """Store the `record` of what was made from the model with the digest `original`.

    That digest, and those of the `samples` and other files that were used, are added for
    `storage.retention`; readers ignore them.

    Raises:
        StoreError: the store cannot be written.
    """
    document = json.loads(record.model_dump_json()) | {_ORIGINAL: original}
    document |= {_SAMPLES: used} if (used := sorted(samples)) else {}
    store.put_if_absent(key, json.dumps(document, separators=(",", ":")).encode())


def read_input_digests(data: bytes) -> set[str]:
    """Return the digests that `write_derived_record` has added to a record, if it has any."""
    try:
        document = json.loads(data)
        return {document[_ORIGINAL], *document.get(_SAMPLES, ())}
    except (ValueError, KeyError, TypeError):
        return set()
