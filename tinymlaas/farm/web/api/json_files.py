"""Takes the large files out of a JSON body while it arrives, so that they are never in memory.

Clients that are generated from the OpenAPI document send JSON, with files in base64.
"""

from __future__ import annotations

import base64
import contextlib
import json
import re
import secrets
import tempfile
from collections.abc import Callable
from typing import BinaryIO

from tinymlaas.contract.errors import UsageError

NOT_BASE64 = "a file's content must be base64"
_MIN_FILE_CHARS = 64 << 10
_CONTENT = re.compile(rb'"content"\s{0,80}:\s{0,80}"')
_MAX_CONTENT_CHARS = 200  # of a match
_MAX_ESCAPE_CHARS = len(r"\u002B")
# A table for `str.translate` that deletes white space, of which U+3000 is the last character.
_WHITESPACE = dict.fromkeys(code for code in range(0x3001) if chr(code).isspace())


def decode_base64(text: str) -> bytes:
    """Decode base64, also with the line breaks that the command `base64` writes.

    Raises:
        ValueError: it is malformed.
    """
    try:
        return base64.b64decode(text.translate(_WHITESPACE), validate=True)
    except ValueError:
        raise ValueError(NOT_BASE64) from None


class JsonFiles:
    """Splits a JSON body in UTF-8 into its large `files` and the remaining `text`.

    A long base64 string under the key ``content`` is decoded into a temporary file. In `text`, the
    string is replaced by that file's key in `files`. Closing `opened` deletes the files.
    """

    def __init__(self, opened: contextlib.AsyncExitStack, keep_bytes: int) -> None:
        """Start with an empty body. A body of up to `keep_bytes` is not split."""
        self.text = bytearray()
        self.files: dict[str, BinaryIO] = {}
        self._opened = opened
        self._keep_bytes = keep_bytes
        self._searched = 0  # the offset in `text` from which to look for the next file
        self._decoder: _Decoder | None = None

    def add(self, piece: bytes) -> None:
        """Take the next piece of the body; decode large base64 files to disk, and keep the rest.

        Raises:
            UsageError: a file is not base64.
            OSError: it cannot be written.
        """
        while piece:
            if self._decoder is None:
                self.text += piece
                splits = self.files or len(self.text) > self._keep_bytes
                piece = self._begin_next_file() if splits else b""
                continue
            content, quote, rest = piece.partition(b'"')  # base64 has none
            self._decoder.add(content, is_last=bool(quote))
            piece = quote + rest
            if quote:
                self._decoder = None

    def _begin_next_file(self) -> bytes:
        """Start decoding the next large base64 string in `text`, if there is one.

        The string is replaced by its file's key. Returns the bytes that were cut off `text`.
        """
        while match := _CONTENT.search(self.text, self._searched):
            start = match.end()
            if self.text.find(b'"', start, start + _MIN_FILE_CHARS) >= 0:
                self._searched = start
                continue
            if len(self.text) < start + _MIN_FILE_CHARS:  # its end has yet to arrive
                self._searched = match.start()
                return b""
            key = secrets.token_hex(16)
            rest = bytes(self.text[start:])
            file = self.files[key] = self._opened.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
            self._decoder = _Decoder(file.write)
            self.text[start:] = key.encode()
            self._searched = len(self.text)
            return rest
        self._searched = max(self._searched, len(self.text) - _MAX_CONTENT_CHARS)
        return b""


class _Decoder:
    """Decodes the inside of a JSON string with base64 in pieces, which may end anywhere."""

    def __init__(self, write: Callable[[bytes], object]) -> None:
        self._write = write
        # Held back for the next piece: an escape that may be cut short, and undecoded base64.
        self._escape = b""
        self._digits = ""

    def add(self, piece: bytes, *, is_last: bool) -> None:
        piece = self._escape + piece
        self._escape = b""
        if not is_last and (cut := piece.rfind(b"\\", -_MAX_ESCAPE_CHARS)) >= 0:
            piece, self._escape = piece[:cut], piece[cut:]
        try:
            text = json.loads(f'"{piece.decode("ascii")}"')
            digits = self._digits + text.translate(_WHITESPACE)
            # Decode whole groups of four digits. The last is held back: only it may have padding.
            decodable_chars = len(digits) if is_last else max(len(digits) - 1, 0) // 4 * 4
            if not is_last and "=" in digits[:decodable_chars]:
                raise ValueError
            self._write(decode_base64(digits[:decodable_chars]))
        except ValueError:
            raise UsageError(NOT_BASE64) from None
        self._digits = digits[decodable_chars:]
