"""Defines what a bearer token allows, and the refusal of one."""

from __future__ import annotations

from pydantic import AwareDatetime

from tinymlaas.contract.base import Model
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.job.order import TenantName


class Grant(Model):
    """What a token may do as its `tenant`, and until when. `name` is in the access log."""

    tenant: TenantName
    name: str
    scopes: tuple[str, ...]
    expires: AwareDatetime | None = None

    def allows(self, scope: str) -> bool:
        """Return whether the token has `scope`. A write scope includes the matching read scope."""
        return scope in self.scopes or scope.replace(":read", ":write") in self.scopes


class BadToken(Rejection):
    """A request's bearer token is unknown, expired or otherwise not accepted."""
