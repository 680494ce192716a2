"""Defines the columns of a model's table that do not hold plain numbers."""

from __future__ import annotations

from pydantic import Field

from tinymlaas.contract.base import Model, omittable

MAX_CATEGORIES = 4096  # of one column
UNKNOWN_CATEGORY = -1


class InputColumn(Model):
    """A table column that holds text categories, or that the model ignores.

    - `place`: its index in the model's input.
    - `name`: its heading.
    - `categories`: its texts. The input is a text's index here, or NaN if the text is missing.
      Without categories, the model ignores the value.
    - `takes_unknown`: any other text is passed as -1.
    """

    place: int = Field(ge=0)
    name: str = omittable("")
    categories: tuple[str, ...] = omittable(())
    takes_unknown: bool = omittable(False)
