"""Defines the columns of a model's table that do not hold plain numbers."""

from __future__ import annotations

from pydantic import Field

from tinymlaas.contract.base import Model, omittable

MAX_CATEGORIES = 4096  # of one column
UNKNOWN_CATEGORY = -1


class InputColumn(Model):
    """The column at `place` in a model's input, which its table calls `name`.

    The input holds the place of a text among the `categories`, or NaN if it is missing. A model
    that `takes_unknown` ones gets -1 for any other text. A column without `categories` is one that
    the model drops: it keeps its place in the input, and its value does not matter.
    """

    place: int = Field(ge=0)
    name: str = omittable("")
    categories: tuple[str, ...] = omittable(())
    takes_unknown: bool = omittable(False)
