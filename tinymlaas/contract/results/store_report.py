"""Defines what the commands `tinymlaas store …` print with ``--json``."""

from __future__ import annotations

from tinymlaas.contract.base import Model


class StoreReport(Model):
    """What retention has removed, or would remove with `dry_run`, in objects and bytes.

    `keys` are the removed objects; `aborted_uploads` are multipart uploads of killed writers.
    """

    store: str
    dry_run: bool
    removed: int
    removed_bytes: int
    kept: int
    kept_bytes: int
    aborted_uploads: int = 0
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
