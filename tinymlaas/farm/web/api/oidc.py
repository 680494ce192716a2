"""Checks bearer tokens of OpenID Connect providers with PyJWT.

Keys come only from the issuers that the operator names, never from an address in a token.
"""

from __future__ import annotations

import contextlib
import json
import logging
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from http import HTTPStatus
from typing import Any

import jwt

from tinymlaas.client.jobs.http.tokens import token_source
from tinymlaas.client.opener import IncompleteAnswer, open_url
from tinymlaas.contract.errors import RetryableFailure, UsageError
from tinymlaas.farm.web.api.access_file import OidcRule, predates_tenant, validate_secure_url
from tinymlaas.farm.web.api.claims import grant_for_claims
from tinymlaas.farm.web.api.grant import BadToken, Grant
from tinymlaas.system import tls
from tinymlaas.system.inputs import read_input
from tinymlaas.system.routes import Route, find_route

# No HMAC, for which a public key would be the secret (RFC 8725, 2.1).
# The table has the type of key for the first two letters of an algorithm's name.
_KEY_TYPES = {"RS": "RSA", "PS": "RSA", "ES": "EC", "Ed": "OKP"}
_ALGORITHMS = [*(f"{k}{bits}" for k in ("RS", "PS", "ES") for bits in (256, 384, 512)), "EdDSA"]
_CLOCK_SKEW_SECONDS = 30
_FRESH_SECONDS = 300.0  # older keys are fetched again
# The least time between two requests to a provider, whatever tokens arrive.
_MIN_FETCH_INTERVAL_SECONDS = 10.0
_STALE_SECONDS = 86_400.0  # how long keys are still used while their provider is unreachable
_TIMEOUT_SECONDS = 5.0
_MAX_DOCUMENT_BYTES = 1 << 20
_READ_ERRORS = (OSError, UsageError, ValueError, KeyError, TypeError, AttributeError)
_log = logging.getLogger(__name__)


class OidcVerifier:
    """Verifies OpenID Connect tokens, and caches each provider's signing keys. Thread-safe."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        """Start with an empty cache of the OIDC providers' signing keys."""
        self._now = now
        self._keys: dict[tuple[object, ...], _SigningKeyCache] = {}

    def grant(
        self, token: str, rules: Sequence[OidcRule], readded: Mapping[str, datetime] | None = None
    ) -> Grant:
        """Return what the first of `rules` that fits the token allows; see `Tokens` for `readded`.

        Raises:
            BadToken: none fits, or the token is not its issuer's.
            RetryableFailure: the issuer's keys cannot be had.
        """
        try:
            unverified = jwt.decode_complete(token, options={"verify_signature": False})
        except jwt.PyJWTError:
            raise BadToken(
                "the token is not known. Check it, or ask the farm's operator for a new one"
            ) from None
        issuer = unverified["payload"].get("iss")
        reason = "its issuer is not trusted"
        for rule in (trusted_rule for trusted_rule in rules if trusted_rule.issuer == issuer):
            try:
                claims = self._verify(token, unverified["header"], rule)
            except (jwt.PyJWTError, OverflowError, TypeError) as error:  # of a time like 1e999
                reason = str(error).lower()
                continue
            if not rule.claims:
                reason = "the farm's rule for its issuer has no claims, and so admits nobody"
            elif (token_grant := grant_for_claims(rule, claims)) is None:
                reason = "its claims match no tenant"
            elif predates_tenant(rule, (readded or {}).get(token_grant.tenant)):
                reason = "the farm's rule for it is from before its tenant was removed"
            else:
                return token_grant
        raise BadToken(
            f"the OIDC token is refused: {reason}. Ask the farm's operator to check its rules for "
            "sign-in"
        )

    def _verify(self, token: str, header: Mapping[str, Any], rule: OidcRule) -> dict[str, Any]:
        algorithm = header.get("alg")
        if not isinstance(algorithm, str) or algorithm not in _ALGORITHMS:
            raise jwt.InvalidAlgorithmError("the token is not signed by RSA, ECDSA or EdDSA")
        source = (rule.issuer, rule.jwks_uri, rule.jwks_file, rule.token_file, rule.ca_file)
        keys = self._keys.setdefault(source, _SigningKeyCache(rule, self._now))
        for key in keys.get_keys(header.get("kid")):
            if key.get("kty") == _KEY_TYPES[algorithm[:2]] and key.get("alg") in (None, algorithm):
                with contextlib.suppress(jwt.InvalidSignatureError, jwt.InvalidKeyError):
                    return jwt.decode(
                        token,
                        jwt.PyJWK(key, algorithm),
                        algorithms=[algorithm],
                        audience=rule.audience,  # with None, a token that has one is refused
                        issuer=rule.issuer,
                        leeway=_CLOCK_SKEW_SECONDS,
                        options={"require": ["exp", "sub"]},
                    )
        raise jwt.InvalidSignatureError("no key of its issuer has signed the token")


