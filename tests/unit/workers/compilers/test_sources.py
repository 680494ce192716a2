"""What makes stored work stale: what the sources do, not what they tell people."""

from __future__ import annotations

import pytest

from tinymlaas.module.source_digest import without_prose

SOURCE = b'''"""A file."""

import re

TEMPLATE = """
# include <stdio.h>
"""


def double(x):
    """Return twice `x`."""
    # It is that simple.
    return 2 * x
'''


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (b"A file.", b"Twice."),
        (b"Return twice `x`.", b"Return `x` plus `x`.\n\n    Raises nothing.\n    "),
        (b"# It is that simple.", b"# So simple\n    # is it."),
        (b"    # It is that simple.\n", b""),
    ],
)
def test_what_is_said_to_people_does_not_count(old: bytes, new: bytes) -> None:
    assert old in SOURCE
    assert without_prose(SOURCE.replace(old, new)) == without_prose(SOURCE)


@pytest.mark.parametrize(
    ("old", "new"),
    [(b"2 * x", b"3 * x"), (b"<stdio.h>", b"<math.h>"), (b"double", b"twice"), (b"TEM", b"tem")],
)
def test_all_else_counts(old: bytes, new: bytes) -> None:
    assert without_prose(SOURCE.replace(old, new)) != without_prose(SOURCE)
