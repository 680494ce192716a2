"""Passes only the needed parts of a large file into the sandbox.

The caller starts with an `Excerpt` that has both ends of the file, or all of a small file. If the
reader in the sandbox needs other bytes, it reports their range, and is called again with them.
Outside the sandbox, the file is only copied, never parsed.
"""

from __future__ import annotations

import hashlib
import io
import os
import stat
from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Protocol, TypeVar

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import CompilerCrashed, UsageError
from tinymlaas.contract.prepared import Prepared
from tinymlaas.contract.text import path_text
from tinymlaas.system.inputs import read_at_most

if TYPE_CHECKING:
    from tinymlaas.contract.job.training import Training

_T = TypeVar("_T")

_MAX_WHOLE_BYTES = 8 << 20  # smaller files are passed as a whole
# The first excerpt has this much of each end of a larger file: headers, and a ZIP file's directory.
_END_BYTES = 128 << 10
_MAX_BYTES = 1 << 30  # bytes of a file that are passed together
# The most further ranges that are added to an excerpt before the reader is called again.
_MAX_RANGES = 2000


@dataclass(frozen=True)
class MissingRange:
    """Bytes of the file that a reader needs but does not have.

    `others` are the starts of more ranges of the same size, which are needed too.
    """

    start: int
    size: int
    others: tuple[int, ...] = ()


@dataclass(frozen=True)
class Excerpt:
    """Some pieces of a file of `size` bytes, each with its offset; sorted and without overlaps."""

    size: int
    pieces: tuple[tuple[int, bytes], ...]

    @property
    def held(self) -> int:
        """The number of bytes of the file that this excerpt contains."""
        return sum(len(piece) for _, piece in self.pieces)

    @staticmethod
    def whole(data: bytes) -> Excerpt:
        """Return an excerpt that contains the whole file `data`."""
        return Excerpt(len(data), ((0, data),))


class _GapInExcerpt(Exception):
    """The reader reached a gap in the excerpt; `ExcerptReader.lack` says which."""


class ExcerptReader(io.RawIOBase):
    """Reads an excerpt like an open file. `lack` is set when a missing part was needed."""

    def __init__(self, excerpt: Excerpt) -> None:
        """Open a file excerpt for reading, at the file's first byte."""
        self._excerpt = excerpt
        self._at = 0
        self.lack: MissingRange | None = None

    def count(self, pattern: bytes) -> int:
        """Return how often `pattern` occurs in the parts of the file that the excerpt holds."""
        return sum(piece.count(pattern) for _, piece in self._excerpt.pieces)

    @property
    def size(self) -> int:
        """The size in bytes of the whole file, and not only of the excerpt."""
        return self._excerpt.size

    def readable(self) -> bool:
        """Return True, since a file excerpt can always be read."""
        return True

    def seekable(self) -> bool:
        """Return True, since a file excerpt supports random access."""
        return True

    def tell(self) -> int:
        """Return the current byte offset in the file."""
        return self._at

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        """Move to a position, as in any file."""
        start = {os.SEEK_SET: 0, os.SEEK_CUR: self._at, os.SEEK_END: self.size}[whence]
        if start + offset < 0:
            raise OSError("cannot seek to a position before the start of the file")
        self._at = start + offset
        return self._at

    def read(self, size: int | None = -1) -> bytes:
        """Return the next `size` bytes, fewer only at the file's end."""
        end = self.size if size is None or size < 0 else min(self._at + size, self.size)
        if end <= self._at:
            return b""
        (content,) = self.read_at_offsets([self._at], end - self._at)
        self._at = end
        return bytes(content)

    def read_at_offsets(self, starts: Sequence[int], size: int) -> list[memoryview]:
        """Read `size` bytes at each file offset in `starts`; request all missing ranges at once."""
        pieces = self._excerpt.pieces
        views = []
        missing = []
        for start in starts:
            # Only the last piece that begins at or before `start` can hold the range.
            offset, piece = pieces[
                bisect_right(pieces, start, key=lambda candidate: candidate[0]) - 1
            ]
            if offset <= start and start + size <= offset + len(piece):
                views.append(memoryview(piece)[start - offset : start - offset + size])
            else:
                missing.append(start)
        if missing:
            self.lack = MissingRange(missing[0], size, tuple(missing[1:]))
            raise _GapInExcerpt
        return views


class ExcerptResult(Protocol):
    """The result of a function that reads an excerpt."""

    @property
    def lack(self) -> MissingRange | None:
        """The byte range of the file that must be supplied before the read is tried again."""


_A = TypeVar("_A", bound=ExcerptResult)


def try_read(excerpt: Excerpt, work: Callable[[ExcerptReader], _T]) -> _T | MissingRange:
    """Run the reader `work` on a file excerpt; return its result, or the range it lacked."""
    file = ExcerptReader(excerpt)
    try:
        outcome = work(file)
    except Exception:  # a library may have raised an error of its own about the missing part
        if file.lack is None:
            raise
        return file.lack
    return outcome if file.lack is None else file.lack


