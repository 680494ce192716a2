"""Logs who has asked the HTTP API for what, a line for each request."""

from __future__ import annotations

import logging
import time
from dataclasses import dataclass, field

from starlette.types import Scope

from tinymlaas.web.api.grant import Grant

_LONGEST = 200
_log = logging.getLogger("tinymlaas.access")


@dataclass
class Visit:
    """A request, and what has become of it so far."""

    scope: Scope
    grant: Grant | None = None
    status: int = 0
    refusal: str | None = None
    began: float = field(default_factory=time.monotonic)

    def log(self) -> None:
        """Write its line. The query is left out, where a client may have put its token."""
        scope, grant = self.scope, self.grant
        fields = {
            "method": scope["method"],
            "path": scope["path"][:_LONGEST],
            "status": self.status,
            "tenant": grant and grant.tenant,
            "caller": grant and grant.name,
            "peer": scope["client"] and scope["client"][0],
            "seconds": round(time.monotonic() - self.began, 3),
            "reason": self.refusal,
        }
        _log.info(
            "request", extra={name: each for name, each in fields.items() if each is not None}
        )
