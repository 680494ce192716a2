"""Finds the environment variables that the code reads, by searching the code."""

from __future__ import annotations

import ast
import functools
import re
import ssl
from collections.abc import Iterator
from pathlib import Path

_ROOT = Path(__file__).parent.parent.parent
_PACKAGES = ("tinymlaas", "workers", "scheduler", "broker", "storage")
_OURS = re.compile(r"TINYMLAAS_[A-Z0-9_]*[A-Z0-9]")
_PROXIES = ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")  # the code puts these names together


@functools.cache
def variables() -> frozenset[str]:
    """Return the names of all variables that tinymlaas, boto3, OpenTelemetry or OpenSSL read."""
    found = {*_of_boto3(), *_of_opentelemetry(), *_of_openssl(), *_PROXIES}
    for package in _PACKAGES:
        for path in (_ROOT / package).rglob("*.py"):
            source = path.read_bytes()
            if b"TINYMLAAS_" in source or b"environ" in source:  # most files need no parsing
                found |= set(_read_in(source, str(path)))
    return frozenset(found)


def _read_in(source: bytes, name: str) -> Iterator[str]:
    """Yield TINYMLAAS_* strings, values of *_VARIABLE constants, and keys read from `environ`."""
    for node in ast.walk(ast.parse(source, name)):
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            if _OURS.fullmatch(node.value):
                yield node.value
        elif isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name):
            if node.targets[0].id.endswith("_VARIABLE"):
                yield from _text(node.value)
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.args:
            if node.func.attr == "get" and _is_environment(node.func.value):
                yield from _text(node.args[0])
        elif isinstance(node, ast.Subscript) and _is_environment(node.value):
            yield from _text(node.slice)


def _is_environment(node: ast.expr) -> bool:
    name = getattr(node, "attr", None) or getattr(node, "id", "")
    return name in {"environ", "environment"}


def _text(node: ast.expr) -> Iterator[str]:
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value


def _of_boto3() -> Iterator[str]:
    from botocore.configprovider import BOTOCORE_DEFAUT_SESSION_VARIABLES
    from botocore.credentials import AssumeRoleWithWebIdentityProvider, EnvProvider

    yield from (EnvProvider.ACCESS_KEY, EnvProvider.SECRET_KEY, *EnvProvider.TOKENS)
    yield from AssumeRoleWithWebIdentityProvider._CONFIG_TO_ENV_VAR.values()
    yield from ("AWS_EC2_METADATA_DISABLED", "AWS_ENDPOINT_URL_STS")  # in none of its tables
    for _, names, _, _ in BOTOCORE_DEFAUT_SESSION_VARIABLES.values():
        yield from [names] if isinstance(names, str) else names or []


def _of_openssl() -> Iterator[str]:
    paths = ssl.get_default_verify_paths()
    yield from (paths.openssl_cafile_env, paths.openssl_capath_env)


def _of_opentelemetry() -> Iterator[str]:
    from opentelemetry.sdk import environment_variables as sdk

    yield from (value for name, value in vars(sdk).items() if name.startswith("OTEL_"))
