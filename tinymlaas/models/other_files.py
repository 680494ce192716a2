"""Recognises files that are neither ONNX nor TFLite, and says what to do with them."""

from __future__ import annotations

import re

from tinymlaas.contract.text import cut_between_characters, decode_text
from tinymlaas.models import classical_libraries

_HDF5 = b"\x89HDF\r\n\x1a\n"
_SAVE_PROGRAM = "torch.export.save(torch.export.export(model.eval(), (example,)), 'model.pt2')"
_ONLY_WEIGHTS = (
    f"which holds weights but no network: load them into the model, then save it with "
    f"{_SAVE_PROGRAM} and use that file"
)
_STATE_DICT = f"a PyTorch state dict or checkpoint, {_ONLY_WEIGHTS}"
_PICKLED_MODULE = (
    f"a pickled PyTorch module, which needs its source code: load it, then {_SAVE_PROGRAM}"
)
_MODULE_MARK = b"_forward_hooks"  # an attribute of every nn.Module
# Before PyTorch 1.6, torch.save wrote no ZIP file, but began with this pickled magic number.
_OLD_TORCH_SAVE = b"\x80\x02\x8a\x0a\x6c\xfc\x9c\x46\xf9\x20\x6a\xa8\x50\x19"
GIVE_MODEL = "give the binary .onnx or .tflite file that your training framework exports"
_PICKLE = "a Python pickle of no known library: export the model to ONNX"
_ZLIB = "zlib-compressed data, such as a joblib file that holds no model"
_GIVE_SAMPLES = f"{GIVE_MODEL}, and your samples as --data"
# Files from which no model can be had.
_UNRELATED_FILES: tuple[tuple[bytes, str], ...] = (
    (_HDF5, "an HDF5 file"),
    (b"\x89PNG", "a PNG image"),
    (b"\xff\xd8\xff", "a JPEG image"),
    (b"GIF8", "a GIF image"),
    (b"BM", "a BMP image"),
    (b"%PDF", "a PDF document"),
    *((bytes((0x78, level)), _ZLIB) for level in (0x01, 0x5E, 0x9C, 0xDA)),
    (b"\x7fELF", "an ELF program or object"),
    (b"MZ", "a Windows program"),
    (b"UF2\nWQ]\x9e", "firmware in the UF2 format"),
    (b"GGUF", "a GGUF language model"),
    (b"RIFF", "a WAV, AVI or WebP file"),
    (b"RF64", "a WAV file"),
    (b"fLaC", "a FLAC file"),
    (b"OggS", "an Ogg file"),
    (b"<!DOCTYPE", "a web page (a failed download?)"),
    (b"<html", "a web page (a failed download?)"),
    (b"#!", "a script"),
    (b"PK\x05\x06", "an empty ZIP archive"),
)
_PREFIXES: tuple[tuple[bytes, str], ...] = (
    *((prefix, f"{kind}: {GIVE_MODEL}") for prefix, kind in _UNRELATED_FILES),
    (b"\x1f\x8b", "a gzip archive: unpack it first"),
    (b"BZh", "a bzip2 archive: unpack it first"),
    (b"\xfd7zXZ", "an xz archive: unpack it first"),
    (b"\x28\xb5\x2f\xfd", "a zstd archive: unpack it first"),
    (b"\x93NUMPY", f"a NumPy array: {_GIVE_SAMPLES}"),
    (b"\x80\x02", _PICKLE),
    (b"\x80\x03", _PICKLE),
    (b"\x80\x04", _PICKLE),
    (b"\x80\x05", _PICKLE),
    (b"version https://git-lfs", "a Git LFS pointer: fetch the file itself with `git lfs pull`"),
)
_ZIP = b"PK\x03\x04"
# Members of the archives of torch.export.save, since PyTorch 2.8 and before.
_EXPORTED_PROGRAM_MEMBERS = (b"/archive_format", b"serialized_exported_program.json")
_EXPORTED_PROGRAM = (
    "a PyTorch exported program, which a farm does not load since that can run code. Send the "
    "files that torch.onnx.export writes, or give it to the tinymlaas command, which converts it "
    "on your machine"
)
_CLASSICAL = (
    "a saved estimator or booster, which a farm does not load since that can run code. Send it as "
    "ONNX, or give it to the tinymlaas command, which converts it on your machine"
)
_COMPILED_MODULE = "a module, which is compiled already: give the model that it was made of"
_NUMPY_ARCHIVE = "a ZIP file of NumPy arrays (.npz), which are samples or weights but no network"
# What an archive of each kind holds uncompressed; the first that is found decides.
_ARCHIVES: tuple[tuple[tuple[bytes, ...], str], ...] = (
    ((b"constants.pkl",), "TorchScript: call tinymlaas.compile(torch.jit.load(FILE), ...)"),
    ((b"data.pkl", _MODULE_MARK), _PICKLED_MODULE),
    ((b"data.pkl",), _STATE_DICT),
    ((b"manifest.json", b"sbom.cdx.json"), _COMPILED_MODULE),
    ((b".npy",), f"{_NUMPY_ARCHIVE}: {_GIVE_SAMPLES}"),
)
# The identifiers of ExecuTorch's flatbuffers, after the offset of the root table.
_EXECUTORCH = re.compile(rb"(?s).{4}(ET|FT)[0-9]{2}")
_TENSORFLOW_MEMBERS = (b"model.weights.h5", b"saved_model.pb")
_TAR_MAGIC_AT = 257
EON_EXPORT = (
    "an export of Edge Impulse's EON Compiler, which is C++ code without a model file. Download "
    "the TensorFlow Lite model from your project's dashboard, and give that"
)
# Both the source and the header that EON writes have these.
_EON_SOURCE_MARKS = (b'"edge-impulse-sdk/tensorflow/lite/c/common.h"', b"_invoke()")
# The number of bytes at the start of a file from which it is judged to be text.
_TEXT_PROBE = 256
_CONTROL_BYTE = re.compile(rb"[\x01-\x08]")
_MIN_TEXT_BYTES = 8


