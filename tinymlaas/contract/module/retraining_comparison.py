"""Defines how a retrained module did beside the former one, on the same recordings."""

from __future__ import annotations

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.codes import Code, Message


class FormerComparison(Model):
    """What `train --for`, `image --for` or `rollout start` has found of a new module."""

    # What both modules were run on, such as "200 samples".
    basis: str
    # The figures of both, in words.
    figures: str
    # Whether the new module is clearly worse.
    is_worse: bool = omittable(False)
    # Whether the user takes it even then.
    is_accepted: bool = omittable(False)
    # Whether the former module has, or may have, learnt from recordings that the test held out.
    may_favour_former: bool = omittable(False)

    def to_message(self) -> Message:
        """Return the comparison as a sentence, whose level says what follows from it."""
        if not self.is_worse:
            return Code.COMPARED_WITH_FORMER(basis=self.basis, figures=self.figures)
        if self.may_favour_former:
            return Code.MAYBE_WORSE_THAN_FORMER(basis=self.basis, figures=self.figures)
        if self.is_accepted:
            return Code.WORSE_ACCEPTED(basis=self.basis, figures=self.figures)
        return Code.WORSE_THAN_FORMER(basis=self.basis, figures=self.figures)
