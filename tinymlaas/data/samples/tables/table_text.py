"""Turns the bytes of a table into lines of text, in whatever encoding they were saved."""

from __future__ import annotations

import itertools
import re
import unicodedata

from tinymlaas.contract.text import ZEROS_CAUSE, cut_between_characters, decode_text, is_code_page
from tinymlaas.data.user_files.excerpts import ExcerptReader

MAX_TEXT_BYTES = 256 << 20
_BLOCK = 1 << 20
HEAD_LINES = 60  # lines from which separator and header are found
# A quoted cell that is still open at the end of its line.
_OPEN_QUOTE = re.compile(r'(?:^|[,;\t|] ?)"(?:[^"]|"")*$')
_MAX_CELL_LINES = 20
_CONTROL = re.compile(r"[\x00-\x08\x0e-\x1b\x7f]")
_COLOUR = re.compile(r"\x1b\[[0-9;]{0,12}m")
_NOISE_BYTE = re.compile(rb"[\x00-\x08\x0e-\x1a\x7f]")  # not the escape that begins a colour
_MIN_CLEAN_LINES = 20
CODE_PAGE_NOTE = 'labels were read as Windows-1252: if letters are wrong, save it as "CSV UTF-8"'
NOISE = "\ufffd"
"""Replaces a control character in a log."""


class NotATable(Exception):
    """The text holds no table of numbers; says why, on one line."""


class NotText(NotATable):
    """A samples file that was tried as a CSV table turned out to be binary."""


class NoNumbers(NotATable):
    """The text has no row of numbers at all: it is empty, a header alone, or prose."""


class UnclearNumber(NotATable):
    """A number such as 1,250 is ambiguous, and no other number in the table settles it."""


def read_text(file: ExcerptReader, lines: int | None, *, log: bool = False) -> tuple[str, bool]:
    """Decode a text file in any usual encoding, and normalise its line ends and characters.

    Also returns whether it had to be read as Windows-1252.
    With `lines`, reading may stop once it has that many. A `log` may have a terminal's colours,
    and noise from a serial line.

    Raises:
        NotATable: the file is binary or too large.
    """
    parts: list[bytes] = []
    byte_count = 0
    line_ends = 0
    at_end = False
    while not at_end and (lines is None or line_ends < lines):
        if byte_count >= MAX_TEXT_BYTES or (lines is None and file.size > MAX_TEXT_BYTES):
            raise NotATable(
                f"it is text of more than {MAX_TEXT_BYTES >> 20} MiB: save the numbers as .npz"
            )
        # Larger steps each time: each missing part of an excerpt costs a call.
        part = file.read(max(_BLOCK, byte_count) if lines is not None else MAX_TEXT_BYTES)
        parts.append(part)
        byte_count += len(part)
        line_ends += max(part.count(b"\n"), part.count(b"\r"))
        at_end = file.tell() >= file.size
    data = b"".join(parts)
    if not at_end:
        data = cut_between_characters(data)
    if log:
        data = _cut_noise_bytes(data)
    text = decode_text(data, any_bytes=True)
    is_guessed = is_code_page(data, text)
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    may_have_noise = not log or _CONTROL.search(text)
    if log and may_have_noise:
        text = _replace_noise(text)
    if may_have_noise and (control := _CONTROL.search(text[:_BLOCK])):
        if control[0] == "\0" and control.start() < 2:
            raise NotText(f"{ZEROS_CAUSE}: save it as UTF-8")
        line = text.count("\n", 0, control.start()) + 1
        raise NotText(
            f"line {line} has the control character {control[0]!a}: save it as plain text"
        )
    if not text.isascii():  # full-width digits, special spaces, typographic minus signs
        text = _to_plain_characters(text)
    return (text if at_end else text[: text.rfind("\n") + 1]), is_guessed


def normalise_cell(text: str) -> str:
    """Return `text` as it would be read from a cell: on one line, NFKC-normalised and stripped."""
    return _to_plain_characters(" ".join(text.splitlines())).strip()


def _to_plain_characters(text: str) -> str:
    return unicodedata.normalize("NFKC", text).replace("\u2212", "-")


def _cut_noise_bytes(data: bytes) -> bytes:
    """Cut what is no UTF-8 from lines with control bytes, so that the other lines still are."""
    # In UTF-16, a quarter or more of the bytes are zeros, and no noise.
    if data.isascii() or not _NOISE_BYTE.search(data) or 4 * data.count(0) > len(data):
        return data
    return b"".join(
        line.decode(errors="ignore").encode() if _NOISE_BYTE.search(line) else line
        for line in data.splitlines(keepends=True)
    )


def _replace_noise(text: str) -> str:
    """Replace control characters, unless so many lines have them that the file is binary.

    A terminal's colour codes are removed first. Text has at least four clean lines per noisy one.
    """
    text = _COLOUR.sub("", text)
    lines = text[:_BLOCK].split("\n")
    clean = sum(bool(line) and not _CONTROL.search(line) for line in lines)
    noisy = sum(map(bool, lines)) - clean
    return _CONTROL.sub(NOISE, text) if clean >= max(_MIN_CLEAN_LINES, 4 * noisy) else text


def split_lines(text: str) -> list[str]:
    """Return the lines, without the fence of a Markdown block.

    A quoted cell that spans lines is joined into its first one, and leaves the others empty.
    """
    lines = text.split("\n")
    if '"' not in text and "```" not in text:
        return lines
    for index, line in enumerate(lines):
        if line.startswith("```"):
            lines[index] = ""
        elif line.count('"') % 2 and _OPEN_QUOTE.search(line):
            # The cell ends in the next line with an odd count of quotes, just before `end`.
            following = enumerate(lines[index + 1 : index + _MAX_CELL_LINES], index + 2)
            end = next(
                (after for after, later_line in following if later_line.count('"') % 2), index + 1
            )
            lines[index:end] = [" ".join(lines[index:end]), *[""] * (end - index - 1)]
    return lines


def strip_final_semicolons(lines: list[str]) -> list[str]:
    """Remove the semicolon that some loggers put at the end of each line, as in ``1,2,3;``."""
    head = [*itertools.islice(filter(None, map(str.strip, lines)), HEAD_LINES)]
    ended = sum(x.find(";") == len(x) - 1 and x.count(",") > 1 for x in head)
    return [line.rstrip().removesuffix(";") for line in lines] if 2 * ended > len(head) else lines
