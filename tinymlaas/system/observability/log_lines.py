"""Formats log lines, and removes secrets from them.

One event is one line. Data of a job, such as a model's name or a compiler's output, can neither end
the line nor look like another field. It uses the standard library only, because the signer, which
is kept small, uses it too.
"""

from __future__ import annotations

import functools
import json
import logging
import math
import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from urllib.parse import quote, unquote

CONSOLE = "console"
JSON = "json"
LOG_FORMAT_VARIABLE = "TINYMLAAS_LOG_FORMAT"
FORMATS = (CONSOLE, JSON)
HIDDEN = "***"

_MAX_CHARS = 2048  # characters of one value
_MARGIN = 512  # so that a cut leaves no half of a secret
_MAX_TRACEBACK_CHARS = 16 * 1024  # the end is kept, where the error is
_MAX_CACHED_CHARS = 128
_MAX_DEPTH = 6
_MIN_SECRET_LENGTH = 6  # characters; a shorter one would match harmless words
_LONG_SECRET = 16  # characters; from that length on it is hidden within a word as well
_SECRET_NAME = re.compile(
    r"(?i)passw|passphrase|secret|token|authorization|credential|cookie|(api|access|private)_?key"
)
# Most values contain none of these words, and then none of the patterns can match.
_HINT = re.compile(
    r"passw|secret|token|signature|credential|authorization|access|api|://|bearer|basic|-----begin"
)
_NO_SECRET = ("_ID", "_FILE", "_PATH")  # these name something, as AWS_ACCESS_KEY_ID does
# Repetitions that can start at many places are bounded, so that a hostile text takes no longer.
_SECRETS = (
    # The password in a URL.
    (re.compile(r"(://[^\s:/@\"']*):[^\s/\"']*@"), rf"\1:{HIDDEN}@"),
    # The credentials of an Authorization header. The next two patterns find a value that is
    # assigned to a secret's name, and a private key in PEM.
    (re.compile(r"(?i)\b(bearer|basic)\s+[\w.~+/=-]{6,}"), rf"\1 {HIDDEN}"),
    (
        re.compile(
            r"(?i)((?:passw(?:or)?d|secret|token|signature|credential|authorization|access_?key"
            r"|api_?key)[\w-]{0,20}(?:=|[\"']\s*[:=]\s*)[\"']?)[^\s\"'&,;}]+"
        ),
        rf"\1{HIDDEN}",
    ),
    (
        re.compile(
            r"(?s)-----BEGIN [A-Z ]{0,40}PRIVATE KEY-----.*?(-----END [A-Z ]{0,40}-----|\Z)"
        ),
        HIDDEN,
    ),
)
_NEEDS_NO_QUOTES = re.compile(r"[\w./:@+*,-]+", re.ASCII)
_LEADING_FIELDS = ("timestamp", "level", "event", "logger", "service", "process", "pool")
_NOT_SHOWN_AS_FIELDS = frozenset({*_LEADING_FIELDS, "exception", "host"})


class Redactor:
    """Removes known secrets from log lines, and what looks like a secret."""

    def __init__(self, secrets: Iterable[str] = ()) -> None:
        """Hide `secrets`, also where they are quoted in a URL."""
        secret_forms = {
            form for secret in secrets for form in (secret, quote(secret, ""), unquote(secret))
        }
        longest = sorted(
            (s for s in secret_forms if len(s) >= _MIN_SECRET_LENGTH), key=len, reverse=True
        )
        # Most short texts come again: names of fields, processes, tenants, actions.
        self._redact_cached = functools.lru_cache(maxsize=4096)(self._redact_and_truncate)
        self._known = re.compile("|".join(map(_secret_pattern, longest))) if longest else None

    def redact_text(self, text: str) -> str:
        """Return `text` without secrets, shortened if it is long."""
        return (
            self._redact_and_truncate(text)
            if len(text) > _MAX_CACHED_CHARS
            else self._redact_cached(text)
        )

    def redact_traceback(self, text: str) -> str:
        """Return a traceback without secrets, or the end of a long one."""
        # Far more is masked than is kept, so that the final cut does not leave half of a secret.
        return self._mask_secrets(text[-8 * _MAX_TRACEBACK_CHARS :])[-_MAX_TRACEBACK_CHARS:]

    def _redact_and_truncate(self, text: str) -> str:
        size = len(text)
        masked_text = self._mask_secrets(text[: _MAX_CHARS + _MARGIN])
        if size > _MAX_CHARS + _MARGIN:  # its end may be half of a secret
            masked_text = masked_text[:-_MARGIN]
        return (
            masked_text
            if size <= _MAX_CHARS
            else f"{masked_text[:_MAX_CHARS]} … ({size:,} characters)"
        )

    def _mask_secrets(self, text: str) -> str:
        if self._known is not None:
            text = self._known.sub(HIDDEN, text)
        if _HINT.search(text.lower()) is not None:
            for pattern, instead in _SECRETS:
                text = pattern.sub(instead, text)
        return text

    def redact_value(self, value: object, depth: int = 0) -> object:
        """Return `value` without secrets, as plain data or else as text."""
        if type(value) is str:
            return self.redact_text(value)
        if value is None or isinstance(value, bool | int):
            return value
        if isinstance(value, float):
            return value if math.isfinite(value) else str(value)
        if isinstance(value, Mapping) and depth < _MAX_DEPTH:
            return self.redact_event(value, depth + 1)
        if isinstance(value, list | tuple | set | frozenset) and depth < _MAX_DEPTH:
            return [self.redact_value(member, depth + 1) for member in value]
        return self.redact_text(str(value))

    def redact_event(self, event: Mapping[str, object], depth: int = 0) -> dict[str, object]:
        """Return a log event with secrets masked, including fields whose name suggests a secret."""
        return {
            self.redact_text(str(name)): self._redact_field(str(name), value, depth)
            for name, value in event.items()
        }

    def _redact_field(self, name: str, value: object, depth: int) -> object:
        if isinstance(value, str) and _is_secret_name(name):
            return HIDDEN
        if isinstance(value, str) and name == "exception":
            return self.redact_traceback(value)
        return self.redact_value(value, depth)


