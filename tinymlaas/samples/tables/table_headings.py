"""Reads the headings of a table of samples from its beginning, for a module's record."""

from __future__ import annotations

from tinymlaas.contract.text import cut_between_characters, decode_text
from tinymlaas.samples import file_types
from tinymlaas.samples.tables.parsing import read_table
from tinymlaas.samples.tables.table_text import NotATable
from tinymlaas.user_files.excerpts import Excerpt, ExcerptReader

HEAD_BYTES = 1 << 18


def may_be_table(head: bytes) -> bool:
    """Return whether a file that begins with `head` is worth parsing for headings."""
    return file_types.identify(head) is None


def read_headings(head: bytes) -> tuple[str, ...]:
    """Return a table's column headings from its file's first bytes; () if it has fewer than two."""
    if len(head) == HEAD_BYTES:  # the last line is cut off
        text = decode_text(cut_between_characters(head), any_bytes=True)
        head = text[: text.rfind("\n") + 1].encode()
    try:
        headings = read_table(ExcerptReader(Excerpt.whole(head)), gaps=True, log=True).columns
    except NotATable:
        return ()
    return headings if len(headings) > 1 else ()
