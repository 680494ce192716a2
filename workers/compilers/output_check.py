"""Checks the files that a compiler wrote. Nothing in them is used unchecked."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from pydantic import TypeAdapter, ValidationError

from tinymlaas.contract.base import Model
from tinymlaas.contract.errors import CompilerCrashed, UnsupportedModel, one_line
from tinymlaas.contract.module.chips import Ran
from tinymlaas.contract.module.compiler import (
    ArenaTensor,
    Compiled,
    CompilerDescription,
    RelativePath,
    Unsupported,
)
from tinymlaas.sandbox.job_files import Files
from tinymlaas.workers.compilers.interface import (
    COMPILED_FILE,
    MAX_JSON_BYTES,
    OUTPUTS_FILE,
    RAN_FILE,
    UNSUPPORTED_FILE,
    CompilerOutput,
)

_MAX_REASONS = 20
_MAX_REASON_CHARS = 400

M = TypeVar("M", bound=Model)
_PATH = TypeAdapter(RelativePath)


def parse(model: type[M], data: bytes, subject: str) -> M:
    """Parse an external compiler's JSON answer `data` into the pydantic class `model`.

    `subject` names the answer in error messages.

    Raises:
        CompilerCrashed: it is too large or breaks the schema; the message names the first mistake.
    """
    if len(data) > MAX_JSON_BYTES:
        raise CompilerCrashed(f"{subject} is larger than {MAX_JSON_BYTES >> 20} MiB")
    try:
        return model.model_validate_json(data)
    except ValidationError as error:
        first = error.errors()[0]
        field_path = ".".join(str(part) for part in first["loc"]) or "the document"
        raise CompilerCrashed(
            f"{subject} breaks the interface: {field_path}: {first['msg']}"
        ) from None


def read_unsupported(files: Files, name: str) -> UnsupportedModel:
    """Return the error that ``unsupported.json`` in `files` describes."""
    subject = f"{name}: {UNSUPPORTED_FILE}"
    refusal = parse(Unsupported, _require_file(files, UNSUPPORTED_FILE, subject), subject)
    return UnsupportedModel(*trim_reasons(refusal.reasons))


def read_run_result(files: Files, name: str) -> tuple[Ran, bytes]:
    """Return the report (``ran.json``) and outputs of a run in a compiler's own simulator."""
    subject = f"{name}: {RAN_FILE}"
    run_report = parse(Ran, _require_file(files, RAN_FILE, subject), subject)
    return run_report, _require_file(files, OUTPUTS_FILE, f"{name}: {OUTPUTS_FILE}")


def trim_reasons(reasons: Sequence[str]) -> tuple[str, ...]:
    """Return `reasons` limited in number and length, since reports store and show them."""
    return tuple(one_line(reason[:_MAX_REASON_CHARS]) for reason in reasons[:_MAX_REASONS])


def read_compiled(files: Files, description: CompilerDescription) -> CompilerOutput:
    """Parse a compiler's ``compiled.json``, and check it against the files that it wrote.

    Raises:
        CompilerCrashed: it breaks the schema, names another compiler, or names a file that is
            missing or has an odd name, or a tensor lies outside the arena.
    """
    subject = f"{description.name}: {COMPILED_FILE}"
    compiled = parse(Compiled, _require_file(files, COMPILED_FILE, subject), subject)
    if (compiled.compiler, compiled.version) != (description.name, description.version):
        raise CompilerCrashed(f"{subject} claims to be from {compiled.compiler} {compiled.version}")
    if not compiled.sources and not compiled.objects:
        raise CompilerCrashed(f"{subject} names neither sources nor objects")
    for path in (*compiled.sources, *compiled.objects, *compiled.extras):
        if path not in files:
            raise CompilerCrashed(
                f"{subject} names {path}, which is not a regular file in its output"
            )
    _check_names(files, description.name)
    inner_tensors = (inner.tensor for inner in (*compiled.taps, *compiled.visible))
    for tensor in (*compiled.inputs, *compiled.outputs, *inner_tensors):
        _check_tensor_placement(tensor, compiled, subject)
    return CompilerOutput(compiled, files)


def _check_names(files: Files, name: str) -> None:
    """Refuse file names that a module's archive cannot hold.

    All files are checked, since headers are included without being listed in ``compiled.json``.
    """
    for path in files:
        try:
            _PATH.validate_python(path, strict=True)
        except ValidationError:
            raise CompilerCrashed(
                f"{name}: wrote a file with an invalid name: {path[:100]!a}"
            ) from None


def _require_file(files: Files, path: str, subject: str) -> bytes:
    if path not in files:
        raise CompilerCrashed(
            f"{subject} was not written, although the compiler plugin must write it"
        )
    return files[path]


def _check_tensor_placement(tensor: ArenaTensor, compiled: Compiled, subject: str) -> None:
    if tensor.offset + tensor.spec.nbytes > compiled.arena.size:
        raise CompilerCrashed(f"{subject}: tensor {tensor.spec.name} lies outside the arena")
    if tensor.offset % max(1, tensor.spec.dtype.itemsize):
        raise CompilerCrashed(
            f"{subject}: tensor {tensor.spec.name} is not aligned to its elements"
        )
