"""Transfers errors out of the sandbox: only some classes, with short printable reasons."""

from __future__ import annotations

import importlib.util
import json
import os
import sys
from pathlib import Path
from typing import Any

from tinymlaas.contract import errors
from tinymlaas.contract.errors import CompilerCrashed, NotInstalled, TinymlaasError
from tinymlaas.system import extras

_MOST_REASONS = 20
_LACKING = "lacking"
# A job may report that an input is bad or that a step failed, and nothing else: by these classes,
# and by those that set `leaves_sandbox` themselves.
_COMMON = (
    *(errors.UsageError, errors.InvalidModel, errors.UnsupportedModel, errors.BeyondAddresses),
    *(errors.VerificationError, errors.Failure, errors.CompilerCrashed, errors.ToolchainError),
    errors.ToolNotInstalled,
)


def _allowed(kind: type[TinymlaasError] = TinymlaasError) -> dict[str, type[TinymlaasError]]:
    """Return the classes that may leave the sandbox, of the modules that are imported."""
    found = {kind.__name__: kind} if kind in _COMMON or vars(kind).get("leaves_sandbox") else {}
    for child in kind.__subclasses__():
        found |= _allowed(child)
    return found


def encode(error: TinymlaasError) -> str:
    """Return `error` as text; a class that may not leave becomes its nearest allowed parent.

    `common` is for an outside that has not imported the class.
    """
    kinds, allowed = (*type(error).__mro__, CompilerCrashed), _allowed().values()
    name, common = (next(k.__name__ for k in kinds if k in each) for each in (allowed, _COMMON))
    return json.dumps({"error": name, "common": common, "reasons": error.reasons[:_MOST_REASONS]})


def lacking(module: str) -> str:
    """Return as text that a library is missing; the outside adds how to install it."""
    return json.dumps({"error": _LACKING, "reasons": [module]})


def unseen(module: str) -> str | None:
    """Return where a library is installed that a job cannot see; None if it is missing here too."""
    top = module.partition(".")[0]
    spec = importlib.util.find_spec(top) if top.isidentifier() else None
    if spec is None:
        return None
    places = spec.submodule_search_locations or [spec.origin or ""]
    folder = str(Path(next(iter(places))).parent)
    listed = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    by = " by PYTHONPATH" if folder in {os.path.abspath(each) for each in listed if each} else ""
    return (
        f"{top} is found{by} in {folder}, which the sandbox does not show to jobs: install {top} "
        f"into the environment of {sys.executable}"
    )


def decode(value: Any) -> TinymlaasError:
    """Return the error that a job reported in `value`; an unreadable one counts as a crash."""
    fields = value if isinstance(value, dict) else {}
    name, reasons = fields.get("error"), fields.get("reasons")
    if not isinstance(name, str) or not isinstance(reasons, list):
        return CompilerCrashed("it ended with an error that cannot be read")
    if not all(isinstance(each, str) for each in reasons):
        return CompilerCrashed("it ended with an error that cannot be read")
    if name == _LACKING:
        module = ModuleNotFoundError(name=reasons[0] if reasons else None)
        message = extras.missing(module) or unseen(module.name or "")
        return NotInstalled(message or "a library that it needs is not installed")
    allowed = _allowed()
    kind = allowed.get(name) or allowed.get(str(fields.get("common")))
    if kind is None:
        return CompilerCrashed("it ended with an error that cannot be read")
    return kind(*(reasons[:_MOST_REASONS] or ["it gave no reason"]))