class _SigningKeyCache:
    """One provider's signing keys (RFC 7517), fetched again when they are old or lack a key."""

    def __init__(self, rule: OidcRule, now: Callable[[], float]) -> None:
        self._rule = rule
        self._now = now
        self._fetching = threading.Lock()
        self._keys: list[dict[str, Any]] = []
        # The times of the last attempt to fetch the keys, and of the last success.
        self._asked = self._fetched = float("-inf")

    def get_keys(self, name: object) -> list[dict[str, Any]]:
        """Return the provider's signing keys with the id `name`, or all of them if it is None.

        Raises:
            RetryableFailure: none is known, and the provider is away.
        """
        keys = self._cached_keys(name)
        due = not keys or self._now() - self._fetched > _FRESH_SECONDS
        # A thread that has usable keys does not wait while another one is fetching.
        if due and self._fetching.acquire(blocking=not keys):
            try:
                self._refresh()
            finally:
                self._fetching.release()
            keys = self._cached_keys(name)
        if not keys and self._asked > self._fetched:  # the last attempt has failed
            raise RetryableFailure(
                f"the keys of {self._rule.issuer} cannot be fetched, so the farm cannot check "
                "your token. Try again later, or ask the farm's operator to see the scheduler's "
                "log"
            )
        return keys

    def _cached_keys(self, name: object) -> list[dict[str, Any]]:
        if self._now() - self._fetched > _STALE_SECONDS:
            return []
        return [key for key in self._keys if name is None or key.get("kid") == name]

    def _refresh(self) -> None:
        if self._now() - self._asked < _MIN_FETCH_INTERVAL_SECONDS:
            return
        try:
            key_set = _load_key_set(self._rule)["keys"]
            self._keys = [key for key in key_set if key.get("use", "sig") == "sig"]
        except _READ_ERRORS as error:
            about = {"issuer": self._rule.issuer, "reason": f"{type(error).__name__}: {error}"}
            _log.warning("an OIDC provider's keys cannot be fetched", extra=about)
            self._asked = self._now()
        else:
            self._asked = self._fetched = self._now()


def _load_key_set(rule: OidcRule) -> Any:
    if rule.jwks_file is not None:
        return json.loads(read_input(rule.jwks_file, "key set", _MAX_DOCUMENT_BYTES))
    return _fetch_json(rule.jwks_uri or _discover_jwks_uri(rule), rule)


def _discover_jwks_uri(rule: OidcRule) -> str:
    """Find the URL of an issuer's signing keys by OpenID Connect Discovery 1.0 (4.1, 4.3)."""
    discovery = _fetch_json(
        f"{rule.issuer.removesuffix('/')}/.well-known/openid-configuration", rule
    )
    if discovery["issuer"] != rule.issuer:
        raise ValueError(
            f"the provider's discovery document names the issuer {discovery['issuer']}, "
            "not the rule's"
        )
    return validate_secure_url(discovery["jwks_uri"])


def route_to_provider(url: str, rule: OidcRule) -> Route:
    """Return how to connect to `url`, trusting the rule's `ca_file` if it has one."""
    own_ca = tls.CaFile("the rule's ca_file", str(rule.ca_file)) if rule.ca_file else None
    return find_route(url, tls.read_settings(service_ca=own_ca))


def _fetch_json(url: str, rule: OidcRule) -> Any:
    """Fetch JSON from an OIDC provider. Token and CA files are reread, as they are rotated."""
    route = route_to_provider(url, rule)
    headers = {}
    if rule.token_file is not None:
        headers["Authorization"] = f"Bearer {token_source(rule.token_file, url).current()}"
    try:
        with open_url(route, "GET", url, headers, timeout=_TIMEOUT_SECONDS) as answer:
            body = answer.read(_MAX_DOCUMENT_BYTES)
    except IncompleteAnswer as error:
        raise OSError(f"{route.origin} cannot be reached: {error}") from None
    if answer.status < HTTPStatus.MULTIPLE_CHOICES:
        return json.loads(body)
    if explained := route.explain_answer(answer.status, answer.headers, body):
        raise ValueError(f"{url}: {explained}")
    hint = ""
    if answer.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
        hint = (
            "; the rule needs a token_file that may read it (on Kubernetes, by the role "
            "system:service-account-issuer-discovery), or a jwks_file"
        )
    raise ValueError(f"{url} answers {answer.status}{hint}")
