"""Defines what is stored of a module's run on the user's samples, and reads it from the store.

In the arguments, `module` and `data` are digests. `sequence` says that the samples continue each
other, so that a module with state is not reset between them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.models.evaluation import Evaluation, Meaning, MetricLimit
from tinymlaas.contract.module.coverage import SampleCheck
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import read_finished
from tinymlaas.storage.port import ObjectStore


class Accuracy(Model):
    """The stored result of evaluating a module on a file of labelled samples.

    `module` and `data` are digests, and `samples` is the number of samples. `evaluation` is None if
    `data` has no labels. `accuracy` is the share classified correctly, and None unless the model is
    a classifier. `confusion` has label, predicted class and count for each pair that occurred.
    `unlabelled` says why possible labels were not read.
    """

    module: str
    data: str
    samples: int
    accuracy: float | None
    confusion: tuple[tuple[int, int, int], ...] = omittable(())
    evaluation: Evaluation | None = omittable(None)
    unlabelled: str = omittable("")


def read_stored_accuracy(
    module: str,
    data: str,
    store: ObjectStore,
    service: str,
    pool: str,
    *,
    sequence: bool = False,
    meanings: Mapping[str, Meaning] | None = None,
    limits: Sequence[MetricLimit] = (),
) -> Accuracy | None:
    """Return the accuracy that `pool` stored for the samples `data`; delete a damaged result.

    Raises:
        StoreError: the store does not answer.
    """
    key = accuracy_key(
        module, data, service, pool, sequence=sequence, meanings=meanings, limits=limits
    )
    return read_finished(store, key, Accuracy)


def accuracy_key(
    module: str,
    data: str,
    service: str,
    pool: str,
    *,
    sequence: bool = False,
    meanings: Mapping[str, Meaning] | None = None,
    limits: Sequence[MetricLimit] = (),
) -> keys.Key:
    """Return the key of the accuracy in `pool`; `service` is the digest of our source files.

    Of the `limits` only the parts that they name matter, since an evaluation never omits those.
    """
    facts: dict[str, object] = {"module": module, "data": data, "service": service}
    parts = sorted({limit.part for limit in limits if limit.part is not None})
    optional_facts = {"sequence": sequence, "meanings": dict(meanings or {}), "parts": parts}
    facts |= {name: value for name, value in optional_facts.items() if value}
    return keys.accuracy(pool, digest_of(facts))


def stored_check(
    store: ObjectStore, module: str, files: Sequence[str], service: str, pool: str
) -> SampleCheck | None:
    """Return the stored result of checking a module against the reference on sample `files`."""
    return read_finished(store, sample_check_key(module, files, service, pool), SampleCheck)


def sample_check_key(module: str, files: Sequence[str], service: str, pool: str) -> keys.Key:
    """Return the store key for the check of a module against the reference on sample `files`."""
    facts = {"module": module, "compared": list(files), "service": service}
    return keys.accuracy(pool, digest_of(facts))
