"""Sets up the log of a farm process, for the loggers of all libraries.

One event is one line: a constant phrase and then fields, among them the process (service, process,
pool) and its purpose (job, task, trace). docs/farm/observability.md lists them.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
from collections.abc import Mapping, MutableMapping
from dataclasses import dataclass
from types import TracebackType
from typing import Any, TextIO

import structlog

from tinymlaas.system.observability import log_context
from tinymlaas.system.observability.log_lines import (
    CONSOLE,
    JSON,
    Redactor,
    find_secrets,
    now,
    render,
)

SCHEDULER_SERVICE = "tinymlaas-scheduler"
WORKER_SERVICE = "tinymlaas-worker"
DEVICES_SERVICE = "tinymlaas-devices"

# It logs each failed connection as critical; `broker.link` logs the same, once.
_DROPPED_LOGGERS = ("dramatiq.worker.ConsumerThread",)
# They log pages about a lost connection, which this project logs in a line.
_MUTED_LOGGERS = ("pika", "opentelemetry")
_QUIET_LOGGERS = ("boto3", "botocore", "dramatiq", "requests", "urllib3")
_MAX_FRAMES = 40

# All our fields go into this one attribute of a log record, so that none clashes with its own.
_FIELDS = "tinymlaas_fields"
_STANDARD_ATTRIBUTES = frozenset({*vars(logging.makeLogRecord({})), "message", "asctime"})


@dataclass(frozen=True)
class LogSettings:
    """The lowest level to log, and the format, one of `log_lines.FORMATS`."""

    level: int = logging.INFO
    form: str = CONSOLE


class _ProcessFields:
    """The log fields that identify this process. Some are known only after start-up."""

    fields: dict[str, str] = {}
    form = CONSOLE


class _Logger(logging.LoggerAdapter[logging.Logger]):
    def process(self, msg: Any, kwargs: MutableMapping[str, Any]) -> tuple[Any, dict[str, Any]]:
        return msg, {"exc_info": kwargs.pop("exc_info", None), "extra": {_FIELDS: kwargs}}


def get_logger(name: str) -> Any:
    """Return a logger of the standard library whose keyword arguments become fields."""
    return _Logger(logging.getLogger(name))


_log = get_logger(__name__)


def configure(
    style: LogSettings,
    process_fields: Mapping[str, str],
    environment: Mapping[str, str] = os.environ,
    stream: TextIO | None = None,
) -> None:
    """Log to stderr, or to `stream`, with the `process_fields` on each line.

    The secrets in `environment` never appear in the log.
    """
    _ProcessFields.fields = dict(process_fields)
    _ProcessFields.form = style.form
    cleaner = Redactor(find_secrets(environment))
    handler = logging.StreamHandler(stream or sys.stderr)
    handler.setFormatter(_Formatter(style.form, cleaner))
    handler.addFilter(lambda record: not record.name.startswith(_DROPPED_LOGGERS))
    logging.basicConfig(level=style.level, handlers=[handler], force=True)
    # No line shows the caller, thread or process, so they are not looked up. See Python's Logging
    # HOWTO, "Optimization".
    logging._srcfile = None
    logging.logThreads = logging.logProcesses = logging.logMultiprocessing = False
    logging.captureWarnings(capture=True)
    for name in _MUTED_LOGGERS:
        logging.getLogger(name).setLevel(logging.CRITICAL)
    for name in _QUIET_LOGGERS:
        logging.getLogger(name).setLevel(max(style.level, logging.WARNING))
    sys.excepthook = _log_exit
    threading.excepthook = _log_thread_exception


def add_process_fields(**process_fields: str) -> None:
    """Add fields of the process to all later lines, such as a worker's name."""
    _ProcessFields.fields |= process_fields


def print_exit_reasons(reasons: tuple[str, ...], form: str | None = None) -> None:
    """Write to stderr why the process ends: a line for each reason, or one event in JSON."""
    cleaner = Redactor(find_secrets(os.environ))
    if (form or _ProcessFields.form) == JSON:
        event: dict[str, object] = {
            "timestamp": now(),
            "level": "error",
            "event": "cannot continue",
            "reasons": reasons,
        }
        event |= _ProcessFields.fields
        print(render(cleaner.redact_event(event), JSON), file=sys.stderr)
    else:
        for reason in reasons:
            print(f"error: {cleaner.redact_text(reason)}", file=sys.stderr)
    sys.stderr.flush()


class _Formatter(logging.Formatter):
    """Formats a log record as one line, twice as fast as structlog's processors would."""

    def __init__(self, form: str, cleaner: Redactor) -> None:
        super().__init__()
        self._form = form
        self._cleaner = cleaner
        self._traceback = _traceback_processor(form)

    def format(self, record: logging.LogRecord) -> str:
        """Format a log record. This runs on the logging thread, so it sees that thread's fields."""
        event = {
            name: value for name, value in vars(record).items() if name not in _STANDARD_ATTRIBUTES
        }
        event |= event.pop(_FIELDS, {})
        for name, value in log_context.current_fields().items():
            event.setdefault(name, value)
        # These come last, so that no record can forge them.
        event |= _ProcessFields.fields
        level = record.levelname.lower()
        event.update(event=record.getMessage(), timestamp=now(), level=level, logger=record.name)
        if record.exc_info:
            event = self._traceback(None, level, event | {"exc_info": record.exc_info})
        return render(self._cleaner.redact_event(event), self._form)


def _traceback_processor(form: str) -> Any:
    """Return the processor for exceptions. It never logs the values of variables."""
    if form == CONSOLE:
        return structlog.processors.format_exc_info
    frames = structlog.tracebacks.ExceptionDictTransformer(
        show_locals=False, max_frames=_MAX_FRAMES, use_rich=False
    )
    return structlog.processors.ExceptionRenderer(frames)


def _log_exit(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
    _log.critical("ended by an unexpected error", exc_info=(kind, error, trace))


def _log_thread_exception(failure: threading.ExceptHookArgs) -> None:
    if failure.exc_type is SystemExit or failure.exc_value is None:
        return
    name = failure.thread.name if failure.thread else "unknown"
    trace = (failure.exc_type, failure.exc_value, failure.exc_traceback)
    _log.critical("a thread ended by an unexpected error", thread=name, exc_info=trace)
