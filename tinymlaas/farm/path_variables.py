"""Makes paths in environment variables absolute, for processes that run in another folder."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path

_PATH_VARIABLES = re.compile(
    r"TINYMLAAS_(API_ACCESS|KEYRING|KEYS|POLICY|SIGNER|STORE|\w+_ROOT)|XDG_(CACHE|CONFIG|DATA)_HOME"
    r"|AWS_(CA_BUNDLE|(CONFIG|SHARED_CREDENTIALS|WEB_IDENTITY_TOKEN)_FILE)|SSL_CERT_FILE"
    r"|TINYMLAAS_\w+_FILE|AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY)_FILE|REQUESTS_CA_BUNDLE"
    r"|OTEL_EXPORTER_OTLP_(TRACES_)?(CERTIFICATE|CLIENT_CERTIFICATE|CLIENT_KEY)"
)
_PATH_LIST_VARIABLES = re.compile(r"TINYMLAAS_(BOARDS|COMPILERS|TOOLCHAIN)|SSL_CERT_DIR")


def with_absolute_paths(environment: Mapping[str, str]) -> dict[str, str]:
    """Return `environment` with its relative paths joined to the current folder."""
    variables = dict(environment)
    for name, value in environment.items():
        if _PATH_VARIABLES.fullmatch(name):
            variables[name] = _make_absolute(value)
        elif _PATH_LIST_VARIABLES.fullmatch(name):
            variables[name] = os.pathsep.join(map(_make_absolute, value.split(os.pathsep)))
    return variables


def _make_absolute(text: str) -> str:
    # Some readers expand these themselves.
    stays_as_is = not text.strip() or text.startswith((os.sep, "~", "$"))
    return text if stays_as_is else str(Path(text).absolute())
