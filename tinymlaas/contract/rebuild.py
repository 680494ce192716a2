"""Defines the result of rebuilding a module."""

from __future__ import annotations

from tinymlaas.contract.base import Model


class Difference(Model):
    """A fact of the compiler, or a file of the archive, that has changed."""

    what: str
    before: str
    now: str


class RebuildReport(Model):
    """What `tinymlaas rebuild --json` prints; `before` and `now` are SHA-256 of the archives."""

    identical: bool
    before: str
    now: str
    differences: tuple[Difference, ...] = ()