def is_tensorflow_model(data: bytes) -> bool:
    """Return whether `data` looks like a model of Keras or a packed SavedModel."""
    packed = data.startswith(_ZIP) and any(member in data for member in _TENSORFLOW_MEMBERS)
    return packed or data.startswith(_HDF5)


def is_exported_program(data: bytes) -> bool:
    """Return whether `data` looks like a ``.pt2`` file, as `torch.export.save` writes them."""
    return data.startswith(_ZIP) and any(member in data for member in _EXPORTED_PROGRAM_MEMBERS)


def guess_file_kind(data: bytes) -> str | None:
    """Return the kind of file that `data` looks like, with what to do; None if it is unknown."""
    if data.startswith(_OLD_TORCH_SAVE):
        return _PICKLED_MODULE if _MODULE_MARK in data else _STATE_DICT
    # Safetensors and ExecuTorch files are tried first: they begin with a length or an offset,
    # which may equal any of the short prefixes.
    by_prefix = next((kind for prefix, kind in _PREFIXES if data.startswith(prefix)), None)
    classical = _CLASSICAL if classical_libraries.is_model_file(data) else None
    if file_kind := _detect_safetensors(data) or _detect_executorch(data) or classical or by_prefix:
        return file_kind
    if data.startswith(_ZIP):
        return _describe_archive(data)
    if data[_TAR_MAGIC_AT : _TAR_MAGIC_AT + 5] == b"ustar":
        return "a tar archive: unpack it first"
    if data[:_TEXT_PROBE].strip().startswith((b"{", b"[")):
        return f"a JSON text: {GIVE_MODEL}"
    return _describe_text(data) if _is_text(data[:_TEXT_PROBE]) else None


def _describe_text(data: bytes) -> str:
    is_eon = all(mark in data for mark in _EON_SOURCE_MARKS)
    return EON_EXPORT if is_eon else f"a text file: {GIVE_MODEL}"


def _is_text(start: bytes) -> bool:
    """Return whether the start of a file is printable text."""
    if _CONTROL_BYTE.search(start):  # as in every ONNX model, which then needs no decoder
        return False
    try:
        text = decode_text(cut_between_characters(start) if len(start) == _TEXT_PROBE else start)
    except UnicodeError:
        return False
    # A few printable bytes may also be a damaged protobuf, unless they look like a word or a line.
    plausible = len(start) >= _MIN_TEXT_BYTES or text[:1].isalpha() or text.endswith("\n")
    return plausible and all(character.isprintable() or character in "\t\n\r" for character in text)


def _describe_archive(data: bytes) -> str:
    if is_exported_program(data):
        return _EXPORTED_PROGRAM
    matching_kinds = (kind for marks, kind in _ARCHIVES if all(mark in data for mark in marks))
    return next(
        matching_kinds,
        "a ZIP archive that is truncated, nested or of another format: give the model",
    )


def _detect_safetensors(data: bytes) -> str | None:
    """Recognise the length of a JSON header, as 64 bits, followed by that header."""
    has_header = data[4:9] == b"\0\0\0\0{" and any(data[:4])
    return f"a safetensors file, {_ONLY_WEIGHTS}" if has_header else None


def _detect_executorch(data: bytes) -> str | None:
    """Describe an ExecuTorch program or data file; return None for any other file."""
    header = _EXECUTORCH.match(data)
    if header is None:
        return None
    if header[1] == b"FT":
        return f"an ExecuTorch data file (.ptd), {_ONLY_WEIGHTS}"
    return (
        "an ExecuTorch program (.pte), which is compiled already: save the exported program that "
        "it was made of, with torch.export.save(program, 'model.pt2')"
    )