def _secret_pattern(secret: str) -> str:
    """Return a regular expression that finds a secret; a short one must be a whole word."""
    pattern = re.escape(secret)
    return pattern if len(secret) >= _LONG_SECRET else rf"(?<![\w-]){pattern}(?![\w-])"


@functools.lru_cache(maxsize=1024)
def _is_secret_name(name: str) -> bool:
    return _SECRET_NAME.search(name) is not None


def find_secrets(environment: Mapping[str, str]) -> list[str]:
    """Return the secrets in an environment: variables with the name of one, and those in URLs."""
    names = (name for name in environment if _SECRET_NAME.search(name))
    secrets = [environment[name] for name in names if not name.endswith(_NO_SECRET)]
    for name, value in environment.items():
        if (inside := re.match(r"\w+://[^\s:/@]*:([^\s/]*)@", value)) is not None:
            secrets.append(inside[1])
        if name.startswith("OTEL_") and name.endswith("_HEADERS"):
            secrets += [header.partition("=")[2].strip() for header in value.split(",")]
    return secrets


def as_json(event: Mapping[str, object]) -> str:
    """Format a log event as one line of ASCII JSON, so that no value can break the line."""
    first = {name: event[name] for name in _LEADING_FIELDS if event.get(name) is not None}
    return json.dumps(first | {k: v for k, v in event.items() if k not in first})


def as_text(event: Mapping[str, object]) -> str:
    """Format a log event as a line of text, followed by its indented traceback if it has one."""
    # Only the time of day, as HH:MM:SS.
    time_of_day = str(event.get("timestamp", ""))[11:19]
    level = str(event.get("level", "info")).upper()
    text = str(event.get("event", ""))
    text = _quote(text) if "=" in text else _escape(text)  # it must not look like a field
    rest = (f"{_escape(k)}={_quote(v)}" for k, v in event.items() if k not in _NOT_SHOWN_AS_FIELDS)
    line = " ".join([f"{time_of_day}Z", str(event.get("process", "")), level, text, *rest])
    trace = str(event.get("exception") or "")
    return "\n".join([line, *(f"  | {_escape(trace_line)}" for trace_line in trace.splitlines())])


def render(event: Mapping[str, object], form: str) -> str:
    """Format a log event as one line of JSON or of console text."""
    return as_json(event) if form == JSON else as_text(event)


def _escape(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def _quote(value: object) -> str:
    text = value if isinstance(value, str) else json.dumps(value)
    if not isinstance(value, str) or _NEEDS_NO_QUOTES.fullmatch(text):
        return text
    return '"' + _escape(text.replace("\\", "\\\\").replace('"', '\\"')) + '"'


def now() -> str:
    """Return the time in UTC, in the format of RFC 3339, with microseconds."""
    return datetime.now(UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")


class LineFormatter(logging.Formatter):
    """Formats records of the standard library, for a process without structlog."""

    def __init__(self, form: str, cleaner: Redactor, **process_fields: str) -> None:
        """Use `form`, one of `FORMATS`, and add the `process_fields` to each line."""
        super().__init__()
        self._form = form
        self._cleaner = cleaner
        self._who = process_fields

    def format(self, record: logging.LogRecord) -> str:
        """Return the line with a record's time, level, message and logger, and who wrote it."""
        event: dict[str, object] = {
            "timestamp": now(),
            "level": record.levelname.lower(),
            "event": record.getMessage(),
            "logger": record.name,
            **self._who,
        }
        if record.exc_info:
            event["exception"] = self.formatException(record.exc_info)
        return render(self._cleaner.redact_event(event), self._form)
