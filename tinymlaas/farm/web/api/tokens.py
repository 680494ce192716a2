"""Finds what a request's bearer token allows, by the environment and the access file."""

from __future__ import annotations

import logging
import os
import re
import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path

from pydantic import AwareDatetime, TypeAdapter, ValidationError

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.order import TenantName
from tinymlaas.contract.patterns import TENANT
from tinymlaas.farm.web.api.access_file import (
    NEEDS_CLAIMS,
    OWN_CLUSTER,
    SCOPES,
    AccessFile,
    OidcRule,
    predates_tenant,
    read_access,
    read_invalid_access,
)
from tinymlaas.farm.web.api.grant import BadToken, Grant
from tinymlaas.farm.web.api.own_cluster import resolve_kubernetes_rule
from tinymlaas.system.settings import API_TOKEN_VARIABLE, API_URL_VARIABLE

TOKENS_VARIABLE = "TINYMLAAS_API_TOKENS"
ACCESS_VARIABLE = "TINYMLAAS_API_ACCESS"
READDED_VARIABLE = "TINYMLAAS_READDED_TENANTS"
# What `farm up` writes for a tenant's own scripts.
URL_VARIABLE = API_URL_VARIABLE
TOKEN_VARIABLE = API_TOKEN_VARIABLE
LOOK_SECONDS = 1.0  # between two checks of whether the access file has changed
_PAIR = re.compile(rf"({TENANT})=([!-~]{{16,256}})")
_READDED = TypeAdapter(dict[TenantName, AwareDatetime])
_log = logging.getLogger(__name__)


class Tokens:
    """The HTTP API's tokens, looked up by SHA-256 so that timing reveals nothing about them.

    It is not thread-safe.
    """

    def __init__(
        self,
        fixed: Mapping[str, Grant] | None = None,
        file: Path | None = None,
        readded: Mapping[str, datetime] | None = None,
    ) -> None:
        """Start with the `fixed` tokens from the environment. `load` reads the access `file`.

        `readded` says when removed tenants were added again; the file's earlier entries for them
        are refused.
        """
        self.readded = dict(readded or {})
        self._outdated_digests = set[str]()
        self._fixed = dict(fixed or {})
        self._file = file
        self._grants = self._fixed
        self._seen: object = None  # the access file's stamp when it was last read
        self._checked_at = float("-inf")
        self._is_file_invalid = False
        # The last valid contents of the file, and its rules with their issuers resolved.
        self._access = AccessFile()
        self._resolved_rules: tuple[OidcRule, ...] = ()
        self.oidc: tuple[OidcRule, ...] = ()

    @property
    def is_api_enabled(self) -> bool:
        """Whether the HTTP API is enabled, which takes at least one token or an access file."""
        return bool(self._fixed) or self._file is not None

    @property
    def tenants(self) -> set[str]:
        """The tenants that have a token."""
        return {grant.tenant for grant in self._grants.values()}

    def load(self) -> None:
        """Read the access file; its entry for a token replaces the environment's.

        Raises:
            UsageError: it cannot be read or has mistakes.
        """
        self._seen = self._access_file_stamp()
        access = AccessFile() if self._file is None else read_access(self._file)
        file_grants = {
            entry.sha256: Grant(**entry.model_dump(exclude={"sha256", "created"}))
            for entry in access.tokens
        }
        rules = tuple(
            resolve_kubernetes_rule(rule, os.environ) if rule.issuer == OWN_CLUSTER else rule
            for rule in access.oidc
        )
        for rule in (oidc_rule for oidc_rule in rules if not oidc_rule.claims):
            about = {"issuer": rule.issuer, "reason": NEEDS_CLAIMS}
            _log.error("an OIDC rule admits nobody", extra=about)
        self._grants = self._fixed | file_grants
        self._outdated_digests = {
            entry.sha256
            for entry in access.tokens
            if predates_tenant(entry, self.readded.get(entry.tenant))
        }
        self._access = access
        self._resolved_rules = rules
        self.oidc = rules

    def find_grant(self, token: str) -> Grant | None:
        """Return what `token` allows, None if it is none of ours.

        Raises:
            BadToken: it has expired, or is that of a former tenant.
        """
        self._reload_if_changed()
        digest = sha256(token.encode())
        if digest in self._outdated_digests:
            raise BadToken("the token is from before its tenant was removed: ask for a new one")
        grant = self._grants.get(digest)
        if grant is not None and grant.expires is not None and grant.expires <= datetime.now(UTC):
            when = f"{grant.expires.astimezone(UTC):%Y-%m-%d %H:%M} UTC"
            raise BadToken(
                f"the token {grant.name} of tenant {grant.tenant} expired at {when}. Ask the "
                "farm's operator for a new one"
            )
        return grant

    def _access_file_stamp(self) -> object:
        """Return a value that changes whenever the access file is edited or replaced."""
        try:
            file_status = self._file.stat() if self._file else None
        except OSError:
            return "unreadable"
        return file_status and (file_status.st_ino, file_status.st_ctime_ns, file_status.st_size)

    def _reload_if_changed(self) -> None:
        if self._file is None or time.monotonic() - self._checked_at < LOOK_SECONDS:
            return
        self._checked_at = time.monotonic()
        has_changed = self._access_file_stamp() != self._seen
        # An invalid file is read again and again, since its fault may lie outside it.
        if not has_changed and not self._is_file_invalid:
            return
        try:
            self.load()
        except UsageError as error:
            self._is_file_invalid = True
            self._withdraw_changed_entries(self._file)
            if has_changed:
                _log.error(
                    "the access file is invalid, so only its unchanged entries hold",
                    extra={"reason": str(error)},
                )
        else:
            self._is_file_invalid = False
            _log.info("the access file was read again")

    def _withdraw_changed_entries(self, file: Path) -> None:
        """Stop admitting by the entries that the invalid `file` no longer has as they were.

        One slip must neither lock every tenant out, nor keep a revoked token alive. A faulty rule
        may be meant to narrow others, so it suspends its issuer's, or all if that cannot be read.
        """
        entries = read_invalid_access(file)
        digests = {entry.sha256 for entry in self._access.tokens if entry not in entries.tokens}
        self._grants = {
            digest: grant for digest, grant in self._grants.items() if digest not in digests
        }
        issuers = {
            resolved_rule.issuer
            for rule, resolved_rule in zip(self._access.oidc, self._resolved_rules, strict=True)
            if entries.faulty_issuers & {None, rule.issuer, resolved_rule.issuer}
            or not _begins_with_same_rules(entries.rules, self._access.oidc, rule.issuer)
        }
        self.oidc = tuple(rule for rule in self.oidc if rule.issuer not in issuers)


