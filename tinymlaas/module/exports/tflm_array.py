"""Rewrites an application's C array of a TFLite model, so that it names a module instead."""

from __future__ import annotations

import codecs
import re
from collections.abc import Sequence

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.contract.text import decode_text
from tinymlaas.models.c_arrays import extract_tflite
from tinymlaas.models.file_check import check_format
from tinymlaas.models.summary import summarise

_STRING_OR_COMMENT = re.compile(rb'"[^"\n]*+"|//[^\n]*+|/\*.*?(?:\*/|\Z)', re.DOTALL)
_INITIALISER = re.compile(rb"\{([^{}]*+)\}")


def replace_array(source: bytes, file: str, manifest: ModuleManifest) -> bytes:
    """Return the C or C++ `source` with its TFLite array's bytes replaced by a module's macro.

    The macro, ``NAME_TFLM_MODEL``, identifies the compiled module, and its header gets included.
    Numbers that equal the model's length become ``NAME_TFLM_MODEL_BYTES``. All else stays. A source
    that was rewritten before is returned as it is. `file` is its name for messages.

    Raises:
        UsageError: `source` has no model, or one with other inputs or outputs than the module.
        InvalidModel: its array is damaged.
    """
    if b"\0" in source:  # compilers read no UTF-16; any other source keeps its bytes
        try:
            source = decode_text(source).encode("utf-8-sig")
        except UnicodeError:
            raise UsageError(
                f"{file} is not C source in UTF-8: give --array the C file that defines the "
                "model's array, such as model.cc"
            ) from None
    macro = f"{manifest.name.upper()}_TFLM_MODEL".encode()
    model = extract_tflite(source, file)
    if model is None:
        if re.search(rb"\b%b\b" % macro, source):
            return source
        raise UsageError(
            f"{file} has no C array of a TFLite model: give --array the source file that defines it"
        )
    _check_same_interface(model, file, manifest)
    # Blank out strings and comments, which keeps all offsets.
    code = _STRING_OR_COMMENT.sub(lambda match: b" " * len(match[0]), source)
    # Of the initialisers with the model's length, prefer one that decodes to the model.
    start, end = max(
        (
            initialiser.span(1)
            for initialiser in _INITIALISER.finditer(code)
            if _count_elements(initialiser[1]) == len(model)
        ),
        key=lambda span: extract_tflite(b"_" * 64 + b"{%b}" % code[slice(*span)], file) == model,
    )
    length = re.compile(rb"(?<![\w.])(?:%d|0x0*%x)[ul]*(?![\w.])" % (len(model), len(model)), re.I)
    lengths = (*length.finditer(code, 0, start), *length.finditer(code, end))
    edits = [(start, end, macro), *((*match.span(), macro + b"_BYTES") for match in lengths)]
    for first, last, text in sorted(edits, reverse=True):
        source = source[:first] + text + source[last:]
    mark = codecs.BOM_UTF8 if source.startswith(codecs.BOM_UTF8) else b""
    line_end = b"\r\n" if b"\r\n" in source else b"\n"
    include = f'#include "{manifest.name}_tflm.h"'.encode()
    return mark + include + line_end + source.removeprefix(mark)


def _count_elements(elements: bytes) -> int:
    return elements.count(b",") + (not elements.rstrip().endswith(b","))


def _check_same_interface(model: bytes, file: str, manifest: ModuleManifest) -> None:
    """Raise UsageError if `model` and the module differ in input or output types or shapes.

    Scales may differ, as after training again: applications read them from the tensors.
    """
    summary = summarise(model, check_format(model, file))
    sides = (
        ("inputs", summary.inputs, [tensor.spec for tensor in manifest.inputs]),
        ("outputs", summary.outputs, [tensor.spec for tensor in manifest.outputs]),
    )
    for side, old, new in sides:
        if _describe(old) != _describe(new):
            raise UsageError(
                f"the model in {file} has the {side} {_describe(old)}, but the module has "
                f"{_describe(new)}. Compile that file without options that change them. Or adapt "
                "the application, and run 'tinymlaas export MODULE --as tflm' without --array"
            )


def _describe(specs: Sequence[TensorSpec]) -> str:
    return ", ".join(f"{spec.dtype}{list(spec.shape)}" for spec in specs)