@dataclass(frozen=True)
class UserFile:
    """A user's file, which is read in parts as needed.

    Attributes:
        digest: The SHA-256 of the whole file.
        data: The content; None if the file stays on disk.
        changed: The modification time of a file on disk, in nanoseconds, to notice a later change.
        prepared: Facts about the file's origin, such as the model that it was converted from.
        training: The settings of a training, if the file holds recordings to train on.
        index: The table that describes those recordings, unless the job's option does.
    """

    name: str
    size: int
    digest: str
    data: bytes | None = None
    path: Path | None = None
    changed: int = 0
    prepared: Prepared | None = None
    training: Training | None = None
    index: UserFile | None = None

    def __post_init__(self) -> None:
        # The name goes into messages and digests, where bytes that are not UTF-8 cannot.
        object.__setattr__(self, "name", path_text(self.name))

    @staticmethod
    def of(data: bytes, name: str) -> UserFile:
        """Wrap the bytes `data` as a user's file called `name`."""
        return UserFile(name, len(data), sha256(data), data)

    @staticmethod
    def at(path: Path, what: str, limit: int) -> UserFile:
        """Return the file or pipe at `path`, of at most `limit` bytes; `what` names it in errors.

        Raises:
            UsageError: it does not exist, cannot be read, or is larger.
        """
        try:
            with path.open("rb") as file:
                status = os.fstat(file.fileno())
                is_regular_file = stat.S_ISREG(status.st_mode)
                if is_regular_file and _MAX_WHOLE_BYTES < status.st_size <= limit:
                    digest = hashlib.file_digest(file, "sha256").hexdigest()
                    size = status.st_size
                    changed = status.st_mtime_ns
                    return UserFile(path.name, size, digest, path=path, changed=changed)
                too_large = is_regular_file and status.st_size > limit
                data = b"" if too_large else read_at_most(file, min(limit, _MAX_BYTES) + 1)
        except FileNotFoundError:
            raise UsageError(f"there is no file {path}. Check the path") from None
        except OSError as error:
            raise UsageError(
                f"cannot read the {what} {path}: {error.strerror or error}. Check the path and its "
                "permissions"
            ) from None
        if too_large or len(data) > limit:
            raise UsageError(
                f"the {what} {path} is larger than {limit:,} bytes. Give a smaller one"
            )
        if len(data) > _MAX_BYTES:
            raise UsageError(
                f"the {what} {path} is a pipe with more than {_MAX_BYTES >> 20:,} MiB, which would "
                "have to be kept in memory: save it as a file"
            )
        return UserFile.of(data, path.name)

    def read(self, call: Callable[[Excerpt], _A]) -> tuple[_A, Excerpt]:
        """Call a reader with more and more of the file until nothing is missing.

        Returns its result and the excerpt that was enough.

        Raises:
            UsageError: the file can no longer be read, or more of it is needed than may be passed.
            CompilerCrashed: the reader asks for bytes that it has.
        """
        excerpt = self._initial_excerpt()
        while (lack := (answer := call(excerpt)).lack) is not None:
            held_bytes = excerpt.held
            for start in (lack.start, *lack.others[:_MAX_RANGES]):
                excerpt = self._grow(excerpt, MissingRange(start, lack.size))
            if excerpt.held <= held_bytes:
                raise CompilerCrashed(
                    f"tinymlaas cannot finish reading {self.name}: its reader repeatedly asks for "
                    "the same part of the file"
                )
        return answer, excerpt

    def head(self, size: int) -> bytes:
        """Return the first `size` bytes of the file, or all of a shorter one."""
        if self.data is not None:
            return self.data[:size]
        return self._read_range(MissingRange(0, min(size, self.size)))

    def whole(self) -> Excerpt:
        """Return an excerpt with the entire file, for a reader that needs every sample."""
        excerpt = self._initial_excerpt()
        return excerpt if self.data is not None else self._grow(excerpt, MissingRange(0, self.size))

    def _initial_excerpt(self) -> Excerpt:
        if self.data is not None:
            return Excerpt.whole(self.data)
        ends = (MissingRange(0, _END_BYTES), MissingRange(self.size - _END_BYTES, _END_BYTES))
        return Excerpt(self.size, tuple((end.start, self._read_range(end)) for end in ends))

    def _grow(self, excerpt: Excerpt, lack: MissingRange) -> Excerpt:
        """Add the missing byte range to a file excerpt, merging it with adjacent pieces."""
        start, end = max(lack.start, 0), min(lack.start + lack.size, self.size)
        apart: list[tuple[int, bytes]] = []
        joined: list[tuple[int, bytes]] = []
        for piece in excerpt.pieces:
            is_adjacent = piece[0] <= end and start <= piece[0] + len(piece[1])
            (joined if is_adjacent else apart).append(piece)
        if self.data is not None or end <= start or excerpt.held + end - start > _MAX_BYTES:
            raise UsageError(
                f"{self.name}: more than {_MAX_BYTES >> 20:,} MiB of it would have to be read at "
                "once. Split it into smaller files"
            )
        # Join the pieces that touch the range, reading the gaps between them from the file.
        parts = []
        position = start
        for offset, data in joined:
            if offset > position:
                parts.append(self._read_range(MissingRange(position, offset - position)))
            elif offset < start:
                start = offset
            parts.append(data)
            position = max(position, offset + len(data))
        if position < end:
            parts.append(self._read_range(MissingRange(position, end - position)))
        return Excerpt(self.size, tuple(sorted([*apart, (start, b"".join(parts))])))

    def _read_range(self, part: MissingRange) -> bytes:
        assert self.path is not None  # noqa: S101 - for the type checker
        try:
            with self.path.open("rb") as file:
                is_unchanged = os.fstat(file.fileno()).st_mtime_ns == self.changed
                file.seek(part.start)
                data = file.read(part.size)
        except OSError as error:
            raise UsageError(
                f"cannot read {self.path}: {error.strerror or error}. Check the path and its "
                "permissions"
            ) from None
        if not is_unchanged or len(data) != part.size:
            raise UsageError(f"{self.path} was changed while it was read: try again")
        return data
