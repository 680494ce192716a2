"""Reads ``.npy`` and ``.npz`` files of users, checking all declared sizes before it allocates.

An ``.npy`` file holds one array (numpy.lib.format, versions 1.0 to 3.0). An ``.npz`` is a ZIP file
(`zip_files`) of these, as written by ``numpy.savez`` and ``savez_compressed``. NumPy parses their
headers. Only the requested rows are read, and pickles never.
"""

from __future__ import annotations

import io
import struct
import warnings
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from math import prod
from typing import IO, Any

import numpy as np
from numpy.lib import format as npy

from tinymlaas.contract.errors import UsageError, one_line
from tinymlaas.data.user_files.excerpts import ExcerptReader
from tinymlaas.data.user_files.zip_files import BadZip, ZipLimits, open_zip, printable
from tinymlaas.models.arrays import Array

MAGIC = b"\x93NUMPY"
_SUFFIX = ".npy"
_VERSIONS = (b"\1\0", b"\2\0", b"\3\0")
_MAX_HEADER_BYTES = 4096

Source = IO[bytes] | ExcerptReader
LIMITS = ZipLimits()
_MAX_DIMENSIONS = 16
_MAX_DIMENSION_LENGTH = 10**15
_LOCAL_HEADER = 30  # bytes of a ZIP member before its name


class BadNpy(Exception):
    """A user's ``.npy`` data is not a valid numeric array. The one-line message says why."""


@dataclass(frozen=True)
class ArrayHeader:
    """Shape and type of an array."""

    shape: tuple[int, ...]
    dtype: np.dtype[Any]
    fortran: bool

    @property
    def bytes(self) -> int:
        """The size of the array's data in bytes."""
        return prod(self.shape) * self.dtype.itemsize


def read_npy_header(file: Source, size: int) -> ArrayHeader:
    """Return the header of the array in `file` of `size` bytes, leaving `file` at the first
    element.

    Raises:
        BadNpy: it is no array, or has more or fewer elements than declared.
    """
    start = file.read(len(MAGIC) + 2)
    if start[: len(MAGIC)] != MAGIC or start[len(MAGIC) :] not in _VERSIONS:
        raise BadNpy("is not in NumPy's format")
    # From version 2.0 on, the header's length takes four bytes instead of two.
    wide = start[len(MAGIC)] > 1
    prefix = file.read(4 if wide else 2)
    if len(prefix) < (4 if wide else 2):
        raise BadNpy("is truncated")
    length = int.from_bytes(prefix, "little")  # NumPy would read that many bytes before it checks
    if length > _MAX_HEADER_BYTES:
        raise BadNpy(f"has a header of {length} bytes; the limit for .npy is {_MAX_HEADER_BYTES}")
    head = _parse_header(prefix + file.read(length), wide=wide)
    available_bytes = size - len(start) - len(prefix) - length
    if head.bytes != available_bytes:
        raise BadNpy(f"of shape {head.shape} needs {head.bytes} bytes but has {available_bytes}")
    return head


def _parse_header(header: bytes, *, wide: bool) -> ArrayHeader:
    """Parse an ``.npy`` header with its length. Version 3.0 differs only in the names of fields."""
    parse: Any = npy.read_array_header_2_0 if wide else npy.read_array_header_1_0
    try:
        with warnings.catch_warnings(action="ignore"):  # about files of Python 2
            shape, is_fortran, dtype = parse(io.BytesIO(header))
    except Exception:  # a forged header can cause almost any exception
        raise BadNpy("has a header that numpy.savez does not write") from None
    if dtype.hasobject:
        raise BadNpy("holds pickled Python objects, which are not read")
    if dtype.fields or dtype.subdtype:
        raise BadNpy("holds records: save each of their fields as an array")
    if len(shape) > _MAX_DIMENSIONS:
        raise BadNpy(f"has {len(shape)} dimensions; the limit for an array is {_MAX_DIMENSIONS}")
    if not all(0 <= length < _MAX_DIMENSION_LENGTH for length in shape):
        raise BadNpy("has a shape that no array has")
    return ArrayHeader(tuple(map(int, shape)), dtype, is_fortran)


