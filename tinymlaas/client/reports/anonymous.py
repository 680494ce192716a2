"""Takes the names of the user's files, people and machines out of a result, for its report."""

from __future__ import annotations

from collections.abc import Iterable

from tinymlaas.contract.codes import Code, code_of, fields_of
from tinymlaas.contract.results.report import CompileResult

# The fields in which a message names single recordings, or those who made them.
_NAMING_FIELDS = frozenset({"file", "files", "other", "copies", "originals", "groups", "example"})
# Readers of samples word these messages freely, so any of them may name a file.
_FREE_CODES = (None, "job-note", "data-set-note", "run-note")
_LEFT_OUT = "…"
_MESSAGE_LEFT_OUT = "a message that may name your files is left out here; --report-data shows it"
_KINDS = {kind.code: kind for kind in Code}


def without_names(result: CompileResult) -> CompileResult:
    """Return the `result` of a job with samples, with no message that names one of them."""
    changes: dict[str, object] = {"notes": _hide_names(result.notes)}
    if not result.candidates:  # else the samples were read, and the reasons are about modules
        changes["reasons"] = _hide_names(result.reasons)
    if result.quantisation is not None:
        warnings = _hide_names(result.quantisation.warnings)
        changes["quantisation"] = result.quantisation.model_copy(update={"warnings": warnings})
    return result.model_copy(update=changes)


def _hide_names(messages: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(map(_hide_names_in, messages)))


def _hide_names_in(message: str) -> str:
    code = code_of(message)
    fields = fields_of(message)
    if code in _FREE_CODES:
        return _MESSAGE_LEFT_OUT
    if _NAMING_FIELDS.isdisjoint(fields):
        return message
    try:
        return _KINDS[str(code)](**{**fields, **dict.fromkeys(_NAMING_FIELDS, _LEFT_OUT)})
    except KeyError:  # it has no template, or is from a version with other fields
        return _MESSAGE_LEFT_OUT
