"""Defines the output of `tinymlaas store gc --json`."""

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
