"""Transfers errors out of the sandbox: only some classes, with short printable reasons."""

from __future__ import annotations

import importlib.util
import json
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tinymlaas.contract import errors
from tinymlaas.contract.codes import Message
from tinymlaas.contract.errors import CompilerCrashed, NotInstalled, TinymlaasError
from tinymlaas.system import extras
from tinymlaas.system.broken_imports import BrokenImport, explain_broken_import

_MAX_REASONS = 20
_LACKING = "lacking"
_BROKEN = "broken-import"
# A job may report that an input is bad or that a step failed, and nothing else: by these classes,
# and by those that set `leaves_sandbox` themselves.
_COMMON_ERRORS = (
    *(errors.UsageError, errors.InvalidModel, errors.UnsupportedModel, errors.TooBigToAddress),
    *(errors.VerificationError, errors.Failure, errors.CompilerCrashed, errors.ToolchainError),
    errors.ToolNotInstalled,
    errors.MachineFault,
)


class JobOutOfMemory(CompilerCrashed):
    """A sandbox job could not allocate memory."""

    is_defect = False
    hints = ()
    leaves_sandbox = True


def _allowed_errors(kind: type[TinymlaasError] = TinymlaasError) -> dict[str, type[TinymlaasError]]:
    """Return, by name, the imported error classes that a sandbox job may report to its caller."""
    classes_by_name = (
        {kind.__name__: kind} if kind in _COMMON_ERRORS or vars(kind).get("leaves_sandbox") else {}
    )
    for child in kind.__subclasses__():
        classes_by_name |= _allowed_errors(child)
    return classes_by_name


def encode(error: TinymlaasError) -> str:
    """Serialise a sandbox job's error as JSON for the calling process.

    A class that jobs may not report is replaced by its nearest allowed parent. The field `common`
    names a fallback class, for a caller that has not imported the first.
    """
    kinds = (*type(error).__mro__, CompilerCrashed)
    allowed = _allowed_errors().values()
    # The error's nearest class among all allowed ones, and its nearest among the common ones.
    name, common = (
        next(k.__name__ for k in kinds if k in classes) for classes in (allowed, _COMMON_ERRORS)
    )
    reasons = error.reasons[:_MAX_REASONS]
    # The caller's class gives its code to the other reasons.
    codes = [
        {"code": reason.code, "text": reason, "fields": reason.fields}
        for reason in reasons
        if isinstance(reason, Message) and reason.code != error.code
    ]
    return json.dumps({"error": name, "common": common, "reasons": reasons, "codes": codes})


def encode_missing_library(module: str) -> str:
    """Serialise a sandbox job's report of a missing library; the caller adds how to install it."""
    return json.dumps({"error": _LACKING, "reasons": [module]})


def encode_broken_import(broken: BrokenImport) -> str:
    """Serialise a sandbox job's report of a library that it cannot import."""
    return json.dumps({"error": _BROKEN, "reasons": broken})


def explain_unmounted(module: str) -> str | None:
    """Explain that a library is installed in a folder which the sandbox does not mount.

    Returns None if the library is missing outside the sandbox too.
    """
    top = module.partition(".")[0]
    spec = importlib.util.find_spec(top) if top.isidentifier() else None
    if spec is None:
        return None
    locations = spec.submodule_search_locations or [spec.origin or ""]
    folder = str(Path(next(iter(locations))).parent)
    python_path = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    by = (
        " by PYTHONPATH"
        if folder in {os.path.abspath(path) for path in python_path if path}
        else ""
    )
    return (
        f"{top} is found{by} in {folder}, which the sandbox does not show to jobs: install {top} "
        f"into the environment of {sys.executable}"
    )


def decode(value: Any) -> TinymlaasError:
    """Rebuild the error that a sandbox job reported; an unreadable report counts as a crash."""
    fields = value if isinstance(value, dict) else {}
    name = fields.get("error")
    reasons = fields.get("reasons")
    if not isinstance(name, str) or not isinstance(reasons, list):
        return CompilerCrashed("the sandbox job ended with an error that cannot be read")
    if not all(isinstance(reason, str) for reason in reasons):
        return CompilerCrashed("the sandbox job ended with an error that cannot be read")
    if name == _LACKING:
        module = ModuleNotFoundError(name=reasons[0] if reasons else None)
        message = extras.advice_for_import_error(module) or explain_unmounted(module.name or "")
        return NotInstalled(message or "a library that the sandbox job needs is not installed")
    if name == _BROKEN and len(reasons) == 2 and extras.extra_for_module(reasons[0]):
        return NotInstalled(explain_broken_import(BrokenImport(*reasons)))
    allowed = _allowed_errors()
    kind = allowed.get(name) or allowed.get(str(fields.get("common")))
    if kind is None:
        return CompilerCrashed("the sandbox job ended with an error that cannot be read")
    return kind(
        *(_with_codes(reasons[:_MAX_REASONS], fields.get("codes")) or ["it gave no reason"])
    )


def _with_codes(reasons: list[str], codes: object) -> Sequence[str]:
    """Return `reasons` with the `codes` that a job has reported, unless those are malformed."""
    if not codes or not isinstance(codes, list):
        return reasons
    # Sandbox jobs import this module too, and some of them need no pydantic.
    from tinymlaas.contract.coded_model import CodeEntry, attach_codes

    try:
        return attach_codes(
            reasons, [CodeEntry.model_validate(code) for code in codes[:_MAX_REASONS]]
        )
    except ValueError:
        return reasons
