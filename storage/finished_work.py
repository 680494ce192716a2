"""Reads and writes records of finished work in the store, and removes damaged ones."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from typing import TypeVar

from pydantic import ValidationError

from tinymlaas.contract.base import Model
from tinymlaas.contract.wire import is_damaged, parse_stored
from tinymlaas.storage.keys import Key
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, ObjectStore

M = TypeVar("M", bound=Model)
_ORIGINAL, _SAMPLES = "original_digest", "sample_digests"


def read_finished(
    store: ObjectStore, key: Key, kind: type[M], about: Callable[[M], Iterable[Key]] = lambda _: ()
) -> M | None:
    """Return the record of type `kind` under `key`, or None if there is no usable one.

    `about` lists the objects that a record refers to. If the record is damaged, or one of those
    objects is missing or damaged, the record is deleted, so that the work is done again. A record
    that another version wrote in a format we cannot read is ignored, but kept.

    Raises:
        StoreError: the store does not answer.
    """
    try:
        data = store.get(key)
    except ObjectNotFound:
        return None
    except ObjectDamaged:
        store.delete(key)
        return None
    try:
        found = parse_stored(data, kind)
        for each in about(found):
            store.get(each)
    except ValidationError:
        if is_damaged(data):
            store.delete(key)
        return None
    except (ObjectNotFound, ObjectDamaged):
        store.delete(key)
        return None
    return found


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
