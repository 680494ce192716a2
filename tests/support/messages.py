"""Finds a message by its code in text that has no codes, such as a terminal's or a page's."""

from __future__ import annotations

from string import Formatter

from tinymlaas.contract.codes import Code


def shows(text: str, code: Code) -> bool:
    """Return whether `text` has the longest fixed part of the code's sentence, in any lines."""
    fixed_parts = (literal for literal, *_ in Formatter().parse(code.value))
    return " ".join(max(fixed_parts, key=len).split()) in " ".join(text.split())
