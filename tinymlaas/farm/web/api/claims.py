"""Decides what a rule grants to the verified claims of an OpenID Connect token."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from typing import Any

from tinymlaas.contract.patterns import TENANT
from tinymlaas.farm.web.api.access_file import AREAS, SCOPES, OidcRule
from tinymlaas.farm.web.api.grant import Grant

# Caps a token's expiry, because `datetime` ends with the year 9999.
_LATEST = datetime(9999, 1, 1, tzinfo=UTC).timestamp()
_SCOPE_CLAIMS = ("scope", "scp")  # RFC 9068 has the first; Microsoft and Okta use the second
# Providers put the API's name before a scope, and Microsoft's convention is `Jobs.Read`.
_SCOPE = re.compile(rf"(|.*[^a-z0-9])({'|'.join(AREAS)})[:.](read|write)")
_OTHER_SPELLING = " "
"""Stands in as the prefix of a scope such as `Devices.Write`, which may be another API's."""


def grant_for_claims(rule: OidcRule, claims: Mapping[str, Any]) -> Grant | None:
    """Return what `rule` allows a token with these `claims`; None if it does not match."""
    tenants = [rule.tenant] if rule.tenant else list(_values(claims, rule.tenant_claim or ""))
    tenant = tenants[0] if len(tenants) == 1 else None
    if not isinstance(tenant, str) or not re.fullmatch(TENANT, tenant):
        return None
    for name, patterns in rule.claims.items():
        if not any(
            _matches(value, pattern) for value in _values(claims, name) for pattern in patterns
        ):
            return None
    return Grant(
        tenant=tenant,
        name=claims["sub"][:200].encode(errors="replace").decode(),
        scopes=_granted_scopes(claims, rule),
        expires=datetime.fromtimestamp(min(int(claims["exp"]), _LATEST), UTC),
    )


def _values(claims: Mapping[str, Any], name: str) -> Iterator[object]:
    """Yield the value of the claim `name`, or each member if it is a list.

    `name` is a claim's own name, or else a JSON pointer (RFC 6901), or else a path with dots.
    """
    if name in claims or not name.startswith("/"):
        return _claims_at_dotted_path(claims, name)
    nodes: Iterator[object] = iter([claims])
    for part in name.split("/")[1:]:
        key = part.replace("~1", "/").replace("~0", "~")
        nodes = _flatten([node[key] for node in nodes if isinstance(node, dict) and key in node])
    return nodes


def _claims_at_dotted_path(claims: Mapping[str, Any], path: str) -> Iterator[object]:
    """Yield the token claims at a dotted `path`, in which a name may contain dots itself."""
    if path in claims:
        yield from _flatten(claims[path])
        return
    for dot in re.finditer(r"\.", path):
        for inner in _flatten(claims.get(path[: dot.start()])):
            if isinstance(inner, dict):
                yield from _claims_at_dotted_path(inner, path[dot.end() :])


def _flatten(value: object) -> Iterator[object]:
    if isinstance(value, list):
        for member in value:
            yield from _flatten(member)
    else:
        yield value


def _matches(value: object, pattern: str | int) -> bool:
    if isinstance(value, str) and isinstance(pattern, str):
        # Only * is a wildcard, so ? and [ are escaped.
        return fnmatchcase(value, re.sub(r"([?[])", r"[\1]", pattern))
    return type(value) is type(pattern) and value == pattern


def _granted_scopes(claims: Mapping[str, Any], rule: OidcRule) -> tuple[str, ...]:
    """Return the rule's scopes, narrowed by those that the token names.

    If the token names them more than once, in both claims or under several prefixes, it gets what
    all of them allow. So the scopes of another API never add a right.
    """
    # The scopes that the token names, by claim and prefix.
    token_scopes: dict[tuple[str, str], set[str]] = defaultdict(set)
    for claim in _SCOPE_CLAIMS:
        texts = (member for member in _flatten(claims.get(claim)) if isinstance(member, str))
        for word in " ".join(texts).replace(",", " ").split():
            if match := _SCOPE.fullmatch(word.lower()):
                prefix, area, verb = match.groups()
                if rule.scope_prefix is None and not prefix and word != f"{area}:{verb}":
                    prefix = _OTHER_SPELLING
                token_scopes[claim, prefix] |= {f"{area}:{verb}", f"{area}:read"}
    rule_prefix = (rule.scope_prefix or "").lower()
    # Scopes with the rule's prefix count. If the rule states none and the token has no unprefixed
    # scopes, those of every prefix count.
    limits = [scopes for (_, prefix), scopes in token_scopes.items() if prefix == rule_prefix]
    if rule.scope_prefix is None:
        limits = limits or list(token_scopes.values())
        if not limits:  # such as "openid profile", which says nothing about us
            return rule.scopes
    elif not limits:
        return ()
    # The right to write includes the right to read.
    allowed = {*rule.scopes, *(scope.replace(":write", ":read") for scope in rule.scopes)}
    return tuple(scope for scope in SCOPES if scope in allowed.intersection(*limits))
