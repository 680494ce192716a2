"""Defines the envelope of all messages: CloudEvents 1.0 in structured JSON mode.

https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/formats/json-format.md. Unknown
attributes of the envelope are ignored, as the specification demands. Unknown fields in `data` are
errors.
"""

from __future__ import annotations

import re
from typing import Annotated, ClassVar, Literal

from pydantic import AwareDatetime, BeforeValidator, ConfigDict, Field

from tinymlaas.contract.base import Model

Traceparent = Annotated[str, Field(pattern=r"^00-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}$")]


def _accept_json_media_type(value: object) -> object:
    """Map a missing or UTF-8 JSON media type to ``application/json``; leave others unchanged.

    See RFC 9110, 8.3.1.
    """
    if value is None:
        return _JSON
    kind, *parameters = str(value).lower().replace(" ", "").split(";")
    utf8 = all(parameter in {"", "charset=utf-8", 'charset="utf-8"'} for parameter in parameters)
    return _JSON if utf8 and (kind == _JSON or kind.endswith("+json")) else value


def _normalise_traceparent(value: object) -> object:
    """Reduce a W3C traceparent of any version to version 00; return None if it is invalid."""
    match = _TRACEPARENT.match(value) if isinstance(value, str) else None
    return f"00-{match[1]}" if match else None


def _validate_tracestate(value: object) -> object:
    """Return a W3C tracestate if it is valid, and otherwise None: no job depends on it."""
    return value if isinstance(value, str) and _TRACESTATE.fullmatch(value) else None


_JSON = "application/json"
# The version, of which ff is invalid; then, as group 1, the trace id, the parent id and the flags.
_TRACEPARENT = re.compile(r"(?!ff)[0-9a-f]{2}-([0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2})(?:-|$)")
_TRACESTATE = re.compile(r"[ -~]{0,512}")
ContentType = Annotated[Literal["application/json"], BeforeValidator(_accept_json_media_type)]
Tracestate = Annotated[str, Field(pattern=r"^[ -~]{0,512}$")]


class Event(Model):
    """The CloudEvents envelope of every message. `time` is when it was sent.

    `traceparent` is W3C trace context. An invalid one is ignored, as a job does not depend on it.
    """

    model_config = ConfigDict(frozen=True, extra="ignore", protected_namespaces=())
    TYPE: ClassVar[str]

    # The version of CloudEvents.
    specversion: Literal["1.0"] = "1.0"
    # Identifies the event among those of its `source`.
    id: Annotated[str, Field(pattern=r"^[!-~]{1,128}$")]
    # The program that has sent it.
    source: Annotated[str, Field(pattern=r"^[!-~]{1,200}$")]
    # The kind of event, which decides the shape of its data.
    type: str
    # When it was sent.
    time: AwareDatetime | None = None
    # The media type of its data.
    datacontenttype: ContentType = "application/json"
    # The W3C trace context; None if it was invalid.
    traceparent: Annotated[Traceparent | None, BeforeValidator(_normalise_traceparent)] = None
    # The vendors' part of that context.
    tracestate: Annotated[Tracestate | None, BeforeValidator(_validate_tracestate)] = None

    def to_json(self) -> bytes:
        """Return the message as JSON."""
        return self.model_dump_json().encode()
