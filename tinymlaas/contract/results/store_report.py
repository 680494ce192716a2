"""Defines what the commands `tinymlaas store …` print with ``--json``."""

from __future__ import annotations

from tinymlaas.contract.base import Model


class StoreReport(Model):
    """What retention has removed, or would remove with `dry_run`, in objects and bytes.

    `keys` are the removed objects; `aborted_uploads` are multipart uploads of killed writers.
    """

    store: str
    # Whether the objects were only listed.
    dry_run: bool
    # The number of removed objects.
    removed: int
    # Their size.
    removed_bytes: int
    # The number of objects that stay.
    kept: int
    # Their size.
    kept_bytes: int
    # The multipart uploads of killed writers that were aborted.
    aborted_uploads: int = 0
    # The keys of the removed objects.
    keys: tuple[str, ...] = ()


class CopyReport(Model):
    """What a backup or a restore has copied between a `store` and a `folder`.

    A backup has `skipped` the damaged objects, and a restore those that the store has with other
    content.
    """

    store: str
    folder: str
    objects: int
    bytes: int
    skipped: tuple[str, ...]


class SigningReport(Model):
    """Of the pinned and rolled-out `modules`, `signed` have got a new key's signature.

    `problems` has a line for each module that no current key has signed.
    """

    store: str
    modules: int
    signed: int
    problems: tuple[str, ...]