def read_rows(file: Source, head: ArrayHeader, rows: int | None = None) -> Array:
    """Return the first `rows` along the first dimension of the array at which `file` stands.

    Raises:
        BadNpy: the file ends too early, or the shape and type allow no array.
    """
    shape = head.shape
    # In Fortran order the first rows are spread over the whole array.
    if rows is not None and shape and rows < shape[0] and not head.fortran:
        shape = (rows, *shape[1:])
    byte_count = prod(shape) * head.dtype.itemsize
    reads_to_end = shape == head.shape
    # At the end, ask for one byte more, so that zipfile checks the CRC.
    content = file.read(byte_count + reads_to_end)
    if len(content) != byte_count:
        raise BadNpy(f"has {len(content)} bytes, not {byte_count} as its .npy header declares")
    try:
        array = np.frombuffer(content, head.dtype).reshape(
            shape, order="F" if head.fortran else "C"
        )
    except ValueError:  # elements of zero bytes, or too many of them for NumPy
        raise BadNpy(f"of shape {shape} and type {head.dtype.str!a} holds nothing") from None
    array = array if rows is None or not shape else array[:rows]
    return array.astype(head.dtype.newbyteorder("="), copy=False)


def read_rows_at(file: ExcerptReader, start: int, head: ArrayHeader, rows: Array) -> Array:
    """Return only the `rows` of an array in C order whose elements begin at byte `start`."""
    size = head.bytes // head.shape[0]
    content = b"".join(file.read_at_offsets([start + int(row) * size for row in rows], size))
    return read_rows(io.BytesIO(content), replace(head, shape=(len(rows), *head.shape[1:])))


class Npz:
    """A user's open ``.npz`` archive of NumPy arrays, which are read on demand."""

    def __init__(self, data: bytes | ExcerptReader, name: str, limits: ZipLimits = LIMITS) -> None:
        """Check the archive `data`; `name` is for error messages.

        Raises:
            UsageError: it is no ZIP file of arrays, or exceeds `limits`.
        """
        self._name = name
        self._archive = self._open_archive(data, limits)
        self._members = {
            info.filename.removesuffix(_SUFFIX): info for info in self._archive.infolist()
        }

    @property
    def names(self) -> tuple[str, ...]:
        """Names of the arrays, in the file's order."""
        return tuple(self._members)

    def head(self, name: str) -> ArrayHeader:
        """Return shape and type of the array `name`, which must exist.

        Raises:
            UsageError: it is damaged, or holds pickled objects.
        """
        with self._open_member(name) as (file, size):
            return read_npy_header(file, size)

    def get(self, name: str, rows: int | None = None) -> Array | None:
        """Return the array `name`, or its first `rows`; None if there is none.

        Raises:
            UsageError: it is damaged, or holds something other than numbers.
        """
        if name not in self._members:
            return None
        with self._open_member(name) as (file, size):
            return read_rows(file, read_npy_header(file, size), rows)

    def data_offset(self, name: str, archive: ExcerptReader) -> int | None:
        """Return where in the `archive` the elements of an array begin; None if it is compressed.

        Raises:
            UsageError: it is damaged.
        """
        info = self._members[name]
        head = self.head(name)
        if info.compress_type != zipfile.ZIP_STORED:
            return None
        archive.seek(info.header_offset + _LOCAL_HEADER - 4)  # the lengths of its name and extras
        start = info.header_offset + _LOCAL_HEADER + sum(struct.unpack("<HH", archive.read(4)))
        if start + info.file_size > archive.size:
            raise self._unreadable_error(f"array {printable(info.filename)} is truncated")
        # The elements are the end of the member, after the ``.npy`` header.
        return int(start + info.file_size - head.bytes)

    @contextmanager
    def _open_member(self, name: str) -> Iterator[tuple[IO[bytes], int]]:
        """Open one array of the ``.npz`` file; errors become a `UsageError` that names it."""
        info = self._members[name]
        subject = f"array {printable(info.filename)}"
        try:
            with self._archive.open(info) as file:
                yield file, info.file_size
        except BadNpy as error:
            raise self._unreadable_error(f"{subject} {error}") from None
        except Exception as error:  # all errors of zlib and zipfile come from the file
            raise self._unreadable_error(f"{subject}: {error or type(error).__name__}") from None

    def _open_archive(self, data: bytes | ExcerptReader, limits: ZipLimits) -> zipfile.ZipFile:
        try:
            archive = open_zip(data, limits)
        except BadZip as error:
            raise self._unreadable_error(str(error)) from None
        for info in archive.infolist():
            if not info.filename.endswith(_SUFFIX):
                raise UsageError(
                    f"{self._name}: its member {printable(info.filename)} is not an array written "
                    "by numpy.savez. Save the arrays again with numpy.savez"
                )
        return archive

    def _unreadable_error(self, reason: str) -> UsageError:
        return UsageError(
            f"{self._name}: cannot be read as .npz: {one_line(reason)[:300]}. Check the file, or "
            "save it again"
        )
