"""Defines the errors. Each says in one line what is wrong and, if possible, what to do next.

Two families decide how a job ends: `Rejection` is the input's fault (exit 2, status ``rejected``),
`Failure` is ours (exit 1, status ``failed``). `RetryableFailure` marks failures that a retry may
fix.
"""

from __future__ import annotations

import re
from enum import StrEnum

from tinymlaas.contract.codes import with_default_code, with_text
from tinymlaas.contract.quoting import escape_controls

_MAX_REASON_CHARS = 2000  # characters of a reason: it may quote untrusted names of any length


class ReasonCode(StrEnum):
    """The kind of a rejection or failure, for programs. The wording of reasons may change.

    too-large: the board has too little flash or RAM, or a job that may compress allows too little
    flash for the uncompressed weights. other-format: the compiler does not read the model's
    format. needs-int8: the same, but it reads the model once that is quantised.
    not-installed: the machine lacks a tool or the sandbox. busy: a limit is reached for now.
    over-limit: its build was stopped, as it exceeds the job's limit on flash or RAM.
    other: a code of a newer version.
    """

    TOO_LARGE = "too-large"
    OVER_LIMIT = "over-limit"
    OTHER_FORMAT = "other-format"
    NEEDS_INT8 = "needs-int8"
    NOT_INSTALLED = "not-installed"
    BUSY = "busy"
    OTHER = "other"

    @classmethod
    def _missing_(cls, value: object) -> ReasonCode | None:
        return cls.OTHER if isinstance(value, str) else None


class TinymlaasError(Exception):
    """Base of all errors a user may see; `reasons` are single lines of plain English.

    `hints` say what to try: for a whole kind of error, or if `tinymlaas.compile` gives no module.
    """

    exit_code = 1
    retryable = False
    is_defect = False  # if a candidate fails with it: the code is at fault, not a limit or machine
    reason_code: ReasonCode | None = None
    code = ""  # given to each of its reasons that has no code of its own
    hints: tuple[str, ...] = ()

    def __init_subclass__(cls) -> None:
        """Give each error of this module a code: its `reason_code`, or else its name."""
        if cls.__module__ == __name__:
            # The name is written with hyphens: UnknownBoard becomes unknown-board.
            cls.code = str(cls.reason_code or re.sub(r"\B(?=[A-Z])", "-", cls.__name__).lower())

    def __init__(self, *reasons: str) -> None:
        """Keep the reasons, each as one line of limited length that is safe to print."""
        lines = tuple(with_text(reason, _truncate_reason(one_line(reason))) for reason in reasons)
        self.reasons = with_default_code(lines, self.code) if self.code else lines
        super().__init__("; ".join(self.reasons))

    def _render_traceback_(self) -> list[str]:
        """Return the lines that IPython shows in place of a traceback, which would not help."""
        lines = [f"{type(self).__name__}: {reason}" for reason in self.reasons]
        return [*lines, *(f"note: {hint}" for hint in self.hints)]


def _truncate_reason(line: str) -> str:
    return line if len(line) <= _MAX_REASON_CHARS else line[: _MAX_REASON_CHARS - 1] + "…"


def one_line(text: str) -> str:
    """Return `text`, which may contain untrusted names, as one line that is safe to print.

    Control characters and bytes that are no text are escaped.
    """
    return escape_controls(" ".join(text.split()))


class Rejection(TinymlaasError):
    """The request cannot be served as it stands; the same request will fail again."""

    exit_code = 2


class UsageError(Rejection):
    """The command or request itself is malformed."""


class InvalidModel(Rejection):
    """The model file is damaged, of an unknown format, or uses a forbidden feature."""


class UnsupportedModel(Rejection):
    """The model is valid, but uses something that no candidate compiler supports."""


class TooBigToAddress(UnsupportedModel):
    """The module would be larger than the pointers of the core can address."""

    reason_code = ReasonCode.TOO_LARGE


class UnknownBoard(Rejection):
    """The name gives no single supported board, or the board's file cannot be read."""


class InvalidBoard(Rejection):
    """A board's profile, or the project's file that it is read from, has mistakes or gaps."""


class DoesNotFit(Rejection):
    """The module needs more flash or RAM than the device has."""

    reason_code = ReasonCode.TOO_LARGE


class VerificationError(Rejection):
    """A signature, digest, envelope or archive does not verify."""


class Failure(TinymlaasError):
    """A bug, a missed deadline, or a fault of a machine or service; the input may be fine."""

    is_defect = True


class CompilerCrashed(Failure):
    """A compiler or another sandboxed step crashed, timed out, or gave unusable output."""

    by_signal = False  # whether its process ended by a fault of machine code, such as SIGSEGV
    hints: tuple[str, ...] = (
        "try again. If this repeats, report it as a bug, with the output of 'tinymlaas doctor'",
    )


class ToolchainError(Failure):
    """A cross toolchain or simulator is missing or failed."""

    is_defect = False


class MachineFault(ToolchainError):
    """The machine failed, not the job: a full disk, lost files, or a signal from outside.

    Nothing that follows from it may be stored. On a farm, another worker gets the task.
    """

    @classmethod
    def from_os_error(cls, error: OSError) -> MachineFault:
        """Return the fault for a failed system call, with the file's name if there is one."""
        file_prefix = f"{error.filename}: " if error.filename else ""
        return cls(f"{file_prefix}{error.strerror or error}")


class NotInstalled(Failure):
    """A required tool or library is missing. `remedy` is the command that installs it, if any.

    `alternatives` are ways to do without it, and follow as further reasons. `reasons` replace that
    wording, to put first a way that needs no root.
    """

    is_defect = False
    reason_code = ReasonCode.NOT_INSTALLED

    def __init__(
        self,
        *lacks: str,
        remedy: str | None = None,
        alternatives: tuple[str, ...] = (),
        reasons: tuple[str, ...] = (),
    ) -> None:
        """Combine the missing things and the `remedy` command into one error message."""
        self.lack = one_line("; ".join(lacks))
        self.remedy = remedy
        self.alternatives = alternatives
        first = f"{self.lack}: {remedy}" if remedy else self.lack
        super().__init__(*(reasons or (first, *alternatives)))


class ToolNotInstalled(NotInstalled, ToolchainError):
    """A cross toolchain or simulator is missing."""

    @classmethod
    def with_way_around(cls, lack: str, way: str, remedy: str | None) -> ToolNotInstalled:
        """Return the error for a tool that `remedy` installs as root, and `way` does without."""
        reasons = (f"{lack}: {way}", f"or, as root: {remedy}")
        return cls(lack, remedy=remedy, alternatives=(f"or {way}",), reasons=reasons)


class StoreError(Failure):
    """The store, a signing key or a keyring could not be read or written."""

    is_defect = False


class RetryableFailure(Failure):
    """A failure that a retry may fix."""

    retryable = True
    is_defect = False


class FarmBusy(RetryableFailure):
    """A limit of the farm is reached: no job was made, and the same request may work later."""

    reason_code = ReasonCode.BUSY

    def __init__(self, *reasons: str, retry_after: int = 10) -> None:
        """Keep the reasons, and after how many seconds it is worth trying again."""
        super().__init__(*reasons)
        self.retry_after = retry_after
