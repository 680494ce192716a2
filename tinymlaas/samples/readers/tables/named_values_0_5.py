"""Reads serial captures with lines such as ``aX:0.1,aY:0.2``, as version 0.5 did.

Only audits use this, to find that version's modules. `printed_rows` reads such lines otherwise.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence

from tinymlaas.samples.readers.tables.number_notation import is_number
from tinymlaas.samples.readers.tables.table_dialect import EMPTY
from tinymlaas.samples.readers.tables.table_text import HEAD_LINES

# A name and its value, as in aX:0.1 or aX=0.1.
_PAIR = re.compile(r"(?<![^\s,;|])([^\W\d][^:=,;|\t]{0,40})[:=][ \t]{0,9}([^\s,;|]+)")


def strip_value_names(lines: list[str]) -> tuple[list[str], tuple[str, ...]]:
    """Rewrite lines such as ``aX:0.1,aY:0.2``, for Arduino's Serial Plotter, as ``0.1,0.2``.

    Returns the lines and the names; or the same lines and no names if most have another form.
    """
    nonempty_lines = [line for line in lines if line.strip(EMPTY)]
    sampled_lines = nonempty_lines[:: max(len(nonempty_lines) // HEAD_LINES, 1)]
    if not any(":" in line or "=" in line for line in sampled_lines):
        return lines, ()
    sample = [_split_pairs(line) for line in sampled_lines]
    # A line's form is its names and its other text. One form must have most lines with numbers.
    forms = Counter((names, rest) for names, rest, values in sample if any(map(is_number, values)))
    if not forms or 2 * max(forms.values()) <= _count_numeric(sample):
        return lines, ()
    headings, usual_rest = forms.most_common(1)[0][0]
    rewritten = []
    for line in lines:
        names, rest, values = _split_pairs(line)
        if (names, rest) == (headings, usual_rest):
            rewritten.append(",".join(values))
        elif set(names).isdisjoint(headings):
            rewritten.append(line)
        else:  # its values may lack their names, so none must be read
            # Cells that are no numbers make the line count as damaged.
            rewritten.append(",".join("!" * len(names)))
    return rewritten, headings


def _count_numeric(lines: Sequence[tuple[tuple[str, ...], str, list[str]]]) -> int:
    """Count the lines that have a number, with a name or without; boot text may be the majority."""
    return sum(
        any(map(is_number, (*values, *re.split(f"[{EMPTY}]", rest)))) for _, rest, values in lines
    )


def _split_pairs(line: str) -> tuple[tuple[str, ...], str, list[str]]:
    """Return a line's names, the text outside its pairs, and its values."""
    # The pattern has two groups, so the parts repeat as text, name, value.
    parts = _PAIR.split(line) if ":" in line or "=" in line else [line]
    return tuple(map(str.strip, parts[1::3])), "".join(parts[::3]).strip(EMPTY), parts[2::3]
