"""Explains an exception on the command line: the exit status, and one line for each reason."""

from __future__ import annotations

import os
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

import typer

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import Failure, NotInstalled, TinymlaasError, UsageError

if TYPE_CHECKING:
    from tinymlaas.contract.results.report import ErrorReport

    UsageException = typer.TyperException
else:  # Typer raises Click's errors, or those of its own copy; older versions export no base class.
    UsageException = next(c for c in typer.BadParameter.__mro__ if c.__name__ == "ClickException")


@dataclass(frozen=True)
class Explanation:
    """An error as the command line presents it.

    `kind`, such as "error", is printed before each reason on stderr. `report` is what ``--json``
    prints, and `hints` suggest what to do.
    """

    kind: str
    report: ErrorReport
    hints: tuple[str, ...] = ()

    @property
    def exit_status(self) -> int:
        """The command's exit status: 2 if the request was rejected, 1 if something failed."""
        from tinymlaas.contract.results.report import ResultStatus

        return 2 if self.report.status is ResultStatus.REJECTED else 1


def explain(error: Exception) -> Explanation:
    """Turn an exception that ended a command into the reasons and hints to show the user."""
    error = _find_library_error(error) or error
    if isinstance(error, NotInstalled):
        return replace(_explanation("error", 1, *error.reasons), hints=(Code.RUN_DOCTOR(),))
    if isinstance(error, TinymlaasError):
        return replace(_explanation("error", error.exit_code, *error.reasons), hints=error.hints)
    if isinstance(error, UsageException):
        return _explanation("error", error.exit_code, error.format_message())
    if isinstance(error, OSError) and error.strerror:
        file_prefix = f"{error.filename}: " if error.filename else ""
        return _explanation("error", 1, f"{file_prefix}{error.strerror}")
    return _explain_unexpected_error(error)


def _find_library_error(error: Exception) -> NotInstalled | None:
    """Return what to install, if the cause of `error` is a library that is missing or broken."""
    from tinymlaas.system import broken_imports, extras

    if broken := broken_imports.find_broken_import(error):
        return NotInstalled(broken_imports.explain_broken_import(broken))
    missing = isinstance(error, ModuleNotFoundError) and extras.advice_for_import_error(error)
    return NotInstalled(missing) if missing else None


def _explain_unexpected_error(error: Exception) -> Explanation:
    """Explain an exception for which tinymlaas has no message of its own, usually as a bug."""
    if isinstance(error, ValueError) and "surrogates not allowed" in str(error):
        # Python keeps the undecodable bytes of paths and arguments as surrogates. Pydantic wraps
        # the UnicodeEncodeError, so only its text tells.
        return _explanation("error", 2, "a file's name or an argument is not UTF-8 text: rename it")
    reason = (
        f"{type(error).__name__}: {error} (a bug in tinymlaas; TINYMLAAS_DEBUG=1 shows the "
        "traceback)"
    )
    return _explanation("internal error", 1, reason)


def is_debug_enabled() -> bool:
    """Return whether TINYMLAAS_DEBUG is set, which asks for tracebacks and log lines."""
    return bool(os.environ.get("TINYMLAAS_DEBUG"))


def silence_logs() -> None:
    """Suppress the logs of tinymlaas and its RabbitMQ client, unless TINYMLAAS_DEBUG is set."""
    import logging

    if not is_debug_enabled():
        for name in ("pika", "tinymlaas"):
            logging.getLogger(name).setLevel(logging.CRITICAL)


def _explanation(kind: str, exit_code: int, *reasons: str) -> Explanation:
    from tinymlaas.contract.results.report import ErrorReport, ResultStatus

    status = ResultStatus.REJECTED if exit_code == 2 else ResultStatus.FAILED
    lines = (UsageError if exit_code == 2 else Failure)(*reasons).reasons  # one line each, coded
    return Explanation(kind, ErrorReport(status=status, reasons=lines))
