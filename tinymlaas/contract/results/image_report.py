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

    # The image's path.
    file: str
    name: str
    # The image's version; a device takes only a higher one than it has run.
    version: int
    # The size of the file.
    bytes: int
    # The SHA-256 of the file.
    digest: str
    # Its SHA-256 with zeros for signature, version and task.
    unsigned_digest: str
    # The simulated machine that has run it.
    machine: str
    # The instructions of one inference; None if they cannot be counted.
    instructions: int | None
    # Lines for the user.
    remarks: Sentences = ()
    # For an image of weights: the code that it belongs to.
    code_id: str | None = omittable(None)
    # The accuracy of new weights on labelled samples, as a share.
    accuracy: float | None = omittable(None)