def _begins_with_same_rules(
    rules: Sequence[OidcRule], former_rules: Sequence[OidcRule], issuer: str
) -> bool:
    """Return whether the `rules` of `issuer` begin with all of its `former_rules`, in their order.

    The first rule that matches decides, so a rule is also narrowed by one that is put before it.
    """
    own_rules = [rule for rule in rules if rule.issuer == issuer]
    own_former_rules = [rule for rule in former_rules if rule.issuer == issuer]
    return own_rules[: len(own_former_rules)] == own_former_rules


def parse_bearer_token(authorization: str) -> str:
    """Return the token in an Authorization header; empty if it has none."""
    scheme, _, token = authorization.partition(" ")
    return token.strip() if scheme.lower() == "bearer" else ""


def from_environment(environment: Mapping[str, str]) -> Tokens:
    """Return the tokens; without any the API is off. Those of the variable have all scopes.

    Raises:
        UsageError: an entry is malformed, or two tenants share a token. No token is quoted.
    """
    grants: dict[str, Grant] = {}
    entries = environment.get(TOKENS_VARIABLE, "").replace(",", " ").split()
    for number, entry in enumerate(entries, 1):
        match = _PAIR.fullmatch(entry)
        if match is None:
            raise UsageError(
                f"{TOKENS_VARIABLE}: entry {number} must be TENANT=TOKEN, with a token of 16 to "
                "256 ASCII characters without spaces and commas"
            )
        grant = Grant(tenant=match[1], name=f"entry-{number}", scopes=SCOPES)
        first = grants.setdefault(sha256(match[2].encode()), grant).tenant
        if first != match[1]:
            raise UsageError(
                f"{TOKENS_VARIABLE}: {first} and {match[1]} have the same token. Give each tenant "
                "its own"
            )
    file = environment.get(ACCESS_VARIABLE, "").strip()
    readded = _parse_readded(environment.get(READDED_VARIABLE, ""))
    return Tokens(grants, Path(file) if file else None, readded)


def _parse_readded(text: str) -> dict[str, datetime]:
    """Return the time of each ``TENANT=TIME`` in `text`. Raises UsageError."""
    pairs = (entry.partition("=") for entry in text.replace(",", " ").split())
    try:
        return _READDED.validate_python({tenant: moment for tenant, _, moment in pairs})
    except ValidationError:
        raise UsageError(
            f"{READDED_VARIABLE}: each entry must be TENANT=TIME, as in lab=2027-01-31T09:30:00Z"
        ) from None
