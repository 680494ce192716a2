"""Transfers errors out of the sandbox: only some classes, with short printable reasons."""

from __future__ import annotations

import importlib
import importlib.util
import json
import os
import sys
from pathlib import Path
from typing import Any

from tinymlaas.contract.errors import CompilerCrashed, NotInstalled, TinymlaasError
from tinymlaas.system import extras

_MOST_REASONS = 20
_LACKING = "lacking"
# The classes that may leave the sandbox. A job may report that an input is bad or that a step
# failed, and nothing else. They are named and not imported, since most jobs succeed and some of
# these modules load slowly.
_PLACES = {
    "UsageError": "tinymlaas.contract.errors",
    "InvalidModel": "tinymlaas.contract.errors",
    "UnsupportedModel": "tinymlaas.contract.errors",
    "BeyondAddresses": "tinymlaas.contract.errors",
    "VerificationError": "tinymlaas.contract.errors",
    "Failure": "tinymlaas.contract.errors",
    "CompilerCrashed": "tinymlaas.contract.errors",
    "ToolchainError": "tinymlaas.contract.errors",
    "ToolNotInstalled": "tinymlaas.contract.errors",
    "LinkOverflow": "tinymlaas.toolchain.firmware",
    "CannotLink": "tinymlaas.toolchain.firmware",
    "TimedOut": "tinymlaas.system.tools",
    "CannotSimulate": "tinymlaas.verify.machines",
    "RunFailed": "tinymlaas.verify.run_job",
    "RunTimedOut": "tinymlaas.verify.run_job",
    "StackTooDeep": "tinymlaas.verify.simulators.qemu",
    "CannotProbe": "tinymlaas.workers.build.layer_probe",
    "NoImage": "tinymlaas.toolchain.image.linking",
}


def encode(error: TinymlaasError) -> str:
    """Return `error` as text; a class that may not leave becomes its nearest allowed parent."""
    known = (kind.__name__ for kind in type(error).__mro__)
    name = next((name for name in known if name in _PLACES), "CompilerCrashed")
    return json.dumps({"error": name, "reasons": error.reasons[:_MOST_REASONS]})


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
    if (
        not isinstance(name, str)
        or name not in {*_PLACES, _LACKING}
        or not isinstance(reasons, list)
    ):
        return CompilerCrashed("it ended with an error that cannot be read")
    if not all(isinstance(each, str) for each in reasons):
        return CompilerCrashed("it ended with an error that cannot be read")
    if name == _LACKING:
        module = ModuleNotFoundError(name=reasons[0] if reasons else None)
        message = extras.missing(module) or unseen(module.name or "")
        return NotInstalled(message or "a library that it needs is not installed")
    kind = getattr(importlib.import_module(_PLACES[str(name)]), str(name))
    found: TinymlaasError = kind(*(reasons[:_MOST_REASONS] or ["it gave no reason"]))
    return found
