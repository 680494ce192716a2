"""Defines what is known of a module for a chip that does not round as the model's format says."""

from __future__ import annotations

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.digest import Sha256
from tinymlaas.contract.module.compression import Loss

EVALUATED = "evaluated"
"""The verdict on such a module if its loss was measured on the user's samples."""
UNDECIDED = "undecided"
"""The verdict on such a module if there were no samples to measure its loss on."""


class OwnArithmetic(Model):
    """Marks a module that is judged by its loss in the model's task, and is never `verified`.

    `reference` is the runtime that ran the model itself. The compiler has quantised the model with
    `calibration_samples` samples of the file whose SHA-256 is `calibration`. `loss` is against
    the reference, on other samples than these. It is None if there were none, and in an archive.
    """

    reference: str
    calibration: Sha256 | None = omittable(None)
    calibration_samples: int = omittable(0)
    loss: Loss | None = omittable(None)

    @property
    def verdict(self) -> str:
        """`EVALUATED` or `UNDECIDED`."""
        return UNDECIDED if self.loss is None else EVALUATED
