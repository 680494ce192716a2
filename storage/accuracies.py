"""Defines what is stored of a module's run on the user's samples, and reads it from the store."""

from __future__ import annotations

from collections.abc import Sequence

from tinymlaas.contract.base import Model, added
from tinymlaas.contract.coverage import SampleCheck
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


def known_check(
    store: ObjectStore, module: str, files: Sequence[str], service: str, pool: str
) -> SampleCheck | None:
    """Return the stored comparison with the reference on `files`; see `known_accuracy`."""
    return read_finished(store, check_key(module, files, service, pool), SampleCheck)


def check_key(module: str, files: Sequence[str], service: str, pool: str) -> keys.Key:
    """Return the key of a comparison with the reference; see `accuracy_key`."""
    facts = {"module": module, "compared": list(files), "service": service}
    return keys.accuracy(pool, digest_of(facts))
