"""Recognises files that are neither ONNX nor TFLite, and says what to do with them."""

from __future__ import annotations

_HDF5 = b"\x89HDF\r\n\x1a\n"
_PREFIXES: tuple[tuple[bytes, str], ...] = (
    (_HDF5, "an HDF5 file"),
    (b"\x89PNG", "a PNG image"),
    (b"\xff\xd8\xff", "a JPEG image"),
    (b"GIF8", "a GIF image"),
    (b"BM", "a BMP image"),
    (b"%PDF", "a PDF document"),
    (b"\x1f\x8b", "a gzip archive: unpack it first"),
    (b"BZh", "a bzip2 archive: unpack it first"),
    (b"\xfd7zXZ", "an xz archive: unpack it first"),
    (b"\x28\xb5\x2f\xfd", "a zstd archive: unpack it first"),
    (b"\x7fELF", "an ELF program or object"),
    (b"MZ", "a Windows program"),
    (b"\x93NUMPY", "a NumPy array"),
    (b"\x80\x02", "a Python pickle (PyTorch?): export it to ONNX"),
    (b"\x80\x03", "a Python pickle (PyTorch?): export it to ONNX"),
    (b"\x80\x04", "a Python pickle (PyTorch?): export it to ONNX"),
    (b"\x80\x05", "a Python pickle (PyTorch?): export it to ONNX"),
    (b"GGUF", "a GGUF language model"),
    (b"RIFF", "a WAV, AVI or WebP file"),
    (b"version https://git-lfs", "a Git LFS pointer: fetch the file itself with `git lfs pull`"),
    (b"<!DOCTYPE", "a web page (a failed download?)"),
    (b"<html", "a web page (a failed download?)"),
    (b"#!", "a script"),
)
_ZIP = b"PK\x03\x04"
# Members of archives of these kinds; their names appear in the file uncompressed.
_ARCHIVES: tuple[tuple[bytes, str], ...] = (
    (b"data.pkl", "a PyTorch model: export it with torch.onnx.export"),
)
_OF_TENSORFLOW = (b"model.weights.h5", b"saved_model.pb")
_TAR_MAGIC_AT = 257
_TEXT_BYTES = frozenset(range(32, 127)) | {9, 10, 13}
_TEXT_PROBE = 256


def of_tensorflow(data: bytes) -> bool:
    """Return whether `data` looks like a model of Keras or a packed SavedModel."""
    packed = data.startswith(_ZIP) and any(member in data for member in _OF_TENSORFLOW)
    return packed or data.startswith(_HDF5)


def lookalike(data: bytes) -> str | None:
    """Return the kind of file that `data` looks like ("a PNG image"); None if it is unknown."""
    for prefix, what in _PREFIXES:
        if data.startswith(prefix):
            return what
    if data.startswith(_ZIP):
        known = (what for member, what in _ARCHIVES if member in data)
        return next(known, "a ZIP archive (PyTorch or Keras?): export it to ONNX or TFLite")
    if data[_TAR_MAGIC_AT : _TAR_MAGIC_AT + 5] == b"ustar":
        return "a tar archive: unpack it first"
    if data[:_TEXT_PROBE].strip().startswith((b"{", b"[")):
        return "a JSON text"
    if len(data) >= 8 and set(data[:_TEXT_PROBE]) <= _TEXT_BYTES:
        return "a text file"
    return None
