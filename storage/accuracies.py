"""Defines the stored accuracy of a module on labelled samples, and reads it from the store."""

from __future__ import annotations

from tinymlaas.contract.base import Model, added
from tinymlaas.contract.digest import digest_of
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import read_finished
from tinymlaas.storage.port import ObjectStore


class Accuracy(Model):
    """The share of `samples` labelled samples that `module` got right.

    `confusion` has label, predicted class and count, for each pair that occurred.
    """

    module: str
    data: str
    samples: int
    accuracy: float
    confusion: tuple[tuple[int, int, int], ...] = added(())


def known_accuracy(
    module: str, data: str, store: ObjectStore, service: str, pool: str, *, sequence: bool = False
) -> Accuracy | None:
    """Return the accuracy that `pool` stored for the samples `data`; delete a damaged result.

    Raises:
        StoreError: the store does not answer.
    """
    key = accuracy_key(module, data, service, pool, sequence=sequence)
    return read_finished(store, key, Accuracy)


def accuracy_key(
    module: str, data: str, service: str, pool: str, *, sequence: bool = False
) -> keys.Key:
    """Return the key of the accuracy in `pool`; `service` is the digest of our source files."""
    facts = {"module": module, "data": data, "service": service}
    return keys.accuracy(pool, digest_of({**facts, "sequence": True} if sequence else facts))
