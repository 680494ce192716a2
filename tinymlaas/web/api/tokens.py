"""Reads the API's tokens from the environment, and finds the tenant of a request."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.patterns import TENANT
from tinymlaas.settings import API_TOKEN_VARIABLE, API_URL_VARIABLE

TOKENS_VARIABLE = "TINYMLAAS_API_TOKENS"
# What `farm up` writes for a tenant's own scripts.
URL_VARIABLE, TOKEN_VARIABLE = API_URL_VARIABLE, API_TOKEN_VARIABLE
_PAIR = re.compile(rf"({TENANT})=([!-~]{{16,256}})")


@dataclass(frozen=True)
class Grant:
    """What a token may do as its `tenant`: all, unless it has `scopes`."""

    tenant: str
    scopes: frozenset[str] | None = None

    def allows(self, scope: str) -> bool:
        """Return whether it has `scope`; who may write may read."""
        return self.scopes is None or bool({scope, scope.replace(":read", ":write")} & self.scopes)


@dataclass(frozen=True)
class Tokens:
    """Tenants by the SHA-256 of their tokens, so that a look-up's time tells nothing of a token."""

    tenants: Mapping[str, str] = field(default_factory=dict, repr=False)

    @property
    def any(self) -> bool:
        """Whether the API is on."""
        return bool(self.tenants)

    def grant(self, authorization: str) -> Grant | None:
        """Return what the token in this Authorization header may do."""
        scheme, _, token = authorization.partition(" ")
        if scheme.lower() != "bearer":
            return None
        tenant = self.tenants.get(sha256(token.strip().encode()))
        return None if tenant is None else Grant(tenant)


def from_environment(environment: Mapping[str, str]) -> Tokens:
    """Return the tokens; without any the API is off.

    Raises:
        UsageError: an entry is malformed, or two tenants share a token. No token is quoted.
    """
    tenants: dict[str, str] = {}
    entries = environment.get(TOKENS_VARIABLE, "").replace(",", " ").split()
    for number, entry in enumerate(entries, 1):
        found = _PAIR.fullmatch(entry)
        if found is None:
            raise UsageError(
                f"{TOKENS_VARIABLE}: entry {number} must be TENANT=TOKEN, with a token of 16 to "
                "256 ASCII characters without spaces and commas"
            )
        first = tenants.setdefault(sha256(found[2].encode()), found[1])
        if first != found[1]:
            raise UsageError(f"{TOKENS_VARIABLE}: {first} and {found[1]} have the same token")
    return Tokens(tenants)
