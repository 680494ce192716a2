"""Derives the store's key for a trained, quantised or compressed model from its declared task."""

from __future__ import annotations

from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.job.task_kinds import kind_of
from tinymlaas.prepare.frameworks import libraries
from tinymlaas.storage import keys


def make_result_key(task: Model, service: str, *local_facts: object) -> keys.Key:
    """Return the object store's key for the result of a `task` of the pool `prepare`.

    `local_facts` are what the result depends on although the task does not say it, such as the
    versions of this worker's libraries.
    """
    declared = kind_of(task).key(task, service)
    return keys.quantisation_outcome(
        digest_of([declared, libraries.runtime_versions(), *local_facts])
    )
