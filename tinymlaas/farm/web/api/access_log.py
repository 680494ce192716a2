"""Logs who has asked the HTTP API for what, a line for each request."""

from __future__ import annotations

import logging
import time
from dataclasses import dataclass, field

from starlette.types import Scope

from tinymlaas.farm.web.api.grant import Grant

_MAX_PATH_CHARS = 200
_log = logging.getLogger("tinymlaas.access")


@dataclass
class AccessLogEntry:
    """The details of one HTTP API request that are collected for the access log."""

    scope: Scope
    grant: Grant | None = None  # who the caller is; None until the token is accepted
    status: int = 0  # the HTTP status; 0 until the answer begins
    refusal: str | None = None  # the first reason of an error that was answered
    began: float = field(default_factory=time.monotonic)

    def log(self) -> None:
        """Write the request's line in the access log, without the query, which may hold a token."""
        scope = self.scope
        grant = self.grant
        fields = {
            "method": scope["method"],
            "path": scope["path"][:_MAX_PATH_CHARS],
            "status": self.status,
            "tenant": grant and grant.tenant,
            "caller": grant and grant.name,
            "peer": scope["client"] and scope["client"][0],
            "seconds": round(time.monotonic() - self.began, 3),
            "reason": self.refusal,
        }
        _log.info(
            "request",
            extra={
                name: field_value for name, field_value in fields.items() if field_value is not None
            },
        )
