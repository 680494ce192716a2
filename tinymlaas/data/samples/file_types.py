"""Declares each format of samples once: its suffixes, and the first bytes that identify it.

Suffixes select the files of a folder. The first bytes decide how a file is opened; text has none.
To read a new format, declare it here, and give it an opener in `formats.file_formats`.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cached_property
from pathlib import PurePath
from typing import Protocol

SIGNATURE_BYTES = 64
_ID3_HEADER_BYTES = 10


@dataclass(frozen=True)
class FileType:
    """A format of samples.

    Attributes:
        name: What messages call such a file.
        suffixes: In lower case.
        signature: A regular expression for the file's first bytes.
        advice: For a format that is not read, how to convert the file ``{}``.
    """

    name: str
    suffixes: tuple[str, ...] = ()
    signature: bytes = b""
    advice: str = ""

    def has_suffix(self, path: PurePath | str) -> bool:
        """Return whether `path` is named like a file of this format."""
        return str(path).lower().endswith(self.suffixes)

    def matches(self, start: bytes) -> bool:
        """Return whether a file that begins with `start` has this format."""
        return bool(self.signature and self._pattern.match(start[:SIGNATURE_BYTES]))

    @cached_property
    def _pattern(self) -> re.Pattern[bytes]:
        return re.compile(self.signature, re.DOTALL)


def _advise_saving(array: str) -> str:
    return f'np.savez("samples.npz", x={array}, labels=…) writes a file that can be read'


NPZ = FileType("NumPy's arrays", (".npz",), rb"PK\x03\x04|PK\x05\x06")
NPY = FileType("a NumPy array", (".npy",), rb"\x93NUMPY")
WAV = FileType("a WAV file", (".wav",), rb"(RIFF|RF64)....WAVE")
COMPRESSED_SUFFIXES = (".flac", ".ogg", ".oga", ".opus")
SOUND = FileType(
    "a WAV, FLAC or Ogg file",
    WAV.suffixes + COMPRESSED_SUFFIXES,
    WAV.signature + rb"|fLaC|OggS",
)
PICTURE = FileType(
    "a picture", (".png", ".jpg", ".jpeg", ".jpe", ".jfif"), rb"\x89PNG|\xff\xd8\xff"
)
TABLE = FileType("a table", (".csv", ".tsv"))
TEXT = FileType("text, which may be a table", (".txt",))
OTHER_TEXT = FileType("text that is as often no table", (".dat", ".data", ".log"))
CBOR = FileType("a sample of Edge Impulse", (".cbor",))
JSON = FileType("JSON, which may be a sample of Edge Impulse", (".json",))
OTHER_PICTURE = FileType(
    "a picture, but neither PNG nor JPEG",
    (".bmp", ".gif", ".tif", ".tiff", ".webp", ".heic", ".avif", ".ppm", ".pgm"),
)
OTHER_AUDIO = FileType(
    "a recording, but not WAV, FLAC or Ogg",
    (".m4a", ".mp3", ".aac", ".aiff", ".webm", ".3gp"),
    rb"ID3[\x03\x04]|....ftyp(M4A|mp4|3gp|isom)",
    _advise_saving('librosa.load("{}", sr=None)[0]'),
)
WORKBOOK = FileType(
    "an Excel workbook",
    (".xlsx", ".xls"),
    rb"PK\x03\x04.*\[Content_Types]\.xml",
    "save its sheet as CSV",
)
ZIP = FileType("a ZIP file", (".zip",))
ARRAY_SUFFIXES = NPY.suffixes + NPZ.suffixes
# The first match counts, so the special ZIP files come before NumPy's.
_BINARY = (
    WORKBOOK,
    FileType(
        "a PyTorch file",
        signature=rb"PK\x03\x04.*data\.pkl",
        advice='np.savez("samples.npz", x=torch.load("{}").numpy())',
    ),
    NPZ,
    NPY,
    SOUND,
    PICTURE,
    OTHER_AUDIO,
    FileType("HDF5", (), rb"\x89HDF", _advise_saving('h5py.File("{}")["…"][:]')),
    FileType("a MATLAB file", (), b"MATLAB 5", _advise_saving('scipy.io.loadmat("{}")["…"]')),
    FileType("Parquet", (), b"PAR1", _advise_saving('pandas.read_parquet("{}").to_numpy()')),
    FileType(
        "a pickle, which is not read",
        signature=rb"\x80[\x02-\x05]",
        advice=_advise_saving('numpy.load("{}", allow_pickle=True)'),
    ),
    FileType(
        "gzip-compressed",
        signature=rb"\x1f\x8b",
        advice=_advise_saving('numpy.loadtxt("{}", delimiter=",")'),
    ),
)


class SeekableFile(Protocol):
    """An open file, or an excerpt of one."""

    def read(self, size: int, /) -> bytes:
        """Return the next `size` bytes, fewer only at the file's end."""

    def seek(self, offset: int, /) -> int:
        """Move to a position."""


def read_start(file: SeekableFile) -> bytes:
    """Return the bytes that identify a `file`, and go back to its beginning.

    Music players put an ID3 tag before FLAC as before MP3, so FLAC is also looked for behind it.
    """
    file.seek(0)
    start = file.read(SIGNATURE_BYTES)
    if start.startswith(b"ID3"):
        # The tag's header ends with the size of the rest, in four bytes of seven bits each.
        size = sum(byte << shift for byte, shift in zip(start[6:], (21, 14, 7, 0), strict=False))
        file.seek(_ID3_HEADER_BYTES + size)
        behind_tag = file.read(SIGNATURE_BYTES)
        start = behind_tag if behind_tag.startswith(b"fLaC") else start
    file.seek(0)
    return start


def identify(start: bytes) -> FileType | None:
    """Return the binary format of a file that begins with `start`; None if it may be a table."""
    return next((file_type for file_type in _BINARY if file_type.matches(start)), None)


def list_suffixes(*types: FileType) -> tuple[str, ...]:
    """Return the suffixes of all these `types`."""
    return tuple(suffix for file_type in types for suffix in file_type.suffixes)


# A file with such a suffix is a data set, and no model.
DATA_SUFFIXES = ARRAY_SUFFIXES + list_suffixes(TABLE, TEXT, OTHER_TEXT, SOUND)
# These include recordings that must be converted first: reading them as a data set says how.
SAMPLE_SUFFIXES = DATA_SUFFIXES + list_suffixes(PICTURE, CBOR, OTHER_AUDIO)
