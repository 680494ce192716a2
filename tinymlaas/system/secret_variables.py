"""Reads a secret from its environment variable, or from the file that ``NAME_FILE`` names."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path

from tinymlaas.contract.errors import UsageError

FILE_SUFFIX = "_FILE"
_AWS_FILE_VARIABLES = (
    "AWS_ACCESS_KEY_ID_FILE",
    "AWS_SECRET_ACCESS_KEY_FILE",
    "AWS_SESSION_TOKEN_FILE",
)
_STORE_FILE_VARIABLES = (
    "TINYMLAAS_S3_ACCESS_KEY_ID_FILE",
    "TINYMLAAS_S3_SECRET_ACCESS_KEY_FILE",
    "TINYMLAAS_S3_SESSION_TOKEN_FILE",
)
_OWN_FILE_VARIABLES = (
    *_STORE_FILE_VARIABLES,
    "TINYMLAAS_AMQP_URL_FILE",
    "TINYMLAAS_API_TOKENS_FILE",
    "TINYMLAAS_STATUS_TOKEN_FILE",
)
AWS_SECRETS = tuple(name.removesuffix(FILE_SUFFIX) for name in _AWS_FILE_VARIABLES)
STORE_SECRETS = tuple(name.removesuffix(FILE_SUFFIX) for name in _STORE_FILE_VARIABLES)
"""For a farm's store, these replace `AWS_SECRETS`, in the same order."""
SECRETS = (*(name.removesuffix(FILE_SUFFIX) for name in _OWN_FILE_VARIABLES), *AWS_SECRETS)
_MAX_SECRET_BYTES = 1 << 20


def is_set(name: str, environment: Mapping[str, str]) -> bool:
    """Return whether the variable `name` or its ``_FILE`` variant is set. No file is opened."""
    return any(environment.get(variable, "").strip() for variable in (name, name + FILE_SUFFIX))


def with_secrets(environment: Mapping[str, str], names: Iterable[str] = SECRETS) -> dict[str, str]:
    """Return a copy of `environment` in which each secret's ``NAME_FILE`` is read into ``NAME``.

    The ``NAME_FILE`` variables are set to "".

    Raises:
        UsageError: see `read_secret`.
    """
    variables = dict(environment)
    for name in names:
        if name in environment or is_set(name, environment):
            variables[name] = read_secret(name, environment)
        if name + FILE_SUFFIX in environment:
            variables[name + FILE_SUFFIX] = ""
    return variables


def read_store_credentials(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the values of `STORE_SECRETS` under AWS's names; empty if they are not set.

    Raises:
        UsageError: only one of key and secret is set, or a file cannot be read.
    """
    key, secret, token = (read_secret(name, environment) for name in STORE_SECRETS)
    if bool(key) != bool(secret):
        raise UsageError(f"set both {STORE_SECRETS[0]} and {STORE_SECRETS[1]}, or neither")
    return dict(zip(AWS_SECRETS, (key, secret, token), strict=True)) if key else {}


def read_secret(name: str, environment: Mapping[str, str]) -> str:
    """Read a secret from the file that ``NAME_FILE`` names, or else from the variable `name`.

    White space around it is removed. The result is "" if neither is set.

    Raises:
        UsageError: the file cannot be read, or is empty.
    """
    file = environment.get(name + FILE_SUFFIX, "").strip()
    if not file:
        return environment.get(name, "").strip()
    from tinymlaas.contract.text import decode_text

    # The path is not quoted: by mistake, it may be the secret itself.
    about = f"the file that {name}{FILE_SUFFIX} names"
    try:
        with Path(file).open("rb") as opened:
            data = opened.read(_MAX_SECRET_BYTES + 1)
        secret = decode_text(data).strip() if len(data) <= _MAX_SECRET_BYTES else ""
    except OSError as error:
        raise UsageError(
            f"cannot read {about}: {error.strerror}. Check the path and its permissions"
        ) from None
    except UnicodeError:
        secret = ""
    if not secret:
        raise UsageError(
            f"{about} is empty, or is not text of up to 1 MiB. Put the secret alone into it"
        )
    return secret
