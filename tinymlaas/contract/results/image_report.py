"""Defines the output of `tinymlaas image --json`."""

from __future__ import annotations

from tinymlaas.contract.base import omittable
from tinymlaas.contract.coded_model import CodedModel, Sentences


class ImageReport(CodedModel):
    """A module's signed image for over-the-air updates: its `file`, size and SHA-256 `digest`.

    It was run on the simulated `machine`, where an inference took `instructions` (None where they
    cannot be counted). `remarks` are notes for the user. `unsigned_digest` is that of the file with
    zeros for signature, version and task, which the provenance of a farm's module names. An image
    of weights has the `code_id` of the code that it belongs to, and with labelled samples a
    classifier's new weights have an `accuracy`.
    """

    DEFAULT_CODE = "module-note"

    file: str
    name: str
    version: int
    bytes: int
    digest: str
    unsigned_digest: str
    machine: str
    instructions: int | None
    remarks: Sentences = ()
    code_id: str | None = omittable(None)
    accuracy: float | None = omittable(None)
