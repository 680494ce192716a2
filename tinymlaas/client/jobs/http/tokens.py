"""Provides the bearer token for each request to a farm, and renews it before it expires."""

from __future__ import annotations

import base64
import json
import os
import re
import threading
import time
from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

from tinymlaas.client.opener import IncompleteAnswer, open_url
from tinymlaas.contract.client_errors import FarmUnavailable
from tinymlaas.contract.errors import TinymlaasError, UsageError
from tinymlaas.contract.text import decode_text
from tinymlaas.system import tls
from tinymlaas.system.inputs import read_input
from tinymlaas.system.routes import find_route
from tinymlaas.system.settings import (
    API_AUDIENCE_VARIABLE,
    API_TOKEN_FILE_VARIABLE,
    API_TOKEN_VARIABLE,
)

Token = str | Path | Callable[[], str]
"""A token, a file that always holds a current one, or a function that returns one."""

MAX_TOKEN_BYTES = 64 << 10
_GITHUB_URL = "ACTIONS_ID_TOKEN_REQUEST_URL"
_GITHUB_TOKEN = "ACTIONS_ID_TOKEN_REQUEST_TOKEN"  # noqa: S105 - the name of a variable
_GITHUB_SECONDS = 20.0
_MARGIN_SECONDS = 60.0  # before its expiry, from which a token is renewed


class TokenSource:
    """Holds and renews the bearer token of one HTTP client. Safe to share between threads."""

    def __init__(
        self, name: str, fetch: Callable[[], object], first: str = "", *, cached: bool = True
    ) -> None:
        """Get tokens from `fetch`; `name` says in messages where they come from.

        If tokens are `cached`, a JWT is used until shortly before it expires. Any other token is
        fetched for each request.
        """
        self.name = name
        self._fetch = fetch
        # `first` is a token that is known already, before any call of `fetch`.
        self._token = first
        self._cached = cached
        self._lock = threading.Lock()

    def current(self) -> str:
        """Return the bearer token for the next request, renewing it if it is about to expire.

        Raises:
            UsageError: there is none.
            FarmUnavailable: GitHub does not answer.
        """
        with self._lock:
            if not self._cached or _seconds_left(self._token) <= _MARGIN_SECONDS:
                try:
                    self._renew()
                except TinymlaasError:
                    # A file may be half written, or its provider away, while ours is still good.
                    if not self._token or _seconds_left(self._token) < 0:
                        raise
            return self._token

    def replace_refused_token(self, refused: str) -> bool:
        """Renew a token that the farm has `refused`; return whether there is another one now."""
        with self._lock:
            if self._token == refused:
                self._renew()
            return self._token != refused

    def _renew(self) -> None:
        token = _clean_token(self._fetch())
        if not token:
            raise UsageError(
                f"{self.name} is empty, or is not one word of ASCII text. Set it to the token that "
                "the farm's operator gave you"
            )
        self._token = token


def token_source(user_token: Token | None, farm: str) -> TokenSource:
    """Return a source of bearer tokens: from `user_token`, or else from the environment.

    Raises:
        UsageError: there is none.
    """
    if user_token is None and (file := os.environ.get(API_TOKEN_FILE_VARIABLE, "").strip()):
        user_token = Path(file)
    if isinstance(user_token, Path):
        return TokenSource(
            f"the token in {user_token}", partial(_read_token_file, user_token), cached=False
        )
    if callable(user_token):
        return TokenSource("the token from your function", user_token)
    text = os.environ.get(API_TOKEN_VARIABLE, "") if user_token is None else user_token
    in_github = all(os.environ.get(name) for name in (_GITHUB_URL, _GITHUB_TOKEN))
    if user_token is None and not text.strip() and in_github:
        # With its own URL as the audience, a farm cannot use our token at another farm.
        audience = os.environ.get(API_AUDIENCE_VARIABLE, "").strip() or farm
        name = f"the token of GitHub Actions for the audience {audience}"
        return TokenSource(name, partial(_request_github_token, audience))
    token = _clean_token(text)
    if not token:
        hint = ""
        if os.environ.get("GITHUB_ACTIONS") and not in_github:
            hint = ", or give this workflow the permission 'id-token: write'"
        raise UsageError(
            f"the farm at {farm} needs your token: set {API_TOKEN_VARIABLE} to what 'farm up' or "
            f"the farm's operator gave you{hint}"
        )
    fetch = partial(_refresh_if_github_token, token) if in_github else lambda: token
    return TokenSource(f"your {API_TOKEN_VARIABLE}", fetch, token)


def _clean_token(token: object) -> str:
    """Strip blanks and quotes from a bearer token; return "" if it is not a valid token."""
    if not isinstance(token, str):
        return ""
    token = token.strip().strip("\"'")  # cmd.exe keeps the quotes of set NAME="value"
    return token if re.fullmatch(r"[!-~]+", token) else ""


def _read_token_file(file: Path) -> str:
    try:
        return decode_text(read_input(file, "token file", MAX_TOKEN_BYTES))
    except UnicodeError:
        return ""


def _claims(token: str) -> dict[str, Any]:
    """Return the unverified claims of a JWT; none for any other token."""
    try:
        _, payload, _ = token.split(".")
        claims = json.loads(base64.urlsafe_b64decode(payload + "=="))
    except ValueError:
        return {}
    return claims if isinstance(claims, dict) else {}


def _seconds_left(token: str) -> float:
    """Return the seconds until a JWT expires, or 0 if the token states no expiry."""
    expiry = _claims(token).get("exp")
    return expiry - time.time() if isinstance(expiry, int | float) else 0.0


def _refresh_if_github_token(token: str) -> str:
    """Return a fresh GitHub Actions OIDC token if `token` is one, and otherwise `token`."""
    old = _claims(token)
    audience = old.get("aud")
    if isinstance(audience, list) and len(audience) == 1:
        (audience,) = audience
    if "repository" not in old or not isinstance(audience, str):
        return token
    new = _request_github_token(audience)
    # The new token replaces the user's only if it has the same issuer and subject.
    return new if all(_claims(new).get(name) == old.get(name) for name in ("iss", "sub")) else token


def _request_github_token(audience: str) -> str:
    """Ask the runner for a token: https://docs.github.com/en/actions/reference/security/oidc."""
    parts = urlsplit(os.environ[_GITHUB_URL])
    query = "&".join(filter(None, (parts.query, f"audience={quote(audience, safe='')}")))
    headers = {"Authorization": f"Bearer {os.environ[_GITHUB_TOKEN].strip()}"}
    url = parts._replace(query=query).geturl()
    failed = "GitHub Actions gives no token"
    try:
        route = find_route(url, tls.read_settings())
        with open_url(route, "GET", url, headers, timeout=_GITHUB_SECONDS) as answer:
            status, body = answer.status, answer.read(MAX_TOKEN_BYTES)
        if status < HTTPStatus.MULTIPLE_CHOICES:
            return str(json.loads(body)["value"])
    except IncompleteAnswer as error:
        raise FarmUnavailable(f"{failed}: {error}. Try again later") from None
    except (ValueError, KeyError, TypeError):
        raise UsageError(f"{failed}: check {_GITHUB_URL}") from None
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR or status in (408, 429):
        raise FarmUnavailable(f"{failed}: it answers {status}. Try again later")
    raise UsageError(
        f"{failed}: it answers {status}; the workflow needs the permission 'id-token: write'"
    )
