"""Defines the result of rebuilding a module."""

from __future__ import annotations

from tinymlaas.contract.base import Model, omittable


class Difference(Model):
    """A compiler setting, manifest field or file that differs between a module and its rebuild."""

    what: str
    before: str
    now: str


class RebuildReport(Model):
    """The output of `tinymlaas rebuild --json`; `before` and `now` are the archives' SHA-256.

    `repeated` has the job's steps that were done again before the build, such as ``quantised``.
    `not_repeated` has those whose result was taken as it is.
    """

    identical: bool
    before: str
    now: str
    differences: tuple[Difference, ...] = ()
    repeated: tuple[str, ...] = omittable(())
    not_repeated: tuple[str, ...] = omittable(())
